#!/usr/bin/env bash
# Measures the deltas of large layers. A site with a pin, two cores and default settings holds the old version. The centre prepares
# the new one with "edge forecast", and then releases it over a link of 100 Mbit/s. Times need an idle machine.
#
#   large-deltas.sh [CASE...]
#
#   compare   each pair with each build, and the shares of this build against the goals
#   zstd      each pair with "zstd --patch-from"
#   floor     what any site must do in turn, on one core: decompress the old layer, and compress the new one as its builder did
#   limits    this build with the chart's memory limit at the centre, and one core and 256 MiB at the site
#   model     this build with a blob of 2.3 GB, whose delta exceeds 1 GiB; it needs 20 GB of disk, and runs only if named
#
#   PAIRS        some of jdk, pytorch and node (the default), maven, and the real releases of pairs.sh; "small" is all of the latter
#   BUILDS       "released" (0.7.0), "current", or both (the default)
#   LIMITS_PAIR  the pair of the case "limits"; pytorch by default
#   RELEASED     a binary of 0.7.0 to use instead of building one
#   RESULTS      the folder for the figures, which has a file for each pair and build
#   REUSE=1      takes the figures of 0.7.0 and zstd from that folder, where it has them
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-cgroups.sh
source "$root/deploy/test/lib/lib-cgroups.sh"
# shellcheck source=deploy/test/lib/lib-layers.sh
source "$root/deploy/test/lib/lib-layers.sh"
# shellcheck source=deploy/test/upgrade/upgrade-sites.sh
source "$root/deploy/test/upgrade/upgrade-sites.sh"
# shellcheck source=deploy/test/lab/pairs.sh
source "$root/deploy/test/lab/pairs.sh"
# shellcheck source=deploy/test/lab/large-pairs.sh
source "$root/deploy/test/lab/large-pairs.sh"

export LC_ALL=C # for the decimal point
baseline=a3c29e2
# The goals are shares of the baseline's figures.
declare -A goals=(
  [jdk/centre_cpu]=0.25 [jdk/site_cpu]=0.5 [jdk/release_seconds]=0.3
  [pytorch/centre_cpu]=0.5 [pytorch/site_cpu]=0.8 [pytorch/release_seconds]=0.5
)
max_bytes_share=1.05
# A site may measure its link with a varying part of the layer, so the bytes on the link get this allowance. The delta gets none.
probe_bytes=$((1 << 20))
declare -A memory_limit=([node1]=$((1 << 30)) [site]=$((256 << 20))) # node1 is the centre, with the limit of deploy/helm/values.yaml
step_timeout=3600 # seconds
link_mbit=100     # this link has no delay, so above 200 Mbit/s the site would count it as a LAN, and take whole layers
idle_pulls=20
figure_labels='delta_bytes bytes of the delta, by the forecast
bytes bytes on the link
centre_cpu CPU s at the centre
site_cpu CPU s at the site
prepare_seconds s of the preparation
release_seconds s from the release until complete
centre_memory peak anonymous MiB at the centre
site_memory peak anonymous MiB at the site
computations computations
idle_pull median ms of a pull of 4 MiB, idle
busy_pull median ms of that pull, computing
slowest_pull slowest ms of that pull, computing'

