#!/usr/bin/env bash
# Interrupts long work with real processes, and checks that none of it is lost.
#
#   interruptions.sh [CASE...]
#
#   stalls    exports, imports, backups and restores run at once, and the drive or pipe of each stalls for STALL_SECONDS (120)
#   breaks    the same commands, through a proxy that ends each connection after 12 MB
#   rebuild   a site rebuilds a layer from a delta through seven cuts, with at most 1.3 times the CPU and the writes of another site
#
# CUT_FLAGS has further flags for cutproxy, such as "-outage 10s".
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-layers.sh
source "$root/deploy/test/lib/lib-layers.sh"

nodes=(1)
stall=${STALL_SECONDS:-120}
layer_size=40M # more than the buffers of a connection hold
max_cost=1.3
read -ra cut_flags <<<"${CUT_FLAGS:-}"
declare -A address_of=()

prepare_programs() {
  local name
  for name in curl jq strace; do need "$name"; done
  [[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla
  go_build "$root" -o bin/ ./deploy/test/{cutproxy,packer}
}

# start_mesh NAME FLAGS...: a mesh of one node.
start_mesh() {
  free_port
  address_of[$1]=127.0.0.1:$port
  spawn "$1" "$flotilla" serve --name "$1" --data "$work/data/$1" --listen "${address_of[$1]}" \
    --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0 --advertise 127.0.0.1 "${@:2}"
  await 60 curl -sf "http://${address_of[$1]}/readyz?write" || die "$1 is not ready; $(tail -n 5 "$work/$1.log")"
}

# start_proxy NAME BACKEND FLAGS...: a proxy that is started again keeps its address.
start_proxy() {
  end "$1" || true
  [[ -n ${address_of[$1]:-} ]] || { free_port && address_of[$1]=127.0.0.1:$port; }
  spawn "$1" "$root/bin/cutproxy" -listen "${address_of[$1]}" -backend "$2" "${@:3}"
  await 30 curl -sf "http://${address_of[$1]}/readyz" || die "$1 does not answer"
}

stop_all() {
  local name
  for name in "${!pid[@]}"; do end "$name" KILL || true; done
  address_of=()
  rm -rf "${work:?}"/*
}

# use_mesh NAME directs the commands of this shell to a mesh, through its proxy if it has one.
use_mesh() { export FLOTILLA_SERVER=http://${address_of[proxy-$1]:-${address_of[$1]}} FLOTILLA_SECRET_FILE=$work/data/$1/mesh.secret; }

# stall_call CALL FILE COMMAND...: each thread's first such system call on the file returns late.
stall_call() {
  local calls=$work/calls.$BASHPID
  if ((is_stalling)); then
    strace -f -qq --seccomp-bpf -o "$calls" -e "trace=$1" -e "inject=$1:delay_exit=${stall}s:when=1" -P "$2" "${@:3}"
    grep -q DELAYED "$calls" || die "nothing has stalled"
  else
    "${@:3}"
  fi
}

# stall_pipe copies its input, with a pause after the first megabyte.
stall_pipe() {
  dd bs=1M count=1 iflag=fullblock status=none
  if ((is_stalling)); then sleep "$stall"; fi
  cat
}

# has_images MESH: it serves both images, with the right bytes.
has_images() { walk "${address_of[$1]}" app v1 && walk "${address_of[$1]}" app v2; }

# The commands that write: each leaves its result in $work/NAME. Those that read: each has an empty mesh of its name.
writers=(export_sync export_close export_pipe backup_pipe backup_directory)
readers=(import_folder import_pipe import_unsigned restore_pipe restore_directory restore_repository)

export_sync() { stall_call fsync "$work/export_sync/$first_blob" "$flotilla" bundle export "$work/export_sync" --repo app; }
export_close() { stall_call close "$work/export_close/$first_blob" "$flotilla" bundle export "$work/export_close" --repo app; }
export_pipe() { "$flotilla" bundle export - --repo app | stall_pipe >"$work/export_pipe"; }
backup_pipe() { "$flotilla" backup - | stall_pipe >"$work/backup_pipe"; }
backup_directory() { stall_call /^rename "$work/backup_directory/$(list_backup_layers | head -n 1)" "$flotilla" backup --incremental "$work/backup_directory"; }

import_folder() { stall_call close "$work/bundle/$first_blob" "$flotilla" bundle import "$work/bundle"; }
import_pipe() { stall_pipe <"$work/bundle.tar" | "$flotilla" bundle import -; }
import_unsigned() { stall_call close "$work/bundle/$first_blob" "$flotilla" bundle import --unsigned "$work/bundle"; }
restore_pipe() { stall_pipe <"$work/backup.tar" | "$flotilla" restore --yes -; }
restore_directory() { stall_call openat "$work/backup/$(list_backup_layers | tail -n 1)" "$flotilla" restore --yes "$work/backup"; }
restore_repository() { stall_call openat "$work/backup/$(list_backup_layers | tail -n 1)" "$flotilla" restore --yes "$work/backup" --repo app; }

list_backup_layers() { find "$work/backup" -type f -size +1M -printf '%P\n' | sort; }

# run_command NAME MESH
run_command() {
  use_mesh "$2"
  "$1"
}

# check_result NAME: the result has both layers.
check_result() {
  if [[ -n ${address_of[$1]:-} ]]; then
    has_images "$1"
  elif [[ -d $work/$1 ]]; then
    has_layers "$work/$1"
  else
    mkdir "$work/$1.files" && tar -xf "$work/$1" -C "$work/$1.files" && has_layers "$work/$1.files"
  fi
}

has_layers() {
  local version
  for version in 1 2; do cmp "$work/app/layer.$version" "$(find "$1" -name "$(hash "$work/app/layer.$version" | cut -d : -f 2)")" || return; done
}

prepare_archives() {
  local version
  mesh_start
  address_of[1]=${public[1]}
  mkdir "$work/app"
  for version in 1 2; do
    head -c "$layer_size" /dev/urandom >"$work/app/layer.$version"
    push_version 1 app "$version"
  done
  manage bundle export "$work/bundle" --repo app
  manage bundle export "$work/bundle.tar" --repo app
  manage backup "$work/backup.tar"
  manage backup --incremental "$work/backup"
}

# check_commands CASE
check_commands() {
  local name first_blob key is_stalling=0
  [[ $1 != stalls ]] || is_stalling=1
  prepare_archives >"$work/notes" 2>&1
  first_blob=$(tar -tvf "$work/bundle.tar" | awk '$3 > 1e6 && !seen++ { print $6 }')
  key=$(manage bundle key | grep -o 'ed25519:[^ ]*')
  for name in "${readers[@]}"; do
    start_mesh "$name"
    [[ $name != import* ]] || (use_mesh "$name" && "$flotilla" bundle trust "$key" --allow app >>"$work/notes" 2>&1)
  done
  if [[ $1 == breaks ]]; then
    for name in 1 "${readers[@]}"; do start_proxy "proxy-$name" "${address_of[$name]}" -after 12000000 "${cut_flags[@]}"; done
  fi

  for name in "${writers[@]}"; do spawn "run-$name" run_command "$name" 1; done
  for name in "${readers[@]}"; do spawn "run-$name" run_command "$name" "$name"; done
  for name in "${writers[@]}" "${readers[@]}"; do
    if wait "${pid[run-$name]}" && check_result "$name" >>"$work/run-$name.log" 2>&1; then
      say "ok $1, $name"
    else
      cp "$work/run-$name.log" "$work/$name.out"
      fail "$name" "does not outlast $1"
    fi
    unset "pid[run-$name]"
  done
}

check_stalls() { check_commands stalls; }
check_breaks() { check_commands breaks; }

# write_text VERSION: 18 MB, of which a sixth differs between versions.
write_text() {
  awk -v version="$1" 'BEGIN {
    for (block = 0; block < 900; block++) {
      srand(block % 6 == 3 ? block + 1000 * version : block)
      for (i = 0; i < 1000; i++) print "key", int(rand() * 5000), "is", int(rand() * 1e6)
    }
  }'
}

# read_cost PROCESS: its CPU ticks and its written bytes so far.
read_cost() { say "$(awk '{ print $14 + $15 }' "/proc/${pid[$1]}/stat") $(awk '$1 == "write_bytes:" { print $2 }' "/proc/${pid[$1]}/io")"; }

# deliver SITE TAG
deliver() {
  manage pin add --site "$1" --repo app --tag "$2" >>"$work/notes" 2>&1
  manage where "app:$2" --site "$1" --wait 10m >>"$work/notes" 2>&1 || die "$1 lacks $2; $(tail -n 5 "$work/notes")"
}

# measure_rebuild SITE: prints the CPU ticks and the written bytes that the second version costs the site.
measure_rebuild() {
  local before after
  read -ra before < <(read_cost "$1")
  deliver "$1" v2
  read -ra after < <(read_cost "$1")
  curl -sSf "http://${address_of[$1]}/metrics" | grep -E '^flotilla_deltas_total.*result="(made|reused)".* 1$' >/dev/null || die "$1 got no delta"
  say "$((after[0] - before[0])) $((after[1] - before[1]))"
}

# judge_cost WHAT UNIT DIVISOR WITHOUT WITH
judge_cost() {
  local ratio verdict
  ratio=$(awk "BEGIN { printf \"%.2f\", $5 / $4 }")
  verdict=$(judge_limit "$ratio" '<=' "$max_cost") || failed=$((failed + 1))
  say "$(awk "BEGIN { printf \"$1: %.1f $2 without cuts, %.1f $2 with them\", $4 / $3, $5 / $3 }"); $ratio times, at most $max_cost: $verdict"
}

check_rebuild() {
  local name version delta steady cut
  mesh_start
  mkdir "$work/app"
  for version in 1 2; do
    write_text "$version" | "$root/bin/packer" docker >"$work/app/layer.$version"
    push_version 1 app "$version"
  done
  say 'a secret of root' | manage user add root --admin --password-stdin >>"$work/notes" 2>&1
  for name in steady cut; do
    manage edge add "$name" --allow app --budget 1GiB >"$work/$name.token" 2>>"$work/notes"
    start_proxy "proxy-$name" "${public[1]}"
    start_mesh "$name" --edge-of "http://${address_of[proxy-$name]}" --edge-token-file "$work/$name.token"
    deliver "$name" v1
  done
  delta=$(manage edge forecast app:v2 --site cut --json | jq -e .bytes)
  start_proxy proxy-cut "${public[1]}" -after "$((delta / 9))" -cuts 7 "${cut_flags[@]}"

  steady=$(measure_rebuild steady)
  cut=$(measure_rebuild cut)
  say "a layer of $(stat -c %s "$work/app/layer.2") bytes, a delta of $delta, and $(wc -l <"$work/proxy-cut.log") cuts"
  equal "$(wc -l <"$work/proxy-cut.log")" 7 || failed=$((failed + 1))
  judge_cost CPU s "$(getconf CLK_TCK)" "${steady% *}" "${cut% *}"
  judge_cost writes MB 1e6 "${steady#* }" "${cut#* }"
}

(($# > 0)) || set -- stalls breaks rebuild
for name; do [[ $name =~ ^(stalls|breaks|rebuild)$ ]] || die "unknown case $name"; done
enter_own_network prepare_programs "$@"
for name; do
  "check_$name"
  stop_all
done
((failed == 0)) || die "interruptions: $failed checks failed"
say "interruptions: $* passed"
