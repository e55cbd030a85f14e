#!/usr/bin/env bash
# Lets simulated sites follow a centre of three real nodes over TLS, and says whether each target is met.
#
#   edge-scale.sh [[FEW] MANY]    the numbers of sites; by default 1000 10000
#
# With two numbers, one centre with many sites runs beside up to ten with few, and their costs are compared. So both sizes are
# measured at the same time and for equally long, however the machine's speed drifts.
#
# EDGE_LOGBOOKS=1 instead runs two centres with MANY sites, one after the other. The second has a full logbook for each site,
# and its memory and its recalls are compared with those of the first.
#
# EDGE_IDLE (100) is the idle time in seconds: two polls of each site. Times need an idle machine; CPU times suffer less
# from a busy one. 10,000 sites need a limit of 20,000 open files, and the default numbers 8 GiB of memory.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-goals.sh
source "$root/deploy/test/lib/lib-goals.sh"
(($# > 0)) || set -- 1000 10000
(($# <= 2 && $1 < ${2:-$1 + 1})) || die "usage: edge-scale.sh [[FEW] MANY]"
few=$1 many=${*: -1} idle=${EDGE_IDLE:-100} password='a secret of root' missed=0
declare -A cost=() # by "SITES WHAT"

# Centre 0 has many sites, and the others few. The table has rows for one centre of each size, with the samples of all.
reported=(0) small_centres=0
(($# == 1)) || reported=(1 0) small_centres=$((many / few < 10 ? many / few : 10))
commands=() answers=() tokens=() cpu_before_idle=() # by centre

# select_centre NUMBER: the centre that the other functions work on.
select_centre() {
  centre=$1 sites=$(($1 == 0 ? many : few))
  nodes=($((3 * $1 + 1)) $((3 * $1 + 2)) $((3 * $1 + 3)))
}

# for_reported COMMAND..., for_all COMMAND...: run it for each of these centres.
for_reported() {
  local number
  for number in "${reported[@]}"; do
    select_centre "$number"
    "$@"
  done
}
for_all() {
  local number
  for ((number = small_centres; number >= 0; number--)); do
    select_centre "$number"
    "$@"
  done
}

# administer COMMAND...: one of flotilla's commands at the centre.
administer() {
  FLOTILLA_SERVER=https://${public[nodes[0]]} FLOTILLA_SECRET_FILE=$work/data/${nodes[0]}/mesh.secret "$flotilla" "$@"
}

# row WHAT VALUE [TARGET [JUDGE...]]: prints one result, which should not exceed the target. A target of 0 has no tolerance.
row() {
  local verdict=''
  [[ -z ${3:-} ]] || verdict=$("${4:-judge_goal}" "${@:5}" "$2" '<=' "$3") || missed=$((missed + 1))
  say "| $sites | $1 | $2 | ${3:+at most $3} | $verdict |"
}

# cost_row WHAT VALUE [TARGET]: a row whose value is also compared between the numbers of sites.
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
  say "$1" >&"${commands[centre]}"
  read -ra answer <&"${answers[centre]}" || die "the simulation ended; $(tail -n 5 "$work/sites$centre.log")"
  cpu=$(calculate "$(cpu_seconds) - $before")
}

# sample NAME VALUE: adds a value to the samples of that name for this number of sites.
sample() { say "$2" >>"$work/$1.$sites"; }
max_of() { sort -g "$work/$1.$sites" | tail -n 1; }
count_of() { wc -l <"$work/$1.$sites"; }

# mean_of NAME. A median would leave out the garbage collections, which only some of the samples have.
mean_of() { awk '{ sum += $1 } END { printf "%.4g\n", sum / NR }' "$work/$1.$sites"; }

# measure NAME COMMAND: simulates the command, and samples its time and its CPU.
measure() {
  simulate "$2"
  sample "$1-time" "${answer[0]}"
  sample "$1-cpu" "$cpu"
}

# count_incomplete: prints how many sites the centre does not count as serving the newest image.
count_incomplete() {
  { administer where pos/app-0:stable --site 'shop-*' --json || true; } | jq '.sites - .complete'
}

start_centre() {
  local to from fifo=$work/fifo$centre
  mesh_start
  administer user add root --admin --password-stdin <<<"$password" >/dev/null
  # The first login changes the metadata. Just after a change, a list of sites waits up to 1 s for the next evaluation of the pins.
  browse /login -d username=root --data-urlencode "password=$password"
  mkfifo "$fifo.commands" "$fifo.answers"
  "$work/edgescale" "$FLOTILLA_CA" "$password" "$sites" "${public[@]:nodes[0]:3}" <"$fifo.commands" >"$fifo.answers" 2>"$work/sites$centre.log" &
  pid[sites$centre]=$!
  exec {to}>"$fifo.commands" {from}<"$fifo.answers"
  commands[centre]=$to answers[centre]=$from
  simulate fill
  administer pin add --site 'shop-*' --repo 'pos/**' --tag stable >/dev/null 2>"$work/pin.log" || die "$(<"$work/pin.log")"
  tokens[centre]=$(administer edge token add shops --names 'shop-*' --uses "$sites" --allow 'pos/**' --json | jq -r .token)
}

# enrol_all enrols the sites of the large centre, and meanwhile those of one small centre after the other.
enrol_all() {
  local number
  select_centre 0
  measure enrolment "enrol ${tokens[0]}" &
  pid[enrolment]=$!
  for ((number = small_centres; number > 0; number--)); do
    select_centre "$number"
    measure enrolment "enrol ${tokens[number]}"
  done
  wait "${pid[enrolment]}"
  unset "pid[enrolment]"
}

report_enrolment() {
  row "enrolment, first list and report of all sites, slowest of $(count_of enrolment-time), s" "$(max_of enrolment-time)" 300
  cost_row "CPU of the enrolment, s" "$(mean_of enrolment-cpu)"
  row "the first change reaches 99 %, s" "$(max_of first-change-time)" 10 judge_named_goal "edge-scale/$sites/change"
  row "sites that the centre counts as incomplete" "$(count_incomplete)" 0
}

begin_idle() { cpu_before_idle[centre]=$(cpu_seconds); }
end_idle() {
  sample idle-cpu "$(calculate "100 * ($(cpu_seconds) - ${cpu_before_idle[centre]}) / $idle")"
  sample idle-memory "$(memory_mib)"
}
report_idle() {
  cost_row "idle CPU, % of a core" "$(mean_of idle-cpu)" 50
  cost_row "idle memory, MiB" "$(mean_of idle-memory)" 1228
}

# browse PATH [CURL FLAGS...]: loads a page of the centre into $work/page.html, with the cookies of earlier pages.
browse() {
  ask -sSf -H 'Accept: text/html' -b "$work/cookies$centre" -c "$work/cookies$centre" -o "$work/page.html" "${@:2}" "https://${public[nodes[0]]}$1"
}

# report_page WHAT PATH SELECTED: times a list of sites, which must count that many and show the first 100.
report_page() {
  local seconds shown
  seconds=$(browse "$2" -w '%{time_total}')
  shown=$(grep -c '<a href="/sites/shop-' "$work/page.html") || true
  grep -qF "<strong>$3</strong> total" "$work/page.html" || die "$2 is not a list of $3 sites"
  ((shown == ($3 < 100 ? $3 : 100))) || die "$2 shows $shown of $3 sites"
  row "$1, s" "$(calculate "$seconds")" 1
  row "$1, KiB" "$(calculate "$(wc -c <"$work/page.html") / 1024")" 64
}

# report_rollout WHAT PATH: times a page whose bar must count all sites.
report_rollout() {
  local seconds
  seconds=$(browse "$2" -w '%{time_total}')
  grep -qF ">$sites serving<" "$work/page.html" || die "$2 has no bar of $sites sites"
  row "$1, s" "$(calculate "$seconds")" 1
}

report_lists() {
  local before=$EPOCHREALTIME
  administer edge list >/dev/null
  row "flotilla edge list, s" "$(calculate "$EPOCHREALTIME - $before")" 1
  report_page "the page of sites" /sites "$sites"
  report_page "the page of sites, filtered by name" "/sites?site=shop-*0" $(((sites + 9) / 10)) # the numbers start at 0
  report_rollout "the first page" /
  report_rollout "the page of releases" /releases
}

report_changes() {
  cost_row "CPU of a change and its reports, s" "$(mean_of change-cpu)"
  row "the slowest of $(count_of change-time) more changes reaches 99 %, s" "$(max_of change-time)" 10 \
    judge_named_goal "edge-scale/$sites/change"
  row "peak memory, MiB" "$(sum_of_nodes status "/^VmHWM/ ? int(\$2 / 1024) : 0")"
}

count_running() {
  { administer where pos/app-0:stable --site 'shop-*' --json || true; } | jq .running
}
read_log_index() { administer status --json | jq .commit; }

# measure_churn lets the pods of all sites crash and recover. A node replaces a site's summary only once that is five minutes
# old, so the phase first waits until all earlier changes are stored, and the summaries are old enough to be replaced again.
measure_churn() {
  local before after
  after=$(read_log_index)
  until [[ ${before:-} == "$after" ]]; do
    before=$after
    sleep 335
    after=$(read_log_index)
  done
  simulate crash
  row "sites that count as running while their pods crash" "$(count_running)" 0
  sleep 35 # a node stores summaries every 30 s
  simulate recover
  row "sites that do not count as running after that" "$((sites - $(count_running)))" 0
  sleep 35
  row "log entries for both changes" "$(($(read_log_index) - before))" 0
}

# recall NUMBER blocks the newest image, and rolls its tag back. The time in $answer includes the command.
recall() {
  local image
  image=pos/app-0@$(administer inspect pos/app-0:stable --json | jq -r .digest)
  administer block add "$image" --reason 'corrupts receipts' --rollback >/dev/null &
  pid[block]=$!
  simulate "blocked $1"
  wait "${pid[block]}"
  unset "pid[block]"
}

measure_block() {
  recall 1
  row "a block reaches 99 %, s" "${answer[0]}" 10 judge_named_goal "edge-scale/$sites/recall"
  row "sites that have not confirmed it" "$({ administer block list --json || true; } | jq '.unconfirmed | length')" 0
}

# measure_restart restarts the leader. Clients pull at the other nodes throughout, and at that one once it is ready.
measure_restart() {
  local leader i before
  leader=$(administer status --json | jq -r '.leader as $l | .members[] | select(.id == $l) | .name | ltrimstr("node")') || [[ -n $leader ]]
  for i in "${nodes[@]}"; do ((i == leader)) || simulate "pull ${public[i]}"; done
  before=$EPOCHREALTIME
  end "node$leader" || die "node $leader ended with status $?; $(tail -n 5 "$work/node$leader.log")"
  node_start "$leader"
  node_ready "$leader"
  simulate "pull ${public[leader]}"
  simulate settle
  row "restart of the leader until all sites are back, s" "$(calculate "$EPOCHREALTIME - $before")"
  row "failed pulls meanwhile, of ${answer[1]}" "${answer[2]}" 0
  head -n 5 "$work/sites$centre.log" >&2
  simulate change
  row "then a change reaches 99 %, s" "${answer[0]}" 10 judge_named_goal "edge-scale/$sites/change"
  row "sites that the centre then counts as incomplete" "$(count_incomplete)" 0
}

stop_centre() {
  local i
  end "sites$centre" || true
  for i in "${nodes[@]}"; do end "node$i" || die "node $i ended with status $?; $(tail -n 5 "$work/node$i.log")"; done
}

count_missing_logbooks() { administer edge usage --json | jq '[.sites[] | select(.knownUntil == null)] | length'; }

fill_logbooks() {
  local turn
  (cd "$root" && FULL_LOGBOOK=$work/logbook go test -count=1 -run '^TestFullBook' ./node/internal/logbook >/dev/null)
  simulate "logbooks $work/logbook"
  for ((turn = 0; turn < 20 && $(count_missing_logbooks) > 0; turn++)); do sleep 10; done
  row "sites without a logbook of $(wc -c <"$work/logbook") bytes" "$(count_missing_logbooks)" 0
}

# measure_for_logbooks with|without: samples the memory and five recalls of a new centre.
measure_for_logbooks() {
  local turn
  start_centre
  simulate "enrol ${tokens[centre]}"
  [[ $1 == without ]] || fill_logbooks
  simulate change
  sleep "$idle"
  sample "$1-memory" "$(memory_mib)"
  for ((turn = 1; turn <= 5; turn++)); do
    simulate change
    sleep 2 # the pins are evaluated at most once a second
    recall "$turn" 2>"$work/recall.log" # each rollback warns of the earlier ones
    sample "$1-recall" "${answer[0]}"
  done
  stop_centre
}

compare_logbooks() {
  few=$many
  select_centre 0
  measure_for_logbooks without
  select_centre 1
  measure_for_logbooks with
  row "idle memory without logbooks, MiB" "$(mean_of without-memory)"
  row "idle memory with full logbooks, MiB" "$(mean_of with-memory)" "$(calculate "1.25 * $(mean_of without-memory)")" judge_limit
  row "a block reaches 99 % without logbooks, mean of 5, s" "$(mean_of without-recall)"
  row "the same with full logbooks, against the slowest without, s" "$(mean_of with-recall)" "$(max_of without-recall)"
}

report_verdict() {
  ((missed == 0)) || die "targets missed: $missed"
  say "no row has failed"
}

[[ -n ${FLOTILLA:-} ]] || build_all
go_build "$root" -o "$work/" ./deploy/test/edgescale
authority centre
certificate centre node serverAuth IP:127.0.0.1
scheme=https asking=(--cacert "$work/centre.crt") every=(--tls-cert "$work/node.crt" --tls-key "$work/node.key")
export FLOTILLA_CA=$work/centre.crt

say "| sites | measure (CPU and memory of all three nodes) | value | target | |"
say "| ---: | --- | ---: | --- | --- |"
if [[ -n ${EDGE_LOGBOOKS:-} ]]; then
  compare_logbooks
  report_verdict
  exit
fi
for_all start_centre
enrol_all
for_all measure first-change change
for_reported report_enrolment
for_all begin_idle
sleep "$idle"
for_all end_idle
for_reported report_idle
select_centre 0
measure_churn
# The changes follow the idle time, in which a centre stores the first report of each site.
for ((turn = 0; turn < 10; turn++)); do for_all measure change change; done
for_reported report_lists
for_reported report_changes
for_reported measure_restart
for_reported measure_block
for_all stop_centre
# Linear work grows a little faster than the number of sites, because a request takes longer among many connections.
for what in "CPU of the enrolment, s" "CPU of a change and its reports, s" "idle CPU, % of a core" "idle memory, MiB"; do
  (($# == 1)) || row "${what%,*}, as a multiple of that with $few sites" "$(calculate "${cost[$many $what]} / ${cost[$few $what]}")" \
    "$(calculate "1.5 * $many / $few")" judge_limit
done
report_verdict
