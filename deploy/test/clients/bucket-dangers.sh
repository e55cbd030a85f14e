# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: faults with which a layer could be lost, or status be false.

# A client must upload a layer whose object is gone, although that still counts as saved.
case_missing_object() {
  start_nodes 1
  fill_bucket app:v1 app:v2
  evict app:v1 app:v2
  ask_s3 "$(object_of app:v1)" -X DELETE
  expect 0 ^200 request_layer app:v2 --head
  expect 0 ^404 request_layer app:v1 --head
  retry 60 expect any '^app +v1 .*push again' run broken
  push app:v1
  run bucket save
  evict app:v1
  pull app:v1 app:v2
  await_health
}

# The server returns to an earlier state. One missing object makes the saver find the other, long before its next hour.
case_earlier_state() {
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  fill_bucket app:v2
  ask_s3 "$(object_of app:v1)" -X DELETE
  ask_s3 "$(object_of app:v2)" -X DELETE
  try_evicting
  retry 30 expect 1 'no save has checked' run bucket status
  expect 1 'bucket fails' run status
  start_saver watcher --watch
  retry 30 expect any '^app +v1 ' run broken
  retry 30 has_sound_object app:v2
}

# check_layer_returns FAULT: the fault makes the only copy of a layer lost. The saver keeps the object, and finds it again.
check_layer_returns() {
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  start_saver watcher --watch
  set_fault "$1" app:v1
  expect any '^(curl|404|503)' request_layer app:v1 --max-time 15
  retry 60 expect any 'bucket save first' run broken
  retry 60 grep -q 'snapshot lacks\|neither read nor replaced' "$work/watcher.log"
  has_sound_object app:v1
  set_fault none
  retry 90 pull app:v1
  await_health
}

case_missing_for_a_moment() { check_layer_returns missing; }

case_changed_by_proxy() { check_layer_returns changed; }

# A proxy drops Content-Length (minio/minio#19259).
case_chunked() {
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  set_fault chunked
  pull app:v1
  run bucket save --verify
  await_health
}

# One request of a client outlasts a stream that breaks for 15 seconds.
case_broken_stream() {
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  set_fault broken app:v1
  spawn client curl -sSf --max-time 90 -o "$work/received" "$(url_of 1 app:v1)"
  retry 30 grep -q fault=broken "$work/proxy.log"
  sleep 15
  set_fault none
  wait "${pid[client]}" || die "$(<"$work/client.log")"
  cmp "$work/received" "$(layer_of app:v1)"
}

# An outage is no loss: no backup excuses it, and nothing advises a deletion. Pushes and cached images work meanwhile.
case_outage() {
  local fault
  start_nodes 1 2 3
  fill_bucket app:v1 cached:v1
  evict app:v1
  pull cached:v1
  for fault in silent denied down; do
    set_fault "$fault"
    expect 0 '^503.*bucket' request_layer app:v1
    push "$fault:v1"
    pull "$fault:v1" cached:v1
    ask -sSf "http://${public[1]}/readyz?write"
  done
  retry 60 expect 1 'bucket fails' run status
  retry 60 expect any '^app +v1 .*wait for the bucket' run broken
  reject_output 'or delete|^cached'
  expect 1 'is incomplete' run backup "$work/backup.tar"
  for i in "${nodes[@]}"; do equal "$(sum_metric "$i" flotilla_blobs_lost)" 0; done
  set_fault none
  await_health
  pull app:v1
}

# check_copy_stays FAULT PATTERN: the disk keeps a layer whose object has the fault, and the pattern matches the reason.
check_copy_stays() {
  start_nodes 1
  fill_bucket app:v1 app:v2
  set_fault "$1" app:v1
  try_evicting
  has_copies 0 app:v2
  has_copies 1 app:v1
  retry 30 expect 1 "$2" run bucket status
  pull app:v1
  set_fault none
  retry 60 run bucket status
  evict app:v1
}

case_archived() { check_copy_stays archived 'archive storage class'; }

# Without a leader, a mark may be stale: a node reads the bucket, but evicts nothing.
case_no_leader() {
  start_nodes 1 2 3
  fill_bucket app:v1
  evict app:v1
  fill_bucket app:v2
  kill_nodes 2 3
  nodes=(1)
  retry 30 expect 22 503 ask -sSf "http://${public[1]}/readyz?write"
  try_evicting
  has_copies 1 app:v2
  pull app:v1 app:v2
}

# Objects get wrong bytes of the right size. A pull finds the first, and --verify the second.
case_damaged_object() {
  start_nodes 1
  fill_bucket app:v1 app:v2
  evict app:v1
  pull app:v2
  ask_s3 "$(object_of app:v1)" -X PUT --data-binary "@$(layer_of app:v2)"
  ask_s3 "$(object_of app:v2)" -X PUT --data-binary "@$(layer_of app:v1)"
  expect any '^(curl|404|503)' request_layer app:v1
  retry 60 expect any '^app +v1 .*push again' run broken
  push app:v1
  run bucket save
  ask_s3 "$(object_of app:v1)" | cmp - "$(layer_of app:v1)"
  expect 0 damaged run bucket save --verify
  evict app:v1 app:v2
  pull app:v1 app:v2
  await_health
}

