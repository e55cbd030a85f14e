#!/usr/bin/env bash
# A laboratory of networks: every host is a network namespace with a shaped link, runs one node, and pulls the same image at
# the same instant through it. Times are given as multiples of what the slowest link needs for the image's bytes; headers
# of Ethernet, IP and TCP alone make that 1.045. Bytes are counted on the wire, as multiples of the image.
#
#   lab.sh [RUN...]    the runs named, else all: see the tables below and in lab-crowds.sh, links.sh, lab-deltas.sh,
#                      lab-rollouts.sh, lab-uploads.sh, lab-downloads.sh, lab-datacenters.sh, pairs.sh and shops.sh
#
# LAB_ROUNDS (1) repeats each run and takes the medians. Needs root and iproute2.
# Where no namespace can be made it says INCOMPLETE and fails, unless LAB_OPTIONAL=1.
# All interfaces live in namespaces named after this process and go with it.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lab/lab-hosts.sh
source "$(dirname "$0")/lab-hosts.sh"
# shellcheck source=deploy/test/lab/links.sh
source "$(dirname "$0")/links.sh"
# shellcheck source=deploy/test/lab/pairs.sh
source "$(dirname "$0")/pairs.sh"
# shellcheck source=deploy/test/lab/lab-crowds.sh
source "$(dirname "$0")/lab-crowds.sh"
# shellcheck source=deploy/test/lab/lab-rollouts.sh
source "$(dirname "$0")/lab-rollouts.sh"
# shellcheck source=deploy/test/lab/lab-deltas.sh
source "$(dirname "$0")/lab-deltas.sh"
# shellcheck source=deploy/test/lab/lab-uploads.sh
source "$(dirname "$0")/lab-uploads.sh"
# shellcheck source=deploy/test/lab/lab-downloads.sh
source "$(dirname "$0")/lab-downloads.sh"
# shellcheck source=deploy/test/lab/lab-lazy.sh
source "$(dirname "$0")/lab-lazy.sh"
# shellcheck source=deploy/test/lab/lab-shapes.sh
source "$(dirname "$0")/lab-shapes.sh"
# shellcheck source=deploy/test/lab/lab-pushes.sh
source "$(dirname "$0")/lab-pushes.sh"
# shellcheck source=deploy/test/lab/lab-datacenters.sh
source "$(dirname "$0")/lab-datacenters.sh"
# shellcheck source=deploy/test/lab/shops.sh
source "$(dirname "$0")/shops.sh"

# In these runs, the first host alone owns the blobs, except with "copies". lab-crowds.sh has the default settings.
#
# Name, pulling hosts, Mbit/s of each host, MiB, layers, seconds between starts, fault, sites of hosts ("-": one), Mbit/s
# between sites; then what must hold: slowest, bytes out of the seed, all bytes out per host, first byte, each line. The
# fault "gateway" kills the node of the last site that takes the image over the line; "copies" is none: all nodes own
# blobs, three copies of each, and what their push sends counts too. In "slowfirst" the slow host asks 0.2 s before the
# others. In "idle" nobody pulls, and the line is kbit/s for each node of the site.
runs='
n2        2 100 64 1 0 -    -   -   1.10 1.10 1.08 0.25 -
n4        4 100 64 1 0 -    -   -   1.10 1.10 1.08 0.25 -
n8        8 100 64 1 0 -    -   -   1.10 1.10 1.08 0.25 -
n16      16  50 64 1 0 -    -   -   1.10 1.10 1.08 -    -
n24      24  10 24 4 0 -    -   -   1.10 1.10 -    -    -
layers    8 100 64 8 0 -    -   -   1.20 -    -    -    -
apart     8 100 64 1 3 -    -   -   1.12 1.30 -    -    -
killed    8 100 64 1 0 kill -   -   1.35 -    -    -    -
slow      8 100 64 1 0 slow -   -   1.25 -    -    -    -
slowfirst 8 100 64 1 0 slowfirst - - 1.25 -   -    -    -
sites2    7 100 32 1 0 -    4,4 20  1.08 -    -    -    1.06
sites3   11 100 32 1 0 -    4,4,4 20 1.08 -   -    -    1.06
gone2     7 100 32 1 0 gateway 4,4 20 -   -   -    -    1.11
gone3    11 100 32 1 0 gateway 4,4,4 20 - -   -    -    1.11
push2     7 100 32 1 0 copies 4,4 20 -    -   -    -    1.06
push3    11 100 32 1 0 copies 4,4,4 20 -  -   -    -    1.06
cut       7 100 32 1 0 cut  4,4 20  5.90 -    -    -    1.08
idle     11 100 0  0 0 idle 4,4,4 20 -   -    -    -    8
'

