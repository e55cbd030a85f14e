#!/usr/bin/env bash
# Measures what only a mesh costs, for this build and for a released one in turns, and says whether each target is met.
#
#   mesh-bench.sh [PART...]    the parts named, else all: reads far push pull links
#
# ROUNDS (5) is the number of rounds. BASE (7bb9745) is the commit to compare with, or BASE_FLOTILLA its binary. "links"
# needs root. Rates and times need an idle machine; CPU times suffer less from a busy one.
set -euo pipefail
[[ -n ${TMPDIR:-} ]] || (($(df --output=avail /dev/shm | tail -n 1) < 2097152)) || export TMPDIR=/dev/shm # a disk adds only noise
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/bench/reference.sh
source "$(dirname "$0")/reference.sh"
rounds=${ROUNDS:-5} base=${BASE:-7bb9745}
blobs=3 # of 64 MiB, in each round
builds=(base this)
declare -A binary=([base]=${BASE_FLOTILLA:-$work/flotilla-base} [this]=$flotilla)
declare -A first=([base]=1 [this]=4 [bare]=7) # the number of each mesh's first node
meshbench=$root/bin/meshbench
missed=0

median() { sort -g | awk '{ v[NR] = $1 } END { printf "%.2f\n", (v[int((NR + 1) / 2)] + v[int(NR / 2) + 1]) / 2 }'; }

# row WORK BASE THIS "at least"|"at most"|above TARGET [DETAIL]: prints one result.
row() {
  local verdict
  local -A operator=(["at least"]='>=' ["at most"]='<=' [above]='>')
  verdict=$(judge_goal "$3" "${operator[$4]}" "$5") || missed=$((missed + 1))
  say "| $1 | $2 | $3 | $4 $5 | $verdict | ${6:-} |"
}

# meshes_start: a mesh of three for each build.
meshes_start() {
  local build
  for build in "${builds[@]}"; do
    mapfile -t nodes < <(seq "${first[$build]}" $((first[$build] + 2)))
    flotilla=${binary[$build]} mesh_start
  done
}

stop_all() {
  local name
  for name in "${!pid[@]}"; do end "$name" KILL || true; done
  rm -rf "$work/data"
}