# start_centre: a mesh of one node that pins app:stable for the site "shop". The versions 1 and 2 of app differ in a few bytes.
start_centre() {
  local version
  mkdir "$work/app"
  head -c 2M /dev/urandom >"$work/program"
  for version in 1 2; do
    say "$version" >>"$work/program"
    tar -C "$work" -cf "$(layer_of "app:v$version")" program
  done
  start_nodes 1
  run user add ann --admin --password-stdin <<<a-long-password
  asking=(-u ann:a-long-password)
  run edge add shop --allow app >"$work/token"
  run pin add --site shop --repo app --tag stable
}

start_site() {
  local nodes asking=()
  local every=(--edge-of "http://${public[1]}" --edge-token-file "$work/token" --deltas always)
  start_nodes 2
}

# A site that has missed releases holds a base which the centre has evicted.
case_delta() {
  every+=(--deltas always)
  start_centre
  fill_bucket app:v1
  run tag app:v1 stable
  start_site
  run where app:stable --site shop --wait 60s
  push app:v4 app:v5
  kill_nodes 2
  run tag app:v4 stable
  run tag app:v5 stable
  push app:v2
  run tag app:v2 stable
  evict app:v1
  nodes=(2)
  every+=(--edge-of "http://${public[1]}")
  node_start 2
  retry 90 has_copies 1 app:v2
  equal "$(sum_metric 1 'flotilla_deltas_served_total.*(made|reused)')" 1
  judge_limit "$(sum_metric 1 flotilla_deltas_served_saved_bytes_total)" '>' 2000000
}

# An evicted image can be promoted. The sites' release and the one before it stay on the disks, for a rollback in an outage.
case_rollback() {
  start_centre
  push app:v1 app:v2
  run tag app:v1 stable
  run tag app:v2 stable
  fill_bucket other:v1
  try_evicting
  has_copies 0 other:v1
  has_copies 1 app:v1 app:v2
  run tag other:v1 promoted:v1
  set_fault down
  run rollback app:stable --yes
  equal "$(digest 1 app stable)" "$(digest 1 app v1)"
  pull app:v1
}

# Evicted layers are neither missing nor repaired, a pin keeps its copy, and three nodes share one GET.
case_placement() {
  local before clients=()
  start_nodes 1 2 3
  run pin add --zone default --repo pinned
  fill_bucket app:v1 pinned:v1
  expect 1 AccessDenied as_reader run bucket save
  before=$(count_gets app:v1)
  evict app:v1
  has_copies 1 pinned:v1
  await_health
  expect 0 'blobs in the bucket are only cached' run status
  expect 0 'in the bucket' run where app:v1
  reject_output missing
  has_copies 0 app:v1
  for i in "${nodes[@]}"; do
    get "$(url_of "$i" app:v1)" "$work/received.$i" &
    clients[i]=$!
  done
  for i in "${nodes[@]}"; do
    wait "${clients[i]}"
    cmp "$work/received.$i" "$(layer_of app:v1)"
  done
  equal "$(($(count_gets app:v1) - before))" 1
}

# The bucket has the last copy of a synced image whose upstream is offline. It outlasts the sync, and pruning.
case_offline_sync() {
  start_nodes 2
  push app:v1
  mkdir "$work/old.test"
  cp -r "$work/app" "$work/old.test"
  start_nodes 1
  run upstream add old.test --url "http://${public[2]}"
  run sync add old.test/app
  retry 60 expect 0 current run sync status
  fill_bucket
  evict app:v1
  run upstream set old.test --offline
  kill_nodes 2
  run sync remove old.test/app
  run gc --deleted --yes
  run bucket save --keep-for 0s --no-clones
  pull old.test/app:v1
}

# Saves stop, and the disk fills.
case_stopped_saves() {
  start_nodes 1
  apply_bucket
  run bucket save --every 1s
  mkdir "$work/app"
  head -c 24M /dev/urandom >"$(layer_of app:v1)"
  head -c 16M /dev/urandom >"$(layer_of app:v2)"
  push app:v1
  retry 60 expect any 'bucket save --watch' run status
  resize_disks "$(($(df -m --output=used "$work/data/1" | tail -n 1) + 512 + 8))M" # the reserve is a quarter of the first size
  expect 0 'bucket.* 507$' ask -sS --max-time 90 -w ' %{http_code}' -X POST --data-binary "@$(layer_of app:v2)" \
    "http://${public[1]}/v2/app/blobs/uploads/?digest=$(hash "$(layer_of app:v2)")"
  run bucket save
  retry 30 push app:v2
  resize_disks 2G
  pull app:v1 app:v2
}