# counters: bytes out of every host, then over every line in each direction.
counters() {
  local device
  for device in "${hosts[@]}"; do echo "$device $(wire "$lab-$device" eth0)"; done
  for device in ${lines[@]+"${lines[@]}"}; do echo "$device $(wire "$lab-core" "$device")"; done
}

# gateway: the host of the last site that takes most bytes from the others.
gateway() {
  local host outside=()
  for host in "${hosts[@]}"; do
    [[ ${site_of[$host]} == "${site_of[h$n]}" ]] || outside+=(or dst "$(address "$host")")
  done
  for host in "${hosts[@]}"; do
    [[ ${site_of[$host]} == "${site_of[h$n]}" ]] || continue
    echo "$(on "$host" ss -tniH "${outside[@]:1}" | grep -o 'bytes_received:[0-9]*' | awk -F : '{ n += $2 } END { print n + 0 }') $host"
  done | sort -n | awk 'END { print $2 }'
}

# measure: one round of the run that is set. Prints slowest, median, seed out, all out per puller, first byte, busiest line.
measure() {
  local start at host i=0 failed=0 bytes=$((mib * 1048576)) limit victim=- status
  case $fault in kill | slow*) victim=h$((n / 2)) ;; esac
  lab_up
  [[ $fault != slow* ]] || { shape "$lab-$victim" eth0 "$((rate / 4))" && shape "$lab-core" "p$victim" "$((rate / 4))"; }
  nodes_up
  counters >"$work/before"
  push_image v1 "$layer_count" "$((bytes / layer_count))"
  limit=$(awk -v b="$bytes" -v r="$([[ $thin == - ]] && echo "$rate" || echo "$thin")" 'BEGIN { print b * 8 / r / 1e6 }')
  rm -f "$work"/pull.*
  [[ $fault == copies ]] || counters >"$work/before"
  start=$(($(date +%s%N) + 1000000000 + 40000000 * n))
  for host in "${hosts[@]:1}"; do
    at=$((start + i++ * gap * 1000000000))
    [[ $fault != slowfirst || $host == "$victim" ]] || at=$((at + 200000000))
    spawn "pull.$host" ip netns exec "$lab-$host" timeout 180 "$root/bin/puller" -at "$at" http://127.0.0.1:5000/v2/lab/image v1
  done
  [[ $fault == - ]] || sleep "$(awk -v s="$start" -v n="$(date +%s%N)" -v l="$limit" 'BEGIN { print (s - n) / 1e9 + l / 2 }')"
  case $fault in
  gateway) victim=$(gateway) && { end "$victim" KILL || true; } ;;
  kill) end "$victim" KILL || true ;;
  cut) cut_lines 60 ;;
  esac
  for host in "${hosts[@]:1}"; do
    status=0
    { wait "${pid[pull.$host]}"; } 2>/dev/null || status=$?
    unset "pid[pull.$host]"
    [[ $host != "$victim" ]] || { rm -f "$work/pull.$host.log" && continue; }
    ((status == 0)) || { failed=1 && say "  $host failed: $(tail -n 1 "$work/pull.$host.log")" >&2; }
  done
  counters >"$work/after"
  ((failed == 0)) || return
  cat "$work"/pull.*.log | sort -k 2n | awk -v limit="$limit" -v bytes="$bytes" '
    FILENAME ~ /before$/ { before[$1] = $2; next }
    FILENAME ~ /after$/ {
      out = ($2 - before[$1]) / bytes
      if ($1 !~ /^h/) { if (out > line) line = out } else { all += out; if ($1 == "h0") seed = out }
      next
    }
    { first[++k] = $1 / 1e9; last[k] = $2 / 1e9 }
    END {
      for (i = 2; i <= k; i++) for (j = i; j > 1 && first[j] < first[j - 1]; j--) { t = first[j]; first[j] = first[j - 1]; first[j - 1] = t }
      printf "%.3f %.3f %.3f %.3f %.3f %.3f\n", last[k] / limit, last[int((k + 1) / 2)] / limit, seed, all / k, first[int((k + 1) / 2)], line
    }' "$work/before" "$work/after" -
}

