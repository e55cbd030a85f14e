#!/usr/bin/env bash
# One account overloads nodes that have 256 MiB each: with 5,000 slow readers of a stored blob, as many of a blob that is still
# arriving, and 64 manifests of 4 MB. No node may end, probes must answer, and another account must be able to pull meanwhile.
# The arguments choose among the protocols http, tls and http2. Without a control group, memory is only measured.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-cgroups.sh
source "$root/deploy/test/lib/lib-cgroups.sh"

limit=$((256 << 20))
crowd=${CROWD:-$work/crowd}
nodes=(1 2) # the second is in another zone, behind a slow link
groups=''   # prefix of the nodes' control groups; empty if none can be made
(($# > 0)) || set -- http tls http2

stop_nodes() {
  local i
  end crowd KILL || true
  for i in "${nodes[@]}"; do
    end "node$i" KILL || true
    [[ -z $groups || ! -d $groups$i ]] || rmdir "$groups$i"
  done
  rm -rf "$work/data"
}

# finish is cleanup for a script that also has control groups.
finish() {
  local status=$?
  set +e
  stop_nodes
  (exit "$status")
  cleanup
}
trap finish EXIT

# run_confined ARGUMENTS...: becomes node $i, in its control group.
run_confined() {
  if [[ -n $groups ]]; then say "$BASHPID" >"$groups$i/cgroup.procs"; else export GOMEMLIMIT=$((limit * 2 / 3)); fi
  exec "$program" "$@"
}

start_nodes() {
  local i name flags=()
  scheme=http asking=() founder=(--replicas 1)
  if [[ $1 != http ]]; then
    scheme=https asking=(--cacert "$work/ca.crt") flags=(--tls-cert "$work/node.crt" --tls-key "$work/node.key")
  fi
  for i in "${nodes[@]}"; do
    free_port && public[i]=127.0.0.1:$port
    free_port && peer[i]=127.0.0.1:$port
    free_port && gossip[i]=127.0.0.1:$port
    [[ -z $groups ]] || make_group "$groups$i" "$limit"
    every=("${flags[@]}")
    ((i == 1)) || every+=(--zone far --weight 0 --zone-rate 1MiB)
    flotilla=run_confined node_start "$i"
    node_ready "$i"
  done
  push_blob "$work/large"
  for name in "$work"/image/blobs/sha256/*; do push_blob "$name"; done
  name=$(jq -r '.manifests[0].digest[7:]' "$work/image/index.json")
  ask -fsS -T "$work/image/blobs/sha256/$name" "$scheme://${public[1]}/v2/app/manifests/v1"
  for name in greedy modest; do manage user add "$name" --admin --password-stdin <<<"$password" >/dev/null; done
  for i in "${nodes[@]}"; do ask -fsS -o /dev/null -u "greedy:$password" "$scheme://${public[i]}/v2/"; done
  asking+=(-u "modest:$password")
}

push_blob() { ask -fsS -X POST -T "$1" "$scheme://${public[1]}/v2/app/blobs/uploads?digest=$(hash "$1")"; }

# read_metric NODE NAME
read_metric() { ask -fsS "$scheme://${public[$1]}/metrics" | awk -v name="flotilla_$2" '$1 == name { printf "%.0f\n", $2 }'; }

# read_socket_bytes NODE: the memory of the node's socket buffers, or 0 if that is unknown.
read_socket_bytes() {
  cat "$groups$1/memory.kmem.tcp.usage_in_bytes" 2>/dev/null || sed -n 's/^sock //p' "$groups$1/memory.stat" 2>/dev/null || say 0
}

# overload WHAT NODE PATH FLAGS...: runs a crowd, and checks the node from its start until five rounds after its last answer.
overload() {
  local what=$1 i=$2 path=$3 rounds=0 deadline=$((SECONDS + 90)) sockets=0 now probe resident refusals
  shift 3
  refusals=$(read_metric "$i" admission_refusals_total)
  say 5 >"/proc/${pid[node$i]}/clear_refs" # resets the peak
  : >"$work/crowd.log"
  : >"$work/probes"
  spawn crowd "$crowd" "$@" "$scheme://greedy:$password@${public[i]}/v2/app/$path"
  while ((rounds < 5)); do
    kill -0 "${pid[node$i]}" || die "$what: the node has ended"
    kill -0 "${pid[crowd]}" || die "$what: $(tail -n 1 "$work/crowd.log")"
    ((SECONDS < deadline)) || die "$what: requests are still without an answer"
    for probe in healthz readyz; do
      ask -fsS --max-time 30 -o /dev/null -w '%{time_total}\n' "$scheme://${public[i]}/$probe" >>"$work/probes" || die "$what: /$probe failed"
    done
    serves "${public[i]}" app "$work/image" v1 || die "$what: another account cannot pull"
    now=$(read_socket_bytes "$i")
    sockets=$((now > sockets ? now : sockets))
    ! grep -q served "$work/crowd.log" || rounds=$((rounds + 1))
    sleep 0.5
  done
  resident=$(awk '/^VmHWM/ { print $2 * 1024 }' "/proc/${pid[node$i]}/status")
  say "$what: $(head -n 1 "$work/crowd.log"); peak $((resident >> 20)) MiB and $((sockets >> 20)) MiB of sockets; slowest probe $(sort -n "$work/probes" | tail -n 1) s"
  ((resident + sockets < limit)) || die "$what: more memory than the limit"
  (($(read_metric "$i" admission_refusals_total) > refusals)) || die "$what: the metric shows no refusal"
  [[ $(ask -fsS "$scheme://${public[i]}/flotilla/v1/status") == *'"overloaded"'* ]] || die "$what: the status does not warn"
  end crowd || die "$what: $(tail -n 1 "$work/crowd.log")"
}

for command in curl jq openssl; do need "$command" || die "$command does not install"; done
[[ -n ${FLOTILLA:-} ]] || build_all
[[ -n ${CROWD:-} ]] || go_build "$root" -o "$crowd" ./deploy/test/crowd
program=$flotilla password=$(openssl rand -hex 16)
if parent=$(find_parent_group) && [[ -w $parent ]]; then groups=$parent/flotilla-overload-$$-; fi
authority ca
certificate ca node serverAuth IP:127.0.0.1
export SSL_CERT_FILE=$work/ca.crt
layout "$work/image" 1 1 amd64
head -c 128M /dev/urandom >"$work/large" # crosses the link in more time than a crowd has
large=blobs/$(hash "$work/large")

for protocol; do
  crowd_flags=()
  [[ $protocol != http2 ]] || crowd_flags=(-http2)
  start_nodes "$protocol"
  overload "$protocol, 5,000 readers of a stored blob" 1 "$large" "${crowd_flags[@]}"
  overload "$protocol, 5,000 readers of an arriving blob" 2 "$large" "${crowd_flags[@]}"
  overload "$protocol, 64 manifests" 1 manifests/large -n 64 -manifest 1000 "${crowd_flags[@]}"
  overload "$protocol, 64 manifests of tiny entries" 1 manifests/large -n 64 -manifest 0 "${crowd_flags[@]}"
  for i in "${nodes[@]}"; do node_ready "$i"; done
  stop_nodes
done
if [[ -n $groups ]]; then
  say "overload: $((4 * $#)) crowds ended no node with a limit of 256 MiB"
else
  say "overload: INCOMPLETE: memory stayed below 256 MiB, but no control group could enforce that"
fi
