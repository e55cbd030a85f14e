# shellcheck shell=bash disable=SC2034,SC2154 # shares its variables with transfer-bench.sh and transfer-jobs.sh
# The parts of transfer-bench.sh that time a job beside its peers.

target=127.0.0.1:5100                 # the distribution into which the peers copy
declare -A best_took=() best_peer=() # by job: the shortest time of a peer, and its "NAME JOBS"

# print_peer_row JOB PEER JOBS
print_peer_row() {
  print_row "$1" "$2, $3 jobs"
  [[ -z $problem ]] || return 0
  judge_limit "$took" '<' "${best_took[$1]:-1e9}" >/dev/null || return 0
  best_took[$1]=$took
  best_peer[$1]="$2 $3"
}

# add_speedup JOB GOAL
add_speedup() {
  local name=${best_peer[$1]:-}
  [[ -z $name ]] || add_ratio "${best_took[$1]}" "$took" "times as fast as ${name% *}" '>=' "$2"
}

# time_peer JOB PEER JOBS: copies the set "small" into the target, as it is.
time_peer() {
  measure target "copy_with_$2" h1 small "$target" "$3"
  verify h1 "$target/v2/" small
  print_peer_row "$@"
}

# start_target MS
start_target() {
  start_link "$1"
  start_distribution target h1 "$work/data/target"
}

# try_peers MS JOB [NEXT-JOB]: each peer with each number of jobs, into an empty target. NEXT-JOB repeats the copy.
try_peers() {
  local name jobs job
  for name in "${peers[@]}"; do
    for jobs in $(list_job_counts "$name" small); do
      start_target "$1"
      for job in "${@:2}"; do time_peer "$job" "$name" "$jobs"; done
    done
  done
}

declare -A floor_took=() # by job

# time_floor JOB FLAG...: a client that knows all tags, and stores nothing. The flags go to the puller.
time_floor() {
  measure '' pull_images h1 "$upstream/v2/" small "${@:2}"
  [[ -z $problem ]] || die "the bare client failed: $(tail -n 5 "$work/commands.log")"
  print_row "$1" "bare client, ${*:2}"
  ! judge_limit "$took" '<' "${floor_took[$1]:-1e9}" >/dev/null || floor_took[$1]=$took
}

# time_floors MS JOB NEXT-JOB: how long the upstream and the link take for what any sync must request.
time_floors() {
  local clients
  for clients in 128 512; do
    start_link "$1"
    time_floor "$2" -once -parallel 4 -clients "$((clients / 4))"
    time_floor "$3" -head -clients "$clients"
  done
}

# time_sync MS JOB NEXT-JOB
time_sync() {
  start_link "$1"
  start_mirror
  measure h1 sync_all
  add_speedup "$2" 2
  add_ratio "$took" "${floor_took[$2]}" 'times the floor'
  print_row "$2"
  [[ -z $problem ]] || return 0

  measure h1 sync_again "$(read_sync .ended)"
  verify_nothing_new
  verify_mirror small
  add_speedup "$3" 2
  add_ratio "$took" "${floor_took[$3]}" 'times the floor'
  print_row "$3"
}

# At the later sizes, each peer runs only with the number of jobs that has won at the first. Another peer may win there.
part_sync() {
  local rtt=${TRANSFER_RTT:-50} images job next_job first_job=''
  for images in ${TRANSFER_IMAGES:-200 2000}; do
    job="sync of $images images, $rtt ms"
    next_job="next sync of $images images"
    forget_images
    make_images small "$images"
    time_floors "$rtt" "$job" "$next_job"

    if [[ -z $first_job ]]; then
      first_job=$job
      try_peers "$rtt" "$job" "$next_job"
      for_builds time_sync "$rtt" "$job" "$next_job"
      continue
    fi

    if [[ -n ${best_peer[$first_job]:-} ]]; then
      TRANSFER_JOBS=${best_peer[$first_job]#* } try_peers "$rtt" "$job" "$next_job"
    fi
    time_sync "$rtt" "$job" "$next_job"
  done
}

# for_builds COMMAND...: runs it with the base, if there is one, and then with the build under test.
for_builds() {
  local name
  for name in "${builds[@]}"; do
    use_build "$name"
    "$@"
  done
}

# make_small_images DEFAULT: the set "small", alone at the upstream. Sets $images to its size.
make_small_images() {
  read -r images _ <<<"${TRANSFER_IMAGES:-$1}"
  forget_images
  make_images small "$images"
}

# measure_fill MS [FLAG...]: the flags go to "edge add".
measure_fill() {
  start_link "$1"
  start_centre small
  start_site 0 "${@:2}"

  # The centre evaluates its pins once a second at most, and has just done so.
  sleep 1
  measure 'h0 h1' fill_site small
  verify_site small
}

# time_fill MS JOB
time_fill() {
  measure_fill "$1"
  add_speedup "$2" 2
  print_row "$2"
}

part_site() {
  local rtt=${TRANSFER_RTT:-100} images job
  make_small_images 200
  job="site's fill with $images images, $rtt ms"
  try_peers "$rtt" "$job"
  for_builds time_fill "$rtt" "$job"
}

# export_images: writes a backup and a bundle of the set "small", and the bundle's key.
export_images() {
  start_link 0
  start_node h0
  load_node small
  rm -f "$work"/{backup,bundle}.tar
  must manage_at h0 backup --with-blobs "$work/backup.tar"
  must manage_at h0 bundle export "$work/bundle.tar" --repo 'small/**'
  manage_at h0 bundle key >"$work/bundle.key" 2>>"$work/commands.log"
}

loads=(restore 'bundle import' 'bundle import --unsigned')

# prepare_load MS LOAD: a mesh in which the load can run.
prepare_load() {
  start_zones "$1"
  [[ $2 != 'bundle import' ]] || must manage_at h0 bundle trust "$(<"$work/bundle.key")" --allow 'small/**'
}

# run_load LOAD
run_load() {
  case $1 in
  restore) run_at h0 "$flotilla" restore --yes "$work/backup.tar" ;;
  'bundle import') run_at h0 "$flotilla" bundle import "$work/bundle.tar" ;;
  'bundle import --unsigned') run_at h0 "$flotilla" bundle import --unsigned "$work/bundle.tar" ;;
  esac
}

