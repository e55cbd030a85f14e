#!/usr/bin/env bash
# Lets simulated sites follow a centre of three real nodes over TLS, and says whether each target is met.
#
#   edge-scale.sh [SITES...]    the numbers of sites, smallest first; by default 1000 10000
#
# EDGE_IDLE (100) is the idle time in seconds: two polls of each site. Times need an idle machine; CPU times suffer less
# from a busy one. 10,000 sites need a limit of 20,000 open files.
set -euo pipefail
# shellcheck source=deploy/test/lib.sh
source "$(dirname "$0")/lib.sh"
(($# > 0)) || set -- 1000 10000
idle=${EDGE_IDLE:-100} password='a secret of root' missed=0
declare -A cost=() # by "SITES WHAT"

# row WHAT VALUE [LIMIT]: prints one result, which must not exceed the limit.
row() {
  local verdict=${3:+met}
  [[ -z ${3:-} ]] || awk -v v="$2" -v limit="$3" 'BEGIN { exit !(v != "" && v <= limit) }' || verdict=MISSED missed=$((missed + 1))
  say "| $sites | $1 | $2 | ${3:+at most $3} | $verdict |"
}

# cost_row WHAT VALUE [LIMIT]: a row whose value is also compared between the numbers of sites.
cost_row() {
  cost[$sites $1]=$2
  row "$@"
}

calculate() { awk "BEGIN { printf \"%.2f\\n\", $1 }"; }

# sum_of_nodes FILE EXPRESSION: adds up an awk expression over a file in /proc of each node.
sum_of_nodes() {
  local i
  for i in "${nodes[@]}"; do cat "/proc/${pid[node$i]}/$1"; done | awk "{ sum += $2 } END { print sum }"
}
cpu_seconds() { sum_of_nodes stat "(\$14 + \$15) / $(getconf CLK_TCK)"; }
memory_mib() { sum_of_nodes statm "int(\$2 * $(getconf PAGESIZE) / 1048576)"; }

# simulate COMMAND: sends a command to edgescale. Sets $answer to the words of its answer, and $cpu to the seconds that
# the nodes used meanwhile.
simulate() {
  local before
  before=$(cpu_seconds)
  say "$1" >&"$commands"
  read -ra answer <&"$answers" || die "the simulation ended; $(tail -n 5 "$work/sites.log")"
  cpu=$(calculate "$(cpu_seconds) - $before")
}

# count_incomplete: prints how many sites the centre does not count as serving the newest image.
count_incomplete() {
  { manage where pos/app-0:stable --site 'shop-*' --json || true; } | jq '.sites - .complete'
}

start_centre() {
  mesh_start
  manage user add root --admin --password-stdin <<<"$password" >/dev/null
  mkfifo "$work/commands" "$work/answers"
  "$work/edgescale" "$FLOTILLA_CA" "$password" "$sites" "${public[@]}" <"$work/commands" >"$work/answers" 2>"$work/sites.log" &
  pid[sites]=$!
  exec {commands}>"$work/commands" {answers}<"$work/answers"
  simulate fill
  manage pin add --site 'shop-*' --repo 'pos/**' --tag stable >/dev/null 2>"$work/pin.log" || die "$(<"$work/pin.log")"
}

# measure_changes takes the mean of several changes, because a garbage collection costs as much as one. It must follow the
# idle time, in which the centre stores the first report of each site.
measure_changes() {
  local changes=8 i before slowest=0
  before=$(cpu_seconds)
  for ((i = 0; i < changes; i++)); do
    simulate change
    slowest=$(calculate "(${answer[0]} > $slowest ? ${answer[0]} : $slowest)")
  done
  cost_row "CPU of a change and its reports, s" "$(calculate "($(cpu_seconds) - $before) / $changes")"
  row "the slowest of $changes more changes reaches 99 %, s" "$slowest" 10
}

measure_following() {
  local token before
  token=$(manage edge token add shops --names 'shop-*' --uses "$sites" --allow 'pos/**' --json | jq -r .token)
  simulate "enrol $token"
  row "enrolment, first list and report of all sites, s" "${answer[0]}" 300
  cost_row "CPU of the enrolment, s" "$cpu"
  simulate change
  row "the first change reaches 99 %, s" "${answer[0]}" 10
  row "the first change reaches all, s" "${answer[1]}"
  row "sites that the centre counts as incomplete" "$(count_incomplete)" 0
  before=$(cpu_seconds)
  sleep "$idle"
  cost_row "idle CPU, % of a core" "$(calculate "100 * ($(cpu_seconds) - $before) / $idle")" 50
  cost_row "idle memory, MiB" "$(memory_mib)" 1228
  measure_changes
  before=$EPOCHREALTIME
  manage edge list >/dev/null
  row "flotilla edge list, s" "$(calculate "$EPOCHREALTIME - $before")"
}

# measure_restart restarts the leader. Clients pull at the other nodes throughout, and at that one once it is ready.
measure_restart() {
  local leader i before
  leader=$(manage status --json | jq -r '.leader as $l | .members[] | select(.id == $l) | .name | ltrimstr("node")') || [[ -n $leader ]]
  for i in "${nodes[@]}"; do ((i == leader)) || simulate "pull ${public[i]}"; done
  before=$EPOCHREALTIME
  end "node$leader" || die "node $leader ended with status $?; $(tail -n 5 "$work/node$leader.log")"
  node_start "$leader"
  node_ready "$leader"
  simulate "pull ${public[leader]}"
  simulate settle
  row "restart of the leader until all sites are back, s" "$(calculate "$EPOCHREALTIME - $before")"
  row "failed pulls meanwhile, of ${answer[1]}" "${answer[2]}" 0
  head -n 5 "$work/sites.log" >&2
  simulate change
  row "then a change reaches 99 %, s" "${answer[0]}" 10
  row "sites that the centre then counts as incomplete" "$(count_incomplete)" 0
}

stop_centre() {
  end sites || true
  exec {commands}>&- {answers}<&-
  rm "$work/commands" "$work/answers"
  mesh_stop
}

[[ -n ${FLOTILLA:-} ]] || build_all
CGO_ENABLED=0 go build -C "$root" -trimpath -o "$work/" ./deploy/test/edgescale
authority centre
certificate centre node serverAuth IP:127.0.0.1
scheme=https asking=(--cacert "$work/centre.crt") every=(--tls-cert "$work/node.crt" --tls-key "$work/node.key")
export FLOTILLA_CA=$work/centre.crt

say "| sites | measure (CPU and memory of all three nodes) | value | target | |"
say "| ---: | --- | ---: | --- | --- |"
for sites; do
  start_centre
  measure_following
  measure_restart
  stop_centre
  ((sites > $1)) || continue
  for what in "CPU of the enrolment, s" "CPU of a change and its reports, s" "idle CPU, % of a core" "idle memory, MiB"; do
    row "${what%,*}, as a multiple of that with $1 sites" "$(calculate "${cost[$sites $what]} / ${cost[$1 $what]}")" "$(calculate "$sites / $1")"
  done
done
((missed == 0)) || die "targets missed: $missed"
say "all targets are met"
