# shellcheck shell=bash disable=SC2034,SC2154 # shares its variables with transfer-bench.sh and transfer-jobs.sh
# The parts of transfer-bench.sh in which background work shares a link with clients: a release, a recall or a sync, each of
# the image pos/app:new, beside pulls of the set "other".

# make_release_images BYTES: pos/app:new has that size, in four layers. pos/app:old is too small to be a delta base.
make_release_images() {
  forget_images
  store_images old 1 2048 <<<'pos/app old'
  store_images new 3 "$(($1 / 4))" <<<'pos/app new'
  sed 's/ new / stable /' "$work/new.list" >"$work/stable.list"
}

# read_digest SET: of a set's only image.
read_digest() { cut -d ' ' -f 3 "$work/$1.list"; }

# prepare_background release|recall|sync MBIT SET: the node on h1 lacks pos/app:new, and could fetch the set. Sets $busy to
# the nodes, and $pull_prefix to where h1 serves the images.
prepare_background() {
  start_link "${TRANSFER_RTT:-50}" "$2"
  if [[ $1 == sync ]]; then
    busy=h1
    pull_prefix=$node/v2/up.example/
    start_mirror
    return
  fi

  busy='h0 h1'
  pull_prefix=$node/v2/
  start_centre new "$3"

  # A recall returns to an image that had the tag before the site was enrolled, so the site must download it.
  [[ $1 != recall ]] || must manage_at h0 tag pos/app:new stable
  must manage_at h0 tag pos/app:old stable
  must manage_at h0 pin add --site '*' --repo pos/app --tag stable
  start_site 1

  # The centre evaluates its pins once a second at most, and has just done so.
  sleep 1
}

# start_background release|recall|sync: the user's command.
start_background() {
  case $1 in
  release) run_at h0 "$flotilla" tag pos/app:new stable ;;
  recall) run_at h0 "$flotilla" block add "pos/app@$(read_digest old)" --reason 'corrupts receipts' --rollback ;;
  sync) run_at h1 "$flotilla" sync add up.example/pos/app:new ;;
  esac
}

await_background() { if [[ $1 == sync ]]; then await_sync; else await_stable pos/app "$(read_digest new)"; fi; }
run_background() { start_background "$1" && await_background "$1"; }
verify_background() { if [[ $1 == sync ]]; then verify_mirror new; else verify_site stable; fi; }

# pull_slowly: one uncached image every 1.5 s.
pull_slowly() {
  exec ip netns exec "$lab-h1" "$root/bin/puller" -list "http://$pull_prefix" -interval 1.5s <"$work/other.list"
}

# time_trickle KIND MBIT JOB
time_trickle() {
  local alone
  prepare_background "$1" "$2" other
  measure "$busy" run_background "$1"
  verify_background "$1"
  print_row "$3, alone"
  [[ -z $problem ]] || return 0
  alone=$took

  prepare_background "$1" "$2" other
  spawn trickle pull_slowly
  sleep 1
  measure "$busy" run_background "$1"
  kill -0 "${pid[trickle]}" 2>/dev/null || problem="the pulls ended early: $(tail -n 1 "$work/trickle.log")"
  end trickle || true

  verify_background "$1"
  add_ratio "$took" "$alone" 'times as long as alone' '<=' 1.2
  print_row "$3, beside 13 KB/s of pulls"
}

part_trickle() {
  local job_timeout=${TRANSFER_TIMEOUT:-40} mbit=${TRANSFER_MBIT:-20} mib=${TRANSFER_MIB:-8} kind
  make_release_images "$((mib << 20))"
  name_images other "$((job_timeout * 2 / 3 + 4))" 1 | store_images other 1 20000

  for kind in release recall sync; do
    for_builds time_trickle "$kind" "$mbit" "$kind of $mib MiB, $mbit Mbit/s"
  done
}

fill_link() { pull_images h1 "$pull_prefix" other -clients 4; }
fill_link_beside() { start_background "$1" && fill_link; }

# time_share MBIT PLACE KIND...: what crosses the link beyond the bytes of the pulls alone is the background's share.
time_share() {
  local job="pulls that fill $1 Mbit/s at $2" kind alone alone_bytes
  prepare_background "$3" "$1" other
  measure "$busy" fill_link
  print_row "$job, alone"
  [[ -z $problem ]] || return 0
  alone=$took
  alone_bytes=$link_bytes

  for kind in "${@:3}"; do
    prepare_background "$kind" "$1" other
    measure "$busy" fill_link_beside "$kind"
    await_background "$kind" || problem="the $kind did not finish"
    verify_background "$kind"

    add_ratio "$took" "$alone" 'times as long as alone' '<=' 1.25
    add_ratio "$((link_bytes - alone_bytes))" "$link_bytes" "of the link for the $kind" '>=' 0.1
    print_row "$job, beside a $kind"
  done
}

part_share() {
  local mbit=${TRANSFER_MBIT:-20} bytes=$((${TRANSFER_MIB:-8} << 20))

  # A smaller release would end so early that it could not slow the pulls beyond their goal.
  make_release_images "$((2 * bytes))"
  name_images other 12 1 | store_images other 2 "$((bytes / 8))"

  for_builds time_share "$mbit" 'a site' release recall
  for_builds time_share "$mbit" 'a mirror' sync
}
