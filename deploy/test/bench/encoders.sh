#!/usr/bin/env bash
# Sends layers from gzip encoders that flotilla cannot reproduce to one site by its link, and to another in a bundle. It prints the
# bytes, and the CPU time and peak memory of the transfer by link.
#
#   encoders.sh [CASE...]
#
#   zlib-ng, estargz   a new numpy beside onnxruntime, with new file times, crosses as less than 3 % of its layer
#   older              with the last release as the centre or as the sites, such a layer also crosses as a delta
#
# OLDER names a binary of the last release to use instead of building one.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-layers.sh
source "$root/deploy/test/lib/lib-layers.sh"
# shellcheck source=deploy/test/upgrade/upgrade-sites.sh
source "$root/deploy/test/upgrade/upgrade-sites.sh"

nodes=(1)
today=$flotilla

# install_packages FOLDER SPECS: unpacks these packages of conda-forge, without their dependencies.
install_packages() {
  local specs
  read -r -a specs <<<"$2"
  command -v micromamba >/dev/null || die "install micromamba"
  [[ -d $1/conda-meta ]] || micromamba create -q -y --no-deps -p "$1" -c conda-forge "${specs[@]}"
}

# pack_python NAME COMMAND...: writes both versions of the Python layer. The command gets the paths of the archive and the layer.
pack_python() {
  local version folder
  mkdir -p "$work/$1"
  for version in 1 2; do
    folder=$cache/encoders/${python_layers[version - 1]//[^a-z0-9.]/_}
    install_packages "$folder" "${python_layers[version - 1]}"
    tar --sort=name --hard-dereference --mtime="2026-0$version-01" -C "$folder" -cf "$work/python.tar" lib
    "${@:2}" "$work/python.tar" "$work/$1/layer.$version" >/dev/null
  done
}

# manage_quietly COMMAND...: like manage, but shows the command's hints and warnings only if it fails.
manage_quietly() { manage "$@" 2>"$work/hints" || die "$(<"$work/hints")"; }

# start_fleet CENTRE SITES: starts the centre and the sites "linked" and "offline" with these programs.
start_fleet() {
  asking=() flotilla=$1
  mesh_start
  say 'a secret of root' | manage user add root --admin --password-stdin >/dev/null
  asking=(-u 'root:a secret of root')
  manage_quietly edge token add all --names '*' --uses 1 --allow '**' >"$work/sites.token"
  manage_quietly edge add offline --allow '**' >/dev/null
  manage_quietly pin add --site '*' --repo '**' >/dev/null
  FLOTILLA_DELTAS=always site_start linked "$2"
  site_start offline "$2"
  at_site offline bundle trust "$(manage bundle key | grep -o 'ed25519:[^ ]*')" --allow '**' >/dev/null
  public[2]=127.0.0.1:${site_port[linked]}
}

stop_fleet() {
  end linked
  end offline
  mesh_stop
  rm -rf "$work/sites"
}

# carry_bundle: brings what the offline site lacks in $work/bundle.tar.
carry_bundle() {
  at_site offline bundle inventory >"$work/inventory.json"
  rm -f "$work/bundle.tar"
  manage_quietly bundle export "$work/bundle.tar" --site offline --have "$work/inventory.json" --deltas >/dev/null
  at_site offline bundle import "$work/bundle.tar" >/dev/null
}

count_crossed() {
  local asking=()
  sum_metric 2 flotilla_zone_bytes_total
}

# read_ticks PROCESS: its CPU time so far, in hundredths of a second.
read_ticks() { awk '{ print $14 + $15 }' "/proc/${pid[$1]}/stat"; }

# describe_use PROCESS TICKS: its CPU time since it had used that much, and its peak memory.
describe_use() {
  awk -v ticks="$(($(read_ticks "$1") - $2))" '$1 == "VmHWM:" { printf "%.1f CPU s and %d MiB", ticks / 100, $2 / 1024 }' "/proc/${pid[$1]}/status"
}

# expect_share WHAT BYTES SIZE LEAST MOST: the bytes are at least and less than these percentages of the size.
expect_share() {
  say "$1: $2 of $3 bytes, $(awk "BEGIN { printf \"%.1f\", 100 * $2 / $3 }") %"
  (($2 * 100 >= $3 * $4 && $2 * 100 < $3 * $5)) || die "$1: expected $4 to $5 %"
}

# expect_update NAME CENTRE SITES LEAST MOST: the second version of the layer takes that share by link and by bundle.
expect_update() {
  local before centre_ticks site_ticks size name
  start_fleet "$2" "$3"
  push_version 1 "$1" 1
  manage where "$1:v1" --site linked --wait 5m >/dev/null
  carry_bundle
  before=$(count_crossed) centre_ticks=$(read_ticks node1) site_ticks=$(read_ticks linked)
  push_version 1 "$1" 2
  manage where "$1:v2" --site linked --wait 5m >/dev/null
  size=$(stat -c %s "$work/$1/layer.2")
  say "$1: the centre took $(describe_use node1 "$centre_ticks"), the site $(describe_use linked "$site_ticks")"
  expect_share "$1 by link" "$(($(count_crossed) - before))" "$size" "$4" "$5"
  carry_bundle
  expect_share "$1 by bundle" "$(stat -c %s "$work/bundle.tar")" "$size" "$4" "$5"
  end node1 # else the linked site could fetch what it lacks
  asking=()
  for name in linked offline; do walk "127.0.0.1:${site_port[$name]}" "$1" v2 >/dev/null; done
  stop_fleet
}

run_zlib_ng() { "$work/zlib-ng.bin" <"$1" >"$2"; }

check_zlib-ng() {
  local prefix=$cache/encoders/$zlib_ng
  install_packages "$prefix" "$zlib_ng"
  cc -o "$work/zlib-ng.bin" "$root/deploy/test/packer/testdata/zlib-ng.c" -I "$prefix/include" -L "$prefix/lib" -Wl,-rpath,"$prefix/lib" -lz-ng
  pack_python zlib-ng run_zlib_ng
  expect_update zlib-ng "$today" "$today" 0 3
}

check_estargz() {
  go_build "$root/.tools/lazyreader" -o "$work/estargz.bin" ./estargz
  pack_python estargz "$work/estargz.bin"
  expect_update estargz "$today" "$today" 0 3
}

check_older() {
  local older=${OLDER:-$work/older} name
  [[ -n ${OLDER:-} ]] || build_commit "${releases[-1]}" "$older"
  go_build "$root" -o "$work/packer" ./deploy/test/packer
  awk 'BEGIN { for (i = 0; i < 150000; i++) print "key", int(rand() * 5000), "is", int(rand() * 1e6) }' >"$work/text"
  for name in both-new older-centre older-sites; do
    mkdir "$work/$name"
    "$work/packer" umoci <"$work/text" >"$work/$name/layer.1"
    sed '75000s/key/new/' "$work/text" | "$work/packer" umoci >"$work/$name/layer.2"
  done
  expect_update both-new "$today" "$today" 0 5
  expect_update older-centre "$older" "$today" 0 5
  expect_update older-sites "$today" "$older" 0 5
}

(($# > 0)) || set -- zlib-ng estargz older
for command in curl jq; do need "$command"; done
[[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla
for name; do
  [[ $name =~ ^(zlib-ng|estargz|older)$ ]] || die "unknown case $name"
  "check_$name"
done
say "encoders: $* passed"