# cut_lines SECONDS: nothing passes between the sites for so long.
cut_lines() {
  local device
  for device in "${lines[@]}"; do ip -n "$lab-core" link set "$device" down; done
  sleep "$1"
  for device in "${lines[@]}"; do ip -n "$lab-core" link set "$device" up; done
}

# measure_idle: what a mesh that nobody uses sends over the lines, in the columns of measure: kbit/s for each node of the
# site in the last, nothing in the others.
measure_idle() {
  local seconds=${LAB_IDLE:-300}
  lab_up
  nodes_up
  sleep 30 # what is said once at the start
  counters >"$work/before"
  sleep "$seconds"
  counters | awk -v seconds="$seconds" -v nodes="${sites##*,}" '
    NR == FNR { before[$1] = $2; next }
    $1 !~ /^h/ { rate = ($2 - before[$1]) * 8 / 1000 / seconds / nodes; if (rate > most) most = rate }
    END { printf "0 0 0 0 0 %.2f\n", most }' "$work/before" -
}

# medians: of each column.
medians() {
  awk '{ for (i = 1; i <= NF; i++) v[i, NR] = $i }
    END {
      for (i = 1; i <= NF; i++) {
        for (a = 2; a <= NR; a++) for (b = a; b > 1 && v[i, b] < v[i, b - 1]; b--) { t = v[i, b]; v[i, b] = v[i, b - 1]; v[i, b - 1] = t }
        printf "%s%s", v[i, int((NR + 1) / 2)], i < NF ? " " : "\n"
      }
    }'
}

need_namespaces
need curl
if [[ -z ${FLOTILLA:-} ]]; then
  build_all
elif [[ $* =~ ^((roll[a-z]+|dc[a-z]+|datacenters) ?)+$ ]]; then
  go_build "$root" -o bin/ ./deploy/test/puller
elif [[ ! $* =~ ^((upload[a-z]+|slow(leader|link|process)|[a-z]+put) ?)+$ ]]; then # these runs need only curl
  go_build "$root" -o bin/ ./deploy/test/puller ./deploy/test/packer ./cmd/faults/leap
fi
played=0 missed=0
while read -r name n rate mib layer_count gap fault sites thin must; do
  [[ -n $name ]] || continue
  (($# == 0)) || [[ " $* " == *" $name "* ]] || continue
  [[ $sites != - ]] || sites=$((n + 1))
  ((played > 0)) || say "| run | slowest / limit | rounds | median | seed out / B | all out / (N B) | first byte s | busiest line / B | |"
  ((played > 0)) || say "| --- | --- | --- | --- | --- | --- | --- | --- | --- |"
  played=$((played + 1))
  rm -f "$work/rounds"
  verdict=''
  for ((round = 0; round < ${LAB_ROUNDS:-1}; round++)); do
    if [[ $fault == idle ]]; then measure_idle; else measure; fi >>"$work/rounds" || { say "  a round of $name failed" >&2 && verdict=' round'; }
    lab_down
  done
  [[ -s $work/rounds ]] || { say "| $name | failed |" && missed=$((missed + 1)) && continue; }
  read -r slowest median seed all first line < <(medians <"$work/rounds")
  read -ra bounds <<<"$must"
  [[ ${bounds[0]} == - ]] || reaches time "$slowest" '<=' "${bounds[0]}"
  [[ ${bounds[1]} == - ]] || keeps seed "$seed" '<=' "${bounds[1]}"
  [[ ${bounds[2]} == - ]] || keeps bytes "$all" '<=' "${bounds[2]}"
  [[ ${bounds[3]} == - ]] || reaches first-byte "$first" '<=' "${bounds[3]}"
  [[ ${bounds[4]} == - ]] || keeps line "$line" '<=' "${bounds[4]}"
  [[ -z $verdict ]] || missed=$((missed + 1))
  say "| $name | $slowest | $(cut -d ' ' -f 1 "$work/rounds" | sort -n | tr '\n' ' ')| $median | $seed | $all | $first | $line | ${verdict:+MISSED:}${verdict:-ok} |"
done <<<"$runs"
crowds_measure "$@"
rollouts_measure "$@"
links_measure "$@"
deltas_measure "$@"
uploads_measure "$@"
downloads_measure "$@"
lazy_measure "$@"
pairs_measure "$@"
shops_measure "$@"
pushes_measure "$@"
datacenters_measure "$@"
say "$((played - missed)) runs passed, $missed failed"
((missed == 0))