(($# > 0)) || set -- compare zstd floor limits
cases=" $* "
[[ ${PAIRS:-} != small ]] || PAIRS=$(list_small_pairs)
read -ra selected_pairs <<<"${PAIRS:-jdk pytorch node}"
read -ra builds <<<"${BUILDS:-released current}"
limits_pair=${LIMITS_PAIR:-pytorch}
results=${RESULTS:-$large_cache/results}
nodes=(1)
every=(--log-level debug) # 0.7.0 has no metric that counts the computations of a forecast
groups=''                 # prefix of the control groups; empty without limits
site_cores=2
misses=()

has_case() { [[ $cases == *" $1 "* ]]; }
has_build() { [[ " ${builds[*]} " == *" $1 "* ]]; }

# is_reused PAIR BUILD
is_reused() { [[ ${REUSE:-} == 1 && $2 != current && -s $results/$1.$2 ]]; }

# prepare_inputs does all that needs the network.
prepare_inputs() {
  local name
  for name in curl jq zstd; do need "$name"; done
  if has_case limits; then make_pair "$limits_pair"; fi
  if has_case model; then make_model_pair; fi
  if has_case floor; then go_build "$root" -o bin/ ./deploy/test/packer; fi
  if has_case compare || has_case zstd || has_case floor; then
    for name in "${selected_pairs[@]}"; do make_pair "$name"; done
  fi
  if has_case limits || has_case model || { has_case compare && has_build current; }; then
    [[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla
  fi
  for name in "${selected_pairs[@]}"; do
    if [[ -z ${RELEASED:-} ]] && has_case compare && has_build released && ! is_reused "$name" released; then
      export RELEASED=$work/released
      build_commit "$baseline" "$RELEASED"
    fi
  done
}

# calculate EXPRESSION [DECIMALS]
calculate() { awk "BEGIN { printf \"%.${2:-1}f\", $1 }"; }

# list_cores COUNT: the first cores that this process may use, for taskset.
list_cores() {
  sed -n 's/^Cpus_allowed_list:\s*//p' /proc/self/status | tr , '\n' |
    awk -F - -v count="$1" '{ for (core = $1; core <= $NF && n < count; core++) printf "%s%d", n++ ? "," : "", core }'
}

# A node reads its limits when it starts, so run_centre and run_site set them first.
join_group() { [[ -z $groups ]] || say "$BASHPID" >"$groups$1/cgroup.procs"; }
run_centre() { join_group node1 && exec "$program" "$@"; }
run_site() { join_group site && exec taskset -c "$(list_cores "$site_cores")" "$program" "$@"; }

# manage_quietly COMMAND...: like manage, but shows the command's hints and warnings only if it fails.
manage_quietly() { manage "$@" 2>"$work/hints" || die "$(<"$work/hints")"; }

# shape_link limits what the centre sends to 127.0.0.1. The timed pulls come from another address, and stay unlimited.
shape_link() {
  tc qdisc del dev lo root 2>/dev/null || true
  tc qdisc add dev lo root handle 1: htb
  tc class add dev lo parent 1: classid 1:1 htb rate "${link_mbit}mbit" burst 128kb cburst 128kb quantum 65536
  tc filter add dev lo parent 1: protocol ip u32 match ip dst 127.0.0.1/32 match ip sport "${public[1]##*:}" 0xffff flowid 1:1
}

start_fleet() {
  local program=$flotilla
  rm -f "$work"/*.log
  asking=()
  flotilla=run_centre mesh_start
  shape_link
  say 'a secret of root' | manage_quietly user add root --admin --password-stdin >/dev/null
  asking=(-u 'root:a secret of root')
  manage_quietly edge token add all --names '*' --uses 1 --allow app >"$work/sites.token"
  manage_quietly pin add --site '*' --repo app --tag stable >/dev/null
  site_start site run_site
  public[2]=127.0.0.1:${site_port[site]}
}

stop_fleet() {
  local name
  for name in site node1; do
    end "$name" KILL || true
    [[ -z $groups || ! -d $groups$name ]] || rmdir "$groups$name"
  done
}

# finish is cleanup for a script that also has control groups.
finish() {
  local status=$?
  set +e
  stop_fleet
  (exit "$status")
  cleanup
}
trap finish EXIT

# read_cpu PROCESS: its CPU seconds so far.
read_cpu() { awk -v hertz="$(getconf CLK_TCK)" '{ print ($14 + $15) / hertz }' "/proc/${pid[$1]}/stat"; }

sum_site_metric() {
  local asking=()
  sum_metric 2 "$1"
}

count_crossed() { sum_site_metric flotilla_zone_bytes_total; }
count_received_deltas() { sum_site_metric 'flotilla_deltas_total.*result="(made|reused)"'; }

# count_computations: how many deltas the centre has finished or given up.
count_computations() { grep -cE 'made a delta|no delta' "$work/node1.log" || true; }

# sample_memory runs until it is ended. The kernel's own peak includes mapped files, which it can drop.
sample_memory() {
  while grep -H RssAnon "/proc/${pid[node1]}/status" "/proc/${pid[site]}/status"; do sleep 0.25; done
}

# read_peak_memory PROCESS: its largest sample in MiB.
read_peak_memory() { awk -v at="/proc/${pid[$1]}/" 'index($1, at) == 1 && $2 > peak { peak = $2 } END { print int(peak / 1024) }' "$work/memory.log"; }

# time_pull DIGEST: the seconds in which the centre serves that blob.
time_pull() { ask -sSf --interface 127.0.0.2 --max-time 60 -o /dev/null -w '%{time_total}\n' "http://${public[1]}/v2/other/blobs/$1"; }

run_forecast() {
  exec timeout "$step_timeout" "$flotilla" edge forecast app:v2 --json --server "http://${public[1]}" \
    --secret-file "$work/data/1/mesh.secret" >"$work/forecast.json"
}

# prepare_release runs the forecast, and times ordinary pulls before and during it. It sets their entries of $figures, and centre_offset
# to the centre's CPU seconds that were not for the delta: those before the forecast, and the idle cost of each pull during it.
prepare_release() {
  local blob idle=() busy=() before began i
  head -c 4M /dev/urandom >"$work/ordinary"
  blob=$(upload 1 other application/octet-stream "$work/ordinary" | jq -r .digest)
  time_pull "$blob" >/dev/null
  before=$(read_cpu node1)
  for ((i = 0; i < idle_pulls; i++)); do idle+=("$(time_pull "$blob")"); done
  centre_offset=$(read_cpu node1)
  began=$EPOCHREALTIME
  spawn forecast run_forecast
  until timeout 2 tail --pid="${pid[forecast]}" -s 0.05 -f /dev/null; do busy+=("$(time_pull "$blob")"); done
  figures[prepare_seconds]=$(calculate "$EPOCHREALTIME - $began")
  end forecast || die "the forecast ended with status $?; $(tail -n 5 "$work/forecast.log" "$work/node1.log")"
  centre_offset=$(calculate "$centre_offset + ${#busy[@]} * ($centre_offset - $before) / $idle_pulls" 2)
  figures[delta_bytes]=$(jq -e .bytes "$work/forecast.json")
  figures[idle_pull]=$(calculate "1000 * $(median_of "${idle[@]}")")
  ((${#busy[@]} > 0)) || return 0
  figures[busy_pull]=$(calculate "1000 * $(median_of "${busy[@]}")")
  figures[slowest_pull]=$(calculate "1000 * $(printf '%s\n' "${busy[@]}" | sort -g | tail -n 1)")
}

# await_switch DIGEST: waits until the site has moved its tag, which it does once it has the whole image. "where --wait" polls too
# rarely to time that.
await_switch() {
  local deadline=$((SECONDS + step_timeout)) name
  until [[ $(curl -sI --max-time 60 -H "Accept: $accept" "http://${public[2]}/v2/app/manifests/stable") == *"$1"* ]]; do
    for name in node1 site; do kill -0 "${pid[$name]}" 2>/dev/null || die "$name has ended; $(tail -n 5 "$work/$name.log")"; done
    ((SECONDS < deadline)) || die "the site is not complete after $step_timeout s; $(tail -n 5 "$work/site.log")"
    sleep 0.5
  done
}

# measure_release PAIR BUILD PROGRAM: writes the figures to $results/PAIR.BUILD, once the site has served the right layer.
measure_release() {
  local flotilla=$3 manifest layer centre_offset site_offset crossed computed began name
  local -A figures=()
  say "measuring $1, $2" >&2
  rm -rf "$work/app" "$work/data" "$work/sites"
  mkdir "$work/app"
  cp "$large_cache/$1/old.tar.gz" "$work/app/layer.1"
  cp "$large_cache/$1/new.tar.gz" "$work/app/layer.2"
  start_fleet
  push_version 1 app 1
  manage_quietly tag app:v1 stable >/dev/null
  manage_quietly where app:stable --site site --wait "${step_timeout}s" >/dev/null
  push_version 1 app 2
  manifest=$(digest 1 app v2)
  layer=$(jq -r '.layers[0].digest' "$work/manifest")
  crossed=$(count_crossed)
  computed=$(count_computations)

  spawn memory sample_memory
  prepare_release
  site_offset=$(read_cpu site)
  began=$EPOCHREALTIME
  manage_quietly tag app:v2 stable >/dev/null
  await_switch "$manifest"
  figures[release_seconds]=$(calculate "$EPOCHREALTIME - $began")
  figures[centre_cpu]=$(calculate "$(read_cpu node1) - $centre_offset")
  figures[site_cpu]=$(calculate "$(read_cpu site) - $site_offset")
  end memory || true
  figures[centre_memory]=$(read_peak_memory node1)
  figures[site_memory]=$(read_peak_memory site)
  figures[bytes]=$(($(count_crossed) - crossed))
  figures[computations]=$(($(count_computations) - computed))
  (($(count_received_deltas) > 0)) || die "$1, $2: the layer did not cross as a delta; $(curl -s "http://${public[2]}/metrics" | grep ^flotilla_deltas_total)"

  end node1 KILL || true # else the site could fetch what it lacks
  [[ $(curl -sSf --max-time 300 "http://${public[2]}/v2/app/blobs/$layer" | hash /dev/stdin) == "$layer" ]] || die "$1, $2: the site does not serve $layer"
  stop_fleet
  for name in "${!figures[@]}"; do say "$name ${figures[$name]}"; done | sort >"$results/$1.$2"
}

# read_figure PAIR BUILD FIGURE: its value, or "-".
read_figure() { awk -v name="$3" '$1 == name { value = $2 } END { print value == "" ? "-" : value }' "$results/$1.$2"; }

read_layer_size() { stat -c %s "$large_cache/$1/new.tar.gz"; }

# expect_one_computation PAIR BUILD: the site must get the delta that the forecast has made.
expect_one_computation() { [[ $(read_figure "$1" "$2" computations) == 1 ]] || misses+=("$1, $2: not exactly one computation"); }

# print_figures PAIR BUILD
print_figures() {
  local figure label
  say $'\n'"| $1, $(read_layer_size "$1") bytes | $2 |"
  say "| --- | ---: |"
  while read -r figure label; do say "| $label | $(read_figure "$1" "$2" "$figure") |"; done <<<"$figure_labels"
}

# judge_shares PAIR: prints the figures of both builds, and notes the missed goals.
judge_shares() {
  local figure label old new share goal verdict
  say $'\n'"| $1, $(read_layer_size "$1") bytes | $baseline | this build | share | goal | |"
  say "| --- | ---: | ---: | ---: | ---: | --- |"
  while read -r figure label; do
    old=$(read_figure "$1" released "$figure")
    new=$(read_figure "$1" current "$figure")
    goal=${goals[$1/$figure]:-}
    share=- verdict=''
    if [[ $old == *[1-9]* && $new != - ]]; then share=$(calculate "$new / $old" 3); fi
    if [[ $figure == *bytes ]]; then
      goal=$max_bytes_share
      if [[ $figure == bytes ]]; then goal=$(calculate "$goal + $probe_bytes / $old" 2); fi
      verdict=$(judge_limit "$share" '<=' "$goal") || misses+=("$1: $label")
    elif [[ -n $goal ]]; then
      verdict=$(judge_goal "$share" '<=' "$goal") || misses+=("$1: $label")
    fi
    say "| $label | $old | $new | $share | $goal | $verdict |"
  done <<<"$figure_labels"
}

check_compare() {
  local name build
  local -A programs=([released]=${RELEASED:-} [current]=$flotilla)
  for name in "${selected_pairs[@]}"; do
    for build in "${builds[@]}"; do
      if is_reused "$name" "$build"; then
        say "reusing the figures of $name, $build, from $(date -r "$results/$name.$build")"
      else
        measure_release "$name" "$build" "${programs[$build]}"
      fi
    done
    if has_build released && has_build current; then judge_shares "$name"; else print_figures "$name" "${builds[0]}"; fi
    if has_build current; then expect_one_computation "$name" current; fi
  done
}

# measure_zstd PAIR: its times are for the archives, without gunzip and gzip.
measure_zstd() {
  local version seconds user system TIMEFORMAT='%1R %U %S'
  for version in old new; do zstd -dc <"$large_cache/$1/$version.tar.gz" >"$work/$version.tar"; done
  { time zstd -qf -3 --long=31 --patch-from="$work/old.tar" "$work/new.tar" -o "$work/patch"; } 2>"$work/time" || die "$(<"$work/time")"
  read -r seconds user system < <(tail -n 1 "$work/time")
  printf 'bytes %s\nseconds %s\ncpu %s\n' "$(stat -c %s "$work/patch")" "$seconds" "$(calculate "$user + $system")" >"$results/$1.zstd"
  rm "$work"/{old.tar,new.tar,patch}
}

check_zstd() {
  local name
  say $'\n'"| zstd -3 --long=31 --patch-from | bytes | s | CPU s |"
  say "| --- | ---: | ---: | ---: |"
  for name in "${selected_pairs[@]}"; do
    is_reused "$name" zstd || measure_zstd "$name"
    say "| $name | $(read_figure "$name" zstd bytes) | $(read_figure "$name" zstd seconds) | $(read_figure "$name" zstd cpu) |"
  done
}

check_floor() {
  local name gunzip_seconds gzip_seconds TIMEFORMAT=%1R
  say $'\n'"| floor | s to decompress the old layer | s to compress the new one |"
  say "| --- | ---: | ---: |"
  for name in "${selected_pairs[@]}"; do
    zstd -dc <"$large_cache/$name/new.tar.gz" >"$work/new.tar"
    gunzip_seconds=$({ time zstd -dc <"$large_cache/$name/old.tar.gz" >"$work/old.tar"; } 2>&1)
    gzip_seconds=$({ time "$root/bin/packer" docker <"$work/new.tar" >/dev/null; } 2>&1)
    say "| $name | $gunzip_seconds | $gzip_seconds |"
    rm "$work"/{old,new}.tar
  done
}

check_limits() {
  local site_cores=1 parent name
  if ! parent=$(find_parent_group) || [[ ! -w $parent ]]; then
    misses+=("limits: cannot make a control group; run this case as root")
    return
  fi
  groups=$parent/flotilla-large-deltas-$$-
  for name in node1 site; do make_group "$groups$name" "${memory_limit[$name]}"; done
  measure_release "$limits_pair" limits "$flotilla"
  groups=''
  print_figures "$limits_pair" limits
  expect_one_computation "$limits_pair" limits
}

check_model() {
  local crossed
  measure_release model current "$flotilla"
  print_figures model current
  expect_one_computation model current

  crossed=$(read_figure model current bytes)
  ((crossed > 1 << 30)) || misses+=("model: no more than 1 GiB crossed")
  ((crossed * 100 < $(read_layer_size model) * 55)) || misses+=("model: more than 55 % of the blob crossed")
}

for name; do [[ $name =~ ^(compare|zstd|floor|limits|model)$ ]] || die "unknown case $name"; done
for name in "${builds[@]}"; do [[ $name =~ ^(released|current)$ ]] || die "unknown build $name"; done
enter_own_network prepare_inputs "$@"
mkdir -p "$results"
for name; do "check_$name"; done
say $'\n'"the figures are in $results"
((${#misses[@]} == 0)) || die "large-deltas missed:$(printf '\n  %s' "${misses[@]}")"
say "large-deltas: $* passed"
