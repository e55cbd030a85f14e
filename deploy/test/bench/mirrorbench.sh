#!/usr/bin/env bash
# Measures pulls of another registry's images through a mirror: a mesh of one, beside the reference registry in proxy mode, in
# front of the same fake. Then the same where the link to that registry is slow, beside pulls without a mirror. Each image is
# pulled cold and then warm, by 1 client and by 8 that begin at the same instant. Times are those of the last client.
# ROUNDS (5) is the number of rounds after one that does not count. ZOT names a binary of zot with the sync extension, to
# measure that too.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
rounds=${ROUNDS:-5}
host=registry.example # of the fakes: one that nobody logs in to

# fake NAME MIB FLAGS...: serves images of four layers, one for each round, with so many MiB for each of two platforms.
fake() {
  local name=$1 layer=$(($2 << 18)) i images=()
  shift 2
  for ((i = 0; i <= rounds; i++)); do images+=("image$i"); done
  free_port && told[$name]=127.0.0.1:$port
  spawn "$name" "$root/bin/upstreams" -listen "${told[$name]}" -only "$host" -layers "$layer,$layer,$layer,$layer" "$@" "${images[@]}"
  await 60 curl -sf -o "$work/images" "http://${told[$name]}/" || die "the fake does not start; $(tail -n 5 "$work/$name.log")"
  url[$name]=$(cut -d ' ' -f 2 "$work/images" | head -n 1)
}
declare -A told=() url=()

# reference_start NAME: the reference registry as a mirror of a fake, with nothing that costs it time.
reference_start() {
  free_port && reference[$1]=127.0.0.1:$port
  cat >"$work/$1.yml" <<END
version: 0.1
log: {accesslog: {disabled: true}, level: error}
storage:
  filesystem: {rootdirectory: $work/reference.$1}
  cache: {blobdescriptor: inmemory}
proxy: {remoteurl: "${url[$1]}"}
http: {addr: "${reference[$1]}", secret: bench}
END
  OTEL_TRACES_EXPORTER=none spawn "reference.$1" registry serve "$work/$1.yml"
  await 30 curl -sf "http://${reference[$1]}/v2/" || die "the reference does not start; $(tail -n 5 "$work/reference.$1.log")"
}
declare -A reference=()

# zot_start NAME: zot, which syncs from a fake on demand.
zot_start() {
  free_port && zot[$1]=127.0.0.1:$port
  cat >"$work/zot.$1.json" <<END
{"storage": {"rootDirectory": "$work/zot.$1"}, "http": {"address": "127.0.0.1", "port": "$port"}, "log": {"level": "error"},
 "extensions": {"sync": {"enable": true, "registries": [{"urls": ["${url[$1]}"], "onDemand": true, "tlsVerify": false}]}}}
END
  spawn "zot.$1" "$ZOT" serve "$work/zot.$1.json"
  await 30 curl -sf "http://${zot[$1]}/v2/" || die "zot does not start; $(tail -n 5 "$work/zot.$1.log")"
}
declare -A zot=()

# flotilla_start: a mesh of one that mirrors both fakes.
flotilla_start() {
  local name
  free_port && public[1]=127.0.0.1:$port
  spawn flotilla "$flotilla" serve --name alone --data "$work/data/1" --listen "${public[1]}" --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0
  await 30 curl -sf "http://${public[1]}/readyz?write" || die "the node is not ready; $(tail -n 5 "$work/flotilla.log")"
  for name in "${!url[@]}"; do manage upstream add "$name.example" --url "${url[$name]}" >>"$work/notes"; done
}

# pull CLIENTS REPOSITORY TAG: prints after how many µs the last client had its first byte of a layer, and its last byte.
pull() {
  local i at clients=()
  at=$(($(date +%s%N) + 200000000))
  for ((i = 0; i < $1; i++)); do
    "$root/bin/puller" -at "$at" "$2" "$3" >"$work/pull.$i" &
    clients+=($!)
  done
  for i in "${clients[@]}"; do wait "$i"; done
  for ((i = 0; i < $1; i++)); do cat "$work/pull.$i"; done |
    awk '{ if ($1 > f) f = $1; if ($2 > l) l = $2 } END { printf "%.0f %.0f\n", f / 1000, l / 1000 }'
}

# sent NAME: bytes of blobs that have left a fake.
sent() { curl -sf "http://${told[$1]}/$host" | jq .Bytes; }

