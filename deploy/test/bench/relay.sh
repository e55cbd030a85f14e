#!/usr/bin/env bash
# Measures the processor time for each GiB that a node receives, stores, relays and serves. Five nodes pull an image
# from a sixth, each through a network namespace of its own. Needs root.
#
#   deploy/test/bench/relay.sh [BINARY...]     default: the last release and this tree
#
#   RELAY_MBIT     rate of each link; default 2000. Slow links cost more for each byte, because it arrives in smaller pieces.
#   RELAY_MIB      size of the image; default 128
#   RELAY_ROUNDS   pulls for each binary, of which the median is printed; default 5
#   RELAY_PROFILE  a file for "perf record" of the last pull
# shellcheck disable=SC2034 # lab-hosts.sh reads these variables
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lab/lab-hosts.sh
source "$root/deploy/test/lab/lab-hosts.sh"

sites=6 fault=none rate=${RELAY_MBIT:-2000} mib=${RELAY_MIB:-128}

# count_ticks: prints the clock ticks that all nodes have spent in the program, and in the kernel.
count_ticks() {
  local host
  for host in "${hosts[@]}"; do cat "/proc/${pid[$host]}/stat"; done | awk '{ user += $14; kernel += $15 } END { print user, kernel }'
}

# measure_pull TAG: prints the seconds for each relayed GiB: in all, and in the program. The seed's time counts in place
# of the relaying that the last node is spared.
measure_pull() {
  local host puller ticks pullers=() node_pids=${pid[*]} at=$(($(date +%s%N) + 1000000000))
  [[ -z ${RELAY_PROFILE:-} ]] || spawn perf perf record -F 999 -g -o "$RELAY_PROFILE" -p "${node_pids// /,}"
  ticks=$(count_ticks)
  for host in "${hosts[@]:1}"; do
    on "$host" "$work/puller" -at "$at" http://127.0.0.1:5000/v2/lab/image "$1" >/dev/null &
    pullers+=($!)
  done
  for puller in "${pullers[@]}"; do wait "$puller" || die "a pull failed"; done
  say "$ticks $(count_ticks)" | awk -v hz="$(getconf CLK_TCK)" -v mib=$((mib * ${#pullers[@]})) '
    { scale = 1024 / mib / hz; printf "%.2f %.2f\n", ($3 + $4 - $1 - $2) * scale, ($3 - $1) * scale }'
  end perf || true
}

need_namespaces
go_build "$root" -o "$work/puller" ./deploy/test/puller
if (($# == 0)); then
  build_commit "${releases[-1]}" "$work/release"
  go_build "$root" -o "$work/tree" ./cmd/flotilla
  set -- "$work/release" "$work/tree"
fi
printf '%s\n' '| binary | s / GiB | of these, in the program |' '| --- | ---: | ---: |'
for flotilla; do
  lab_up
  nodes_up
  for ((round = 0; round < ${RELAY_ROUNDS:-5}; round++)); do
    push_image "v$round" 4 $((mib << 18))
    measure_pull "v$round"
  done >"$work/rounds"
  lab_down
  read -r total program < <(sort -n "$work/rounds" | sed -n "$(((round + 1) / 2))p")
  say "| ${flotilla##*/} | $total | $program |"
done
