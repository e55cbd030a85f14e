#!/usr/bin/env bash
# Checks flotilla against the next version of Go, which versions.env names. That version may have another gzip encoder, and
# image builders move to it before go.mod does.
#
#   next-go.sh [CASE...]
#
#   layer   a layer that starts with a jar, compressed by the next Go, crosses between two zones as a delta
#   mesh    nodes of both versions exchange deltas in both directions, and compare their states (after ten minutes)
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-layers.sh
source "$root/deploy/test/lib/lib-layers.sh"

nodes=(1 2)
every=(--deltas always --replicas 1)
own=([1]=--zone=one [2]=--zone=two)

# make_layers NAME PACKER BUILDER: writes two versions of a layer, with a jar of 3 MB and then 4 MB of text that changes.
make_layers() {
  local folder=$work/$1 version
  mkdir -p "$folder"
  head -c 3000000 /dev/urandom >"$folder/weights.bin"
  zip -q -j "$folder/app.jar" "$folder/weights.bin"
  awk -v seed="$RANDOM" 'BEGIN { srand(seed); for (i = 0; i < 200000; i++) print "key", int(rand() * 5000), "is", int(rand() * 1e6) }' >"$folder/text"
  for version in 1 2; do
    tar -C "$folder" -c app.jar text | "$2" "$3" >"$folder/layer.$version"
    sed -i '0~20000s/$/ changed/' "$folder/text"
  done
}

# is_stored NODE FILE: the node has the blob on its disk, and can use it as a base.
is_stored() { [[ -n $(find "$work/data/$1/blobs" -name "*$(hash "$2" | tail -c 40)") ]]; }

# expect_delta NAME FROM TO: the second version of the layer reaches the other zone as less than 2 % of its size.
expect_delta() {
  local before crossed size
  push_version "$2" "$1" 1
  walk "${public[$3]}" "$1" v1 >/dev/null
  await 30 is_stored "$3" "$work/$1/layer.1" || die "node $3 does not store the first version of $1"
  before=$(sum_metric "$3" flotilla_zone_bytes_total)
  push_version "$2" "$1" 2
  walk "${public[$3]}" "$1" v2 >/dev/null
  crossed=$(($(sum_metric "$3" flotilla_zone_bytes_total) - before))
  size=$(stat -c %s "$work/$1/layer.2")
  say "$1: $crossed of $size bytes crossed from node $2 to node $3"
  ((crossed > 0 && crossed < size / 50)) || die "$1 did not cross as a delta"
}

# start_zones: node 1 founds the mesh with this version of Go, and node 2 joins it with the given program.
start_zones() {
  local i program=("" "$flotilla" "$1")
  founder=()
  for i in "${nodes[@]}"; do
    free_port && public[i]=127.0.0.1:$port
    free_port && peer[i]=127.0.0.1:$port
    free_port && gossip[i]=127.0.0.1:$port
    flotilla=${program[i]} node_start "$i"
    await 60 ask -sf "http://${public[i]}/readyz?write" || die "node $i is not ready; $(tail -n 5 "$work/node$i.log")"
  done
}

check_layer() {
  make_layers next "$work/packer.next" go
  start_zones "$flotilla"
  expect_delta next 1 2
  mesh_stop
}

check_mesh() {
  local builder direction
  GOTOOLCHAIN=$next_go go_build "$root" -tags "$next_go_tags" -o "$work/flotilla.next" ./cmd/flotilla
  go_build "$root" -o "$work/packer.this" ./deploy/test/packer
  "$flotilla" version && "$work/flotilla.next" version
  start_zones "$work/flotilla.next"
  for builder in this next; do
    for direction in 1-2 2-1; do
      make_layers "$builder-$direction" "$work/packer.$builder" go
      expect_delta "$builder-$direction" "${direction%-*}" "${direction#*-}"
    done
  done
  manage block add "next-1-2@$(walk "${public[1]}" next-1-2 v1 | awk 'NR == 1 { print $2 }')" --reason 'a face of Unicode 16: 🫩' >/dev/null
  await 900 grep -q "compared the members' metadata" "$work"/node?.log || die "the nodes did not compare their states"
  grep -hE "compared the members' metadata.* compared=2 members=2 equal=true" "$work"/node?.log || die "the states differ; $(manage status)"
  mesh_stop
}

(($# > 0)) || set -- layer mesh
for command in curl jq zip; do need "$command"; done
[[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla
GOTOOLCHAIN=$next_go go_build "$root" -o "$work/packer.next" ./deploy/test/packer
[[ $(go version "$work/packer.next") == *" $next_go" ]] || die "the packer was not built with $next_go"
for name; do
  [[ $name =~ ^(layer|mesh)$ ]] || die "unknown case $name"
  "check_$name"
done
say "next-go: $* passed with $next_go"