# pull_five_times CLIENTS REPOSITORY TAG: prints the medians of five pulls. When 8 clients share the cores, the order in which
# the kernel runs them changes the time to the first byte by a factor of two.
pull_five_times() {
  local i column
  for ((i = 0; i < 5; i++)); do pull "$@"; done >"$work/five"
  for column in 1 2; do cut -d ' ' -f "$column" "$work/five" | sort -n | sed -n 3p; done | paste -s -d ' '
}

# sample SYSTEM NAME ROUND CLIENTS: a cold pull and warm ones. Each number of clients has a platform of its own.
sample() {
  local repository tag=amd64 state before
  local -A pull_for=([cold]=pull [warm]=pull_five_times)
  case $1 in
  direct) repository=${url[$2]}/v2/image$3 ;;
  reference) repository=http://${reference[$2]}/v2/image$3 ;;
  zot) repository=http://${zot[$2]}/v2/image$3 ;;
  flotilla) repository=http://${public[1]}/v2/$2.example/image$3 ;;
  esac
  (($4 == 1)) || tag=arm64
  for state in cold warm; do
    before=$(sent "$2")
    "${pull_for[$state]}" "$4" "$repository" "$tag" >"$work/pulled"
    (($3 == 0)) || say "$1 $3 $4 $state $(<"$work/pulled") $(($(sent "$2") - before))" >>"$work/$2.samples"
    [[ $1 != direct ]] || break
  done
}

# measure NAME SYSTEM...: all rounds. The systems take turns, and in each round another one begins.
measure() {
  local name=$1 round clients i
  shift
  for ((round = 0; round <= rounds; round++)); do
    for clients in 1 8; do
      for ((i = 0; i < $#; i++)); do sample "${@:(round + i) % $# + 1:1}" "$name" "$round" "$clients"; done
    done
  done
}

# report NAME MIB SYSTEM OTHER: medians, and the median of the rounds' own ratios: above 1, the other one is ahead.
report() {
  printf '  %-30s %10s %10s %7s\n' '' "$3" "$4" ratio
  jq -Rrn --arg a "$3" --arg b "$4" --argjson size "$(($2 << 20))" '
    def median: sort | .[(length - 1) / 2 | floor];
    def row($what; $unit; $digits): (map(.[$a]) | median) as $x | (map(.[$b]) | median) as $y |
      [$what, $x / $unit, $y / $unit, (map(select(.[$b] > 0) | .[$a] / .[$b]) | median // "-"), $digits];
    [inputs | split(" ") | {system: .[0], round: .[1], clients: .[2], state: .[3], first: (.[4] | tonumber), last: (.[5] | tonumber), bytes: (.[6] | tonumber)}]
    | group_by([.state, (.clients | tonumber)])[] | select(any(.system == $a) and any(.system == $b))
    | "\(.[0].state), \(.[0].clients) client\(if .[0].clients == "1" then "" else "s" end)" as $case
    | group_by(.round) as $rounds
    | def of($f): $rounds | map(map({key: .system, value: .[$f]}) | from_entries);
      (of("first") | row($case + ": first byte"; 1000; 1)), (of("last") | row($case + ": last byte"; 1000; 1)), (of("bytes") | row($case + ": from outside"; $size; 2))
    | @tsv' <"$work/$1.samples" |
    awk -F '\t' '{ u = $5 == 1 ? " ms" : " x "; printf "  %-30s %7.*f%s %7.*f%s %7s\n", $1, $5, $2, u, $5, $3, u, $4 == "-" ? "-" : sprintf("%.2f", $4) }'
}

[[ -n ${FLOTILLA:-} ]] || build_all
need curl
need jq
install_tool registry
fake fast 64
fake slow 32 -rate 12500000
others=(reference ${ZOT:+zot})
for other in "${others[@]}"; do
  "${other}_start" fast
  "${other}_start" slow
done
flotilla_start

say "== an image of 64 MiB through a mirror, medians of $rounds rounds; from outside: bytes as multiples of the image"
measure fast "${others[@]}" flotilla
for other in "${others[@]}"; do report fast 64 "$other" flotilla; done
say "== an image of 32 MiB over a link of 100 Mbit/s to its registry: without a mirror and through a cold one"
measure slow direct "${others[@]}" flotilla
for other in direct "${others[@]}"; do report slow 32 "$other" flotilla; done
