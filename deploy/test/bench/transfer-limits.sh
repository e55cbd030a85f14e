# shellcheck shell=bash disable=SC2034,SC2154 # shares its variables with transfer-bench.sh and transfer-jobs.sh
# The part of transfer-bench.sh that compares with the base what speed must not cost.

# time_small_fix release|recall: the site has begun to download the set "bulk", which takes it over a minute.
time_small_fix() {
  local job="$1 of 100 KB behind bulk work, 1 Mbit/s"
  prepare_background "$1" 1 bulk
  must manage_at h0 pin add --site h1 --repo 'bulk/**'
  sleep 3

  measure "$busy" run_background "$1"
  verify_background "$1"
  print_row "$job" '' 1.2
}

# compare_bytes JOB
compare_bytes() {
  [[ $build == base ]] || add_ratio "$link_bytes" "${base_bytes[$1]:-}" "of the base's bytes" '<=' 1.05
}

# time_rate: the goal allows for the burst with which a limit begins.
time_rate() {
  local job="site's fill with $images images and --rate 256KiB"
  measure_fill "${TRANSFER_RTT:-50}" --rate 256KiB
  add_ratio "$(over "$(count_stored_bytes)" "$took")" "$((256 << 10))" 'of the rate' '<=' 1.1
  compare_bytes "$job"
  print_row "$job"
}

count_sync_bytes() {
  local job="bytes of a sync of $images images"
  start_link "${TRANSFER_RTT:-50}"
  start_mirror
  measure h1 sync_all
  verify_mirror small
  compare_bytes "$job"
  print_row "$job"
}

# start_limiter: a proxy for the upstream on port 5200 that answers 429 above 20 requests a second, and logs each status.
start_limiter() {
  : >"$work/statuses"
  nginx_config limiter >"$work/limiter.conf" <<END
log_format status '\$status';
limit_req_zone \$server_port zone=all:1m rate=20r/s;
server {
  listen 5200;
  access_log $work/statuses status;
  location / {
    limit_req zone=all burst=20 nodelay;
    error_page 503 = @refused;
    proxy_pass http://127.0.0.1:5100;
  }
  location @refused {
    add_header Retry-After 1 always;
    return 429;
  }
}
END
  spawn limiter ip netns exec "$lab-h0" nginx -e /dev/null -c "$work/limiter.conf"
  await 30 on h0 curl -sf http://127.0.0.1:5200/v2/ || die "nginx does not start; $(tail -n 5 "$work/limiter.log")"
}

count_limited_requests() {
  local requests refusals
  start_link "${TRANSFER_RTT:-50}"
  start_limiter
  start_mirror "$(address h0):5200"
  measure h1 sync_all
  requests=$(wc -l <"$work/statuses")
  refusals=$(grep -c 429 "$work/statuses" || true)
  verify_mirror small

  verdicts="$requests requests, $refusals of them refused"
  if [[ $build == base ]]; then
    base_requests=$requests
  else
    add_ratio "$requests" "$base_requests" "of the base's requests" '<=' 1.05
  fi
  print_row "sync of $images images, 20 requests a second allowed"
}

part_limits() {
  local builds=(base flotilla) images base_requests
  make_release_images 100000
  name_images bulk 4 2 | store_images bulk 3 $((2 << 20))
  for_builds time_small_fix release

  # A small fix passes only large images, but a recall passes small ones too.
  name_images bulk/small 60 6 | store_images bulk 3 16000
  for_builds time_small_fix recall

  make_small_images 40
  for_builds time_rate
  for_builds count_sync_bytes
  for_builds count_limited_requests
}