declare -A took_for_one=() # by build and load, with one image

# name_bare_copy IMAGES MS
name_bare_copy() { say "bare copy of $1 images, $2 ms"; }

# time_bare_copy MS
time_bare_copy() {
  local clients
  for clients in 32 128; do
    start_link "$1"
    time_floor "$(name_bare_copy "$images" "$1")" -once -parallel 4 -clients "$clients"
  done
}

# add_load_floor MS LOAD: the floor is the load's own time for one image, which is all handshakes and commits, plus what a
# bare client needs for the other images.
add_load_floor() {
  local one=${took_for_one[$build $2]:-} bare_all bare_one
  ((images > 1)) || took_for_one[$build $2]=$took
  [[ -n $one ]] || return 0

  bare_all=${floor_took[$(name_bare_copy "$images" "$1")]}
  bare_one=${floor_took[$(name_bare_copy 1 "$1")]}
  add_ratio "$took" "$(awk "BEGIN { print $one + $bare_all - $bare_one }")" 'times the floor'
}

# time_loads MS PEER-JOB
time_loads() {
  local load goal
  export_images
  for load in "${loads[@]}"; do
    prepare_load "$1" "$load"
    measure 'h0 h1 h2' run_load "$load"
    verify_zones small

    goal=2
    [[ $load != *--unsigned ]] || goal=1
    add_speedup "$2" "$goal"
    add_load_floor "$1" "$load"
    print_row "$load${2#push}"
  done
}

# time_pushes MS JOB
time_pushes() {
  local jobs
  [[ " ${peers[*]} " == *" crane "* ]] || return 0
  for jobs in $(list_job_counts crane small); do
    start_zones "$1"
    measure 'h0 h1 h2' copy_with_crane h0 small "$node" "$jobs"
    verify_zones small
    print_peer_row "$2" crane "$jobs"
  done
}

# One image shows the round trips that every restore and import needs.
part_restore() {
  local rtt=${TRANSFER_RTT:-200} images job
  for images in ${TRANSFER_IMAGES:-1 40 400}; do
    job="push of $images images, three zones, $rtt ms"
    forget_images
    make_images small "$images"
    time_bare_copy "$rtt"
    ((images == 1)) || time_pushes "$rtt" "$job"
    for_builds time_loads "$rtt" "$job"
  done
}

# time_cold_pulls MS JOB DIRECT-TIME
time_cold_pulls() {
  start_link "$1"
  start_mirror
  measure h1 pull_images h1 "$node/v2/up.example/" small -clients "$images"
  add_ratio "$took" "$3" 'times as long as without a mirror' '<=' 1.2
  print_row "$2"
}

part_cold() {
  local rtt=${TRANSFER_RTT:-400} images job
  make_small_images 24
  job="$images cold pulls, $rtt ms"

  start_link "$rtt"
  measure '' pull_images h1 "$upstream/v2/" small -clients "$images"
  [[ -z $problem ]] || die "the pulls without a mirror failed: $(tail -n 5 "$work/commands.log")"
  print_row "$job" 'no mirror'
  for_builds time_cold_pulls "$rtt" "$job" "$took"
}