# follower BUILD: the number of a node that does not lead.
follower() {
  local leader
  leader=$(curl -sf "http://${public[first[$1]]}/flotilla/v1/status" | jq -r '.leader as $l | .members[] | select(.id == $l) | .name')
  say $((first[$1] + (${leader#node} - first[$1] + 1) % 3))
}

# mesh_urls BUILD, mesh_pids BUILD: a mesh of three as "flotilla bench" takes it.
mesh_urls() { say "http://${public[first[$1]]},http://${public[first[$1] + 1]},http://${public[first[$1] + 2]}"; }
mesh_pids() { say "${pid[node${first[$1]}]},${pid[node$((first[$1] + 1))]},${pid[node$((first[$1] + 2))]}"; }

# read_tags CLIENTS ARGUMENTS...: reads by tag. Prints the ratio, the rate and the CPU of each target.
read_tags() {
  "$flotilla" bench --workloads manifest-get --rounds "$rounds" --duration 1s --json --workers "$@" |
    jq -r '[.results[] | (((.ratio // 1) * 100 | round) / 100), (.median | round), (.server.cpu // 0 | round)] | @tsv'
}

measure_reads() {
  local clients target result reference
  meshes_start
  for clients in 1 8; do
    read -ra result < <(read_tags "$clients" --pid "$(mesh_pids base)" --pid "$(mesh_pids this)" \
      "base=http://${public[$(follower base)]}" "this=http://${public[$(follower this)]}")
    target=2.5 && ((clients == 1)) || target=1.8
    row "reads by tag at a follower, $clients at once: rate / $base" 1 "${result[3]}" "at least" "$target" \
      "${result[1]}/s and ${result[2]} µs of CPU; ${result[4]}/s and ${result[5]} µs"
  done
  reference_start
  await 30 curl -sf "http://$reference/v2/" || die "the reference registry does not start"
  read -ra result < <(read_tags 8 "reference=http://$reference" "base=$(mesh_urls base)" "this=$(mesh_urls this)")
  row "reads by tag at all three nodes: rate / one reference registry" "${result[3]}" "${result[6]}" above 1 \
    "${result[4]}/s; ${result[7]}/s; reference ${result[1]}/s"
}

# pair_start BUILD ZONE: a leader in zone a, and a node in ZONE that neither votes nor owns blobs. With $round_trip, a proxy
# with that delay stands before the leader's peer port.
pair_start() {
  local i=${first[$1]} n peer_host=127.0.0.2 flags
  for n in "$i" $((i + 1)); do
    free_port && public[n]=127.0.0.1:$port
    free_port && peer[n]=$port
    free_port && gossip[n]=$port
  done
  if [[ -n ${round_trip:-} ]]; then
    peer_host=127.0.0.3
    spawn "delay$i" "$meshbench" delay "127.0.0.2:${peer[i]}" "$peer_host:${peer[i]}" "$round_trip"
  fi
  spawn "node$i" "${binary[$1]}" serve --name "node$i" --data "$work/data/$i" --listen "${public[i]}" --replicas 1 --zone a \
    --peer-listen "$peer_host:${peer[i]}" --gossip-listen "127.0.0.2:${gossip[i]}" --advertise 127.0.0.2
  node_ready "$i"
  flags=(--join "127.0.0.2:${gossip[i]}" --secret-file "$work/data/$i/mesh.secret" --weight 0 --voter=false --zone "$2")
  spawn "node$n" "${binary[$1]}" serve --name "node$n" --data "$work/data/$n" --listen "${public[n]}" \
    --peer-listen "127.0.0.1:${peer[n]}" --gossip-listen "127.0.0.1:${gossip[n]}" --advertise 127.0.0.1 "${flags[@]}"
  node_ready "$n"
}

measure_far() {
  local build result
  for build in "${builds[@]}"; do round_trip=150ms pair_start "$build" b; done
  read -ra result < <("$flotilla" bench --workloads manifest-get --rounds "$rounds" --duration 2s --json --workers 16 \
    "base=http://${public[first[base] + 1]}" "this=http://${public[first[this] + 1]}" |
    jq -r '[.results[] | (.p50_ms / 1.5 | round) / 100, (.p50_ms | round)] | @tsv')
  row "reads by tag 150 ms from the leader, 16 at once: round trips" "${result[0]}" "${result[2]}" "at most" 1.15 "${result[1]} ms; ${result[3]} ms"
}

# bare_start COUNT: bare nodes, each of which passes blobs on to the next, and fetches them from it.
bare_start() {
  local i next=''
  for ((i = first[bare] + $1 - 1; i >= first[bare]; i--)); do
    free_port && public[i]=127.0.0.1:$port
    free_port && peer[i]=127.0.0.1:$port
    mkdir -p "$work/data/$i"
    spawn "node$i" "$meshbench" bare "$work/data/$i" "${public[i]}" "${peer[i]}" ${next:+"$next"}
    await 30 curl -sfI "http://${public[i]}/" || die "the bare node does not start"
    next=${peer[i]}
  done
}

# record_cpu BUILD WORK NODES...: adds one round to $work/cpu.BUILD.WORK. The nodes are counted from 0.
record_cpu() {
  local n specs=()
  for n in "${@:3}"; do
    n=$((first[$1] + n))
    specs+=("${public[n]},${pid[node$n]},$work/data/$n")
  done
  "$meshbench" cpu "$2" "$blobs" "${specs[@]}" >>"$work/cpu.$1.$2"
}

# cpu_ratio A B [LESS]: the median of the rounds' ratios, after LESS is taken from both.
cpu_ratio() { paste "$work/cpu.$1" "$work/cpu.$2" | awk -v less="${3:-0}" '{ print ($1 - less) / ($2 - less) }' | median; }
cpu_median() { median <"$work/cpu.$1"; }

# floor_row TEXT WORK TARGET
floor_row() {
  row "$1: CPU / bare program" "$(cpu_ratio "base.$2" "bare.$2")" "$(cpu_ratio "this.$2" "bare.$2")" "at most" "$3" \
    "$(cpu_median "base.$2"); $(cpu_median "this.$2"); bare $(cpu_median "bare.$2") s/GiB"
}

measure_push() {
  local round turn build style hashing with_bare=(bare "${builds[@]}")
  meshes_start
  bare_start 3
  for ((round = 0; round < rounds; round++)); do
    for build in "${builds[@]}"; do
      for style in put put-balanced patch patch-balanced; do record_cpu "$build" "$style" 0 1 2; done
    done
  done
  hashing=$("$meshbench" hash | awk '{ print 3 * $1 }')
  for style in put patch; do
    row "push by ${style^^}, round robin: CPU without hashing / direct push" "$(cpu_ratio "base.$style-balanced" "base.$style" "$hashing")" \
      "$(cpu_ratio "this.$style-balanced" "this.$style" "$hashing")" "at most" 1.1 \
      "$(cpu_median "base.$style-balanced"); $(cpu_median "this.$style-balanced") s/GiB, of which hashing $hashing"
  done
  # This ratio is near its target, and single rounds differ by a tenth. So it gets more rounds, in an order that rotates.
  rm "$work"/cpu.*.put
  for ((round = 0; round < 6 * rounds; round++)); do
    for turn in 0 1 2; do record_cpu "${with_bare[(round + turn) % 3]}" put 0 1 2; done
  done
  floor_row "push to three nodes" put 1.15
}

measure_pull() {
  local round build
  for build in "${builds[@]}"; do pair_start "$build" a; done
  bare_start 2
  for ((round = 0; round < rounds; round++)); do
    blobs=6 record_cpu bare pull 0 1
    for build in "${builds[@]}"; do blobs=6 record_cpu "$build" pull 1 0; done
  done
  floor_row "first pull" pull 1.25
}

measure_links() {
  local build
  declare -A took=()
  for build in "${builds[@]}"; do
    FLOTILLA=${binary[$build]} LAB_ROUNDS=1 "$root/deploy/test/lab/lab.sh" uploadpatch >"$work/lab.out" || true # the release misses the bound
    took[$build]=$(awk -F ' *[|] *' '$2 == "uploadpatch" && $4 != "" { printf "%.2f", $4 }' "$work/lab.out")
    [[ -n ${took[$build]} ]] || cat "$work/lab.out" >&2
  done
  row "push to three hosts with equal links: time / one link's" "${took[base]}" "${took[this]}" "at most" 1.25 "64 MiB at 100 Mbit/s"
}

(($# > 0)) || set -- reads far push pull links
for part; do declare -F "measure_$part" >/dev/null || die "there is no part $part: name reads, far, push, pull or links"; done
need curl
need jq
[[ -n ${FLOTILLA:-} ]] || build_all
[[ -n ${BASE_FLOTILLA:-} ]] || build_commit "$base" "${binary[base]}"
go_build "$root" -o bin/ ./deploy/test/meshbench
[[ " $* " != *" reads "* ]] || install_tool registry
say "| work | $base | this build | target | | $base; this build |"
say "| --- | ---: | ---: | --- | --- | --- |"
for part; do
  "measure_$part"
  stop_all
done
say "$missed targets missed"
((missed == 0))
