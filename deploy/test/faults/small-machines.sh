#!/usr/bin/env bash
# Runs one node on a small file system, as on the card of a small machine. The arguments select cases; the default is all.
# The file systems are mounted in a mount namespace of this script's own.
set -euo pipefail
if [[ -z ${SMALL_MACHINES_NAMESPACE:-} ]]; then
  unshare -m true 2>/dev/null || { echo "small-machines: SKIPPED: needs root, to mount small file systems" && exit 0; }
  SMALL_MACHINES_NAMESPACE=yes exec unshare -m "${BASH_SOURCE[0]}" "$@"
fi
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"

cases=(cache_fills full_card no_inodes shared_disk damaged_copy read_only_boot wrong_clocks)
(($# == 0)) || cases=("$@")
upstreams=${UPSTREAMS:-$root/bin/upstreams} # UPSTREAMS names the program that was built from deploy/test/upstreams
leap=${LEAP:-$root/bin/leap}                # and LEAP that from cmd/faults/leap
[[ -n ${FLOTILLA:-} && -n ${UPSTREAMS:-} && -n ${LEAP:-} ]] || build_all
need jq
need openssl
nodes=(1)
card=$work/data

# insert_card OPTIONS: mounts an empty file system with these options of tmpfs as the node's card.
insert_card() { mkdir -p "$card" && mount -t tmpfs -o "$1" tmpfs "$card"; }

free_mib() { df -m --output=avail "$card" | tail -n 1 | tr -d ' '; }
has_free_mib() { (($(free_mib) >= $1)); }

# fill_card MIB: another program takes all space but this much.
fill_card() { head -c "$((($(free_mib) - $1) << 20))" /dev/zero >>"$card/other"; }

# mirror_start IMAGES LAYERS FLAGS...: starts an upstream with so many images, whose layers have the listed bytes, and a node
# with these flags that mirrors it.
mirror_start() {
  local i names=() url
  for ((i = 1; i <= $1; i++)); do names+=("app$i"); done
  free_port
  spawn upstream "$upstreams" -only ghcr.io -listen "127.0.0.1:$port" -layers "$2" "${names[@]}"
  await 60 curl -sf "http://127.0.0.1:$port/" -o "$work/images"
  read -r upstream_host url _ <"$work/images"
  mesh_start "${@:3}"
  manage upstream add "$upstream_host" --url "$url"
}

repository() { say "$upstream_host/$(sed -n "$1p" "$work/images" | cut -d ' ' -f 3)"; }

# pull FIRST [LAST]: pulls these images of the upstream through the node, and checks every byte.
pull() {
  local i
  for ((i = $1; i <= ${2:-$1}; i++)); do walk "${public[1]}" "$(repository "$i")" amd64 >"$work/pulled" || return; done
}

# push_blob MIB: pushes a new blob, and prints the status code.
push_blob() {
  head -c "$(($1 << 20))" /dev/urandom >"$work/blob"
  ask -s -o "$work/answer" -w '%{http_code}' -H 'Content-Type: application/octet-stream' --data-binary "@$work/blob" \
    "$scheme://${public[1]}/v2/own/blobs/uploads/?digest=$(hash "$work/blob")"
}

is_writable() { ask -sf "$scheme://${public[1]}/readyz?write"; }
status_says() { ask -sf "http://${public[1]}/flotilla/v1/status" | grep -qF -- "$1"; }
cut_power() { end node1 KILL || true; }
boot() { node_start 1 && node_ready 1; }

case_cache_fills() {
  insert_card size=256m
  mirror_start 12 $((16 << 20))
  equal "$(push_blob 60)" 201
  pull 1 12
  equal "$(push_blob 30)" 201
  equal "$(push_blob 100)" 507
  await 15 status_says "did not fit"
  end upstream
  pull 12
  say "192 MiB pulled through 100 MiB of room; a push evicts, and one that cannot fit does not" >"$work/summary"
}

case_full_card() {
  insert_card size=400m
  mirror_start 12 $((16 << 20))
  pull 1 12
  end upstream
  fill_card 60
  await 15 has_free_mib 100
  cut_power
  fill_card 5
  boot
  pull 12
  await 60 has_free_mib 100
  await 60 is_writable
  pull 12
  cut_power
  cat /dev/zero >>"$card/other" 2>/dev/null || true
  boot
  await 10 pull 12
  say "gives way while it runs, starts with 5 MiB or nothing free, and frees the reserve" >"$work/summary"
}

case_no_inodes() {
  local i=0
  insert_card size=256m,nr_inodes=200
  mirror_start 120 1000
  pull 1 120
  is_writable
  cut_power
  while : >"$card/other$i"; do i=$((i + 1)); done 2>/dev/null
  boot
  await 60 is_writable
  while ((i++ < 1000)) && { : >"$card/other$i" || ! status_says "out of inodes"; } 2>/dev/null; do :; done
  status_says "out of inodes"
  if is_writable; then return 1; fi
  cut_power
  rm "$card/other0" # one inode lets the database begin to open, and fail halfway
  boot
  rm "$card"/other*
  await 60 is_writable
  say "240 blobs pulled through 200 inodes; starts with one or none; status and readyz say when none is left" >"$work/summary"
}

case_shared_disk() {
  insert_card size=1g
  mirror_start 12 $((16 << 20)) --capacity 150MiB --min-free 40%
  pull 1 12
  (($(du -sm "$card/1" | cut -f 1) <= 150))
  fill_card 370
  await 15 has_free_mib 409
  pull 1 12
  await 3 has_free_mib 408
  fill_card 320
  await 30 status_says "--min-free"
  pull 1 12
  say "stays within --capacity, keeps --min-free, and warns when it cannot" >"$work/summary"
}

case_damaged_copy() {
  local file
  insert_card size=256m
  mirror_start 1 $((2 << 20))
  pull 1
  cut_power
  file=$(find "$card/1/blobs" -type f -size +1M)
  dd if=/dev/zero of="$file" bs=4096 count=1 seek=1 conv=notrunc status=none
  boot
  await 10 pull 1
  cut_power
  dd if=/dev/zero of="$file" bs=4096 count=1 seek=1 conv=notrunc status=none
  boot
  await 60 test ! -e "$file"
  say "a damaged layer is replaced after repeated pulls, and found by a scrub soon after a start" >"$work/summary"
}

case_read_only_boot() {
  insert_card size=256m
  mirror_start 2 $((2 << 20))
  pull 1
  cut_power
  mount -o remount,ro "$card"
  boot
  pull 1 2
  end upstream
  pull 1
  ask -sf -D "$work/headers" -o /dev/null "http://${public[1]}/v2/_catalog"
  grep -qi '^warning:' "$work/headers"
  status_says "read-only"
  ask -s "http://${public[1]}/readyz?write" | grep -q "read-only"
  [[ $(push_blob 1) == 50[37] ]] && grep -q "read-only" "$work/answer" || return 1
  mount -o remount,rw "$card"
  await 30 is_writable
  equal "$(push_blob 1)" 201
  pull 1
  say "serves from a read-only card, names the cause, and takes pushes once the card is writable" >"$work/summary"
}

# boot_at SECONDS: cuts the power, and boots with the wall clock at so many seconds since 1970. Sets $node_pid.
boot_at() {
  local binary=$flotilla offset=$(($1 - EPOCHSECONDS)) shown
  # shellcheck disable=SC2317 # node_start calls it
  with_wrong_clock() { exec "$leap" -run "${offset}s" "$binary" "$@"; }
  [[ -z ${node_pid:-} ]] || { kill -KILL "$node_pid" && await 30 test ! -e "/proc/$node_pid"; }
  cut_power
  flotilla=with_wrong_clock boot
  node_pid=$(cat /proc/"${pid[node1]}"/task/*/children | tr -d ' ')
  shown=$(date -d "$(ask -sI "$scheme://${public[1]}/readyz" | sed -n 's/^date: //Ip')" +%s)
  ((shown >= $1 - 2 && shown < $1 + 600))
}

correct_clock() { "$leap" -wall 0s "$node_pid"; }

# login_gets NAME CODE: the robot's request for the pushed image gets this status.
login_gets() {
  equal "$(ask -s -o /dev/null -w '%{http_code}' -u "$1:$(<"$work/$1.secret")" "$scheme://${public[1]}/v2/own/manifests/v1")" "$2"
}

# serves_all: a user pulls the pushed and the mirrored image with a password and with a token, and can push.
serves_all() {
  local token
  walk "${public[1]}" own v1 >"$work/pulled"
  pull 1
  token=$(ask -sf "$scheme://${public[1]}/token?scope=repository:own:pull" | jq -r .token)
  curl -sf --cacert "$work/ca.crt" -o /dev/null -H "Authorization: Bearer $token" "$scheme://${public[1]}/v2/own/manifests/v1"
  await 30 is_writable
  equal "$(push_blob 1)" 201
}

case_wrong_clocks() {
  local day=86400 ahead
  insert_card size=256m
  authority ca
  certificate ca node serverAuth IP:127.0.0.1
  export SSL_CERT_FILE=$work/ca.crt
  scheme=https asking=(--cacert "$work/ca.crt") every=(--tls-cert "$work/node.crt" --tls-key "$work/node.key")
  mirror_start 2 1000
  manage user add ann --admin --password-stdin <<<"a long password"
  manage robot add expired --admin --expires 2s >"$work/expired.secret"
  manage robot add quarterly --admin --expires 90d >"$work/quarterly.secret"
  asking+=(-u "ann:a long password")
  equal "$(push_blob 1)" 201
  printf '{"schemaVersion":2,"config":%s,"layers":[]}' "$(descriptor application/octet-stream "$(hash "$work/blob")" $((1 << 20)))" |
    ask -sf -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' --data-binary @- "https://${public[1]}/v2/own/manifests/v1"
  serves_all
  await 30 test -s "$card/1/expired.json"

  boot_at 60
  serves_all
  pull 2
  end upstream
  login_gets expired 401
  login_gets quarterly 200
  correct_clock
  serves_all

  for ahead in $((EPOCHSECONDS + 200 * day)) $((EPOCHSECONDS + 3650 * day)); do
    cp "$card/1/expired.json" "$work/mark"
    boot_at "$ahead"
    serves_all
    login_gets quarterly 401
    await 30 has_changed "$card/1/expired.json" "$work/mark"
    correct_clock
    await 30 login_gets quarterly 200
    login_gets expired 401
    serves_all
  done
  boot_at "$EPOCHSECONDS"
  serves_all
  pull 2
  login_gets quarterly 200
  say "serves and takes pushes over TLS after boots in 1970, 200 days and ten years ahead; robots keep their expiry" >"$work/summary"
}

has_changed() { ! cmp -s "$1" "$2"; }

# run_case NAME runs in a subshell of try, so it ends its own processes.
run_case() {
  trap 'for name in "${!pid[@]}"; do end "$name" KILL || true; done; tail -n 8 "$work/node1.log"; umount "$card"' EXIT
  trap 'say "failed in line $LINENO: $BASH_COMMAND"' ERR
  set -E
  : >"$work/node1.log"
  "case_$1"
}

for name in "${cases[@]}"; do
  next_port=$((next_port + 20))
  try "$name" run_case "$name"
done
say "small-machines: $passed passed, $failed failed"
((failed == 0))
