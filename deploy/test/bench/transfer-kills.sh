# shellcheck shell=bash disable=SC2034,SC2154 # shares its variables with transfer-bench.sh and transfer-jobs.sh
# The part of transfer-bench.sh that kills a node in the middle of a job for the set "small". The node serves the set "earlier"
# before that. Thin links keep the job from ending before the kill.

count_blobs() { list_blobs "$1" 2>/dev/null | wc -l; }

# kill_halfway HOST BLOBS: kills the node when it has gained half of the job's blobs beyond that number.
kill_halfway() {
  local all deadline=$((SECONDS + job_timeout))
  all=$(($(count_images small) * ${TRANSFER_PLATFORMS:-1} * (${TRANSFER_LAYERS:-3} + 1)))
  until (($(count_blobs "$1") - $2 >= all / 2)); do
    ((SECONDS < deadline)) || die "$1 gets no blobs: $(tail -n 5 "$work/commands.log")"
    sleep 0.02
  done
  end "$1" KILL || true
  killed_at="killed with $(($(count_blobs "$1") - $2)) new blobs"
}

# verify_served HOST URL [SET]: the set is still there, and each tag of the interrupted job that the node has is complete.
verify_served() {
  [[ -z ${3:-} ]] || verify "$@"

  awk -v prefix="http://$2" '{ print "url = " prefix $1 "/manifests/" $2; print "output = /dev/null" }' "$work/small.list" |
    on "$1" curl -sI -H "Accept: $accept" -w '%{http_code}\n' --config - >"$work/codes"
  paste -d ' ' "$work/codes" "$work/small.list" | sed -n 's/^200 //p' >"$work/served.list"
  verify "$1" "$2" served
  killed_at+=" and $(count_images served) new tags"
}

# kill_and_copy BLOBS: kills the node on h1. The copy of its data is examined at the end, because the job continues at once.
kill_and_copy() {
  kill_halfway h1 "$1"
  cp -a "$work/data/h1" "$work/data/killed"
}

return_to_copy() {
  end h1 KILL || true
  rm -r "$work/data/h1"
  mv "$work/data/killed" "$work/data/h1"
}

print_kill_row() {
  verdicts=$killed_at
  print_row "$1, from the restart after a kill"
}

# continue_sync: the sync must still be due. The command only spares the wait for the node's next periodic pass.
continue_sync() {
  read_sync '., (.state | IN("due", "running", "current"))' >>"$work/commands.log" || return
  run_at h1 "$flotilla" sync run 'up.example/small/**' && await_sync
}

kill_sync() {
  local blobs
  start_link "${TRANSFER_RTT:-50}" 10
  start_mirror
  must manage_at h1 sync add 'up.example/earlier/**'
  await_sync || die "the first sync failed"
  must manage_at h1 sync remove 'up.example/earlier/**'

  blobs=$(count_blobs h1)
  must manage_at h1 sync add 'up.example/small/**'
  kill_and_copy "$blobs"
  start_node h1
  measure h1 continue_sync
  verify_mirror small

  return_to_copy
  start_node h1
  must manage_at h1 upstream set up.example --offline
  verify_served h1 "$node/v2/up.example/" earlier
  print_kill_row sync
}

kill_fill() {
  local blobs
  start_link "${TRANSFER_RTT:-50}" 10
  start_centre earlier small
  start_site 0
  fill_site earlier || die "the first fill failed"

  blobs=$(count_blobs h1)
  must manage_at h0 pin add --site h1 --repo 'small/**'
  kill_and_copy "$blobs"
  start_receiver site
  measure 'h0 h1' await_site "$(($(count_images earlier) + images))"
  verify_site small

  return_to_copy
  start_receiver site
  verify_served h1 "$node/v2/" earlier
  print_kill_row "site's fill"
}

# kill_load LOAD: the user repeats the command. A restore needs a mesh without repositories.
kill_load() {
  local blobs earlier='' problem_after_kill
  TRANSFER_MBIT=10 prepare_load "${TRANSFER_RTT:-50}" "$1"
  [[ $1 == restore ]] || earlier=earlier
  [[ -z $earlier ]] || load_node earlier

  blobs=$(count_blobs h0)
  spawn load run_load "$1"
  kill_halfway h0 "$blobs"
  ! wait "${pid[load]}" || die "$1 ended before the kill: raise TRANSFER_IMAGES"
  unset "pid[load]"

  start_member h0
  problem=''
  verify_served h0 "$node/v2/" "$earlier"
  problem_after_kill=$problem

  measure 'h0 h1 h2' run_load "$1"
  verify_zones small
  problem=${problem_after_kill:-$problem}
  print_kill_row "$1"
}

part_kill() {
  local images load killed_at
  make_small_images 40
  make_images earlier 2
  kill_sync
  kill_fill

  export_images
  for load in "${loads[@]}"; do kill_load "$load"; done
}
