# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: zones, drains, leaving, take-overs, restores and older versions.

# One zone across three availability zones loses one of them.
case_one_zone() {
  own=([1]=--failure-domain=a [2]=--failure-domain=b [3]=--failure-domain=c)
  start_nodes 1 2 3
  fill_bucket app:v1 app:v2
  evict app:v1 app:v2
  check_loss_of_first_node
}

check_loss_of_first_node() {
  secret_file=$work/data/1/mesh.secret
  kill_nodes 1
  nodes=(2 3)
  pull app:v1
  retry 60 push app:v3
  run tag app:v2 stable
  run bucket save
  evict app:v3
  pull app:v2 app:v3
}

# The bucket is in the zone a, and is lost with it.
case_two_zones() {
  own=([1]=--zone=a [2]=--zone=a [3]=--zone=b)
  start_nodes 1 2 3
  expect 1 'zones is required' apply_bucket
  apply_bucket 'zones: [a]'
  push app:v1 app:v2
  run bucket save
  nodes=(1 2)
  evict app:v1 app:v2
  pull app:v1
  for i in 1 2; do equal "$(sum_metric "$i" flotilla_zone_bytes_total)" 0; done
  secret_file=$work/data/1/mesh.secret
  nodes=(3)
  try_evicting
  kill_nodes 1 2
  set_fault down
  pull app:v1 app:v2
}

# A regional bucket serves three zones.
case_three_zones() {
  own=([1]=--zone=a [2]=--zone=b [3]=--zone=c)
  start_nodes 1 2 3
  expect 1 outlastsZones apply_bucket 'zones: [a, b, c]'
  apply_bucket 'zones: [a, b, c], outlastsZones: true'
  push app:v1 app:v2
  run bucket save
  evict app:v1 app:v2
  await_health
  expect 0 'is declared to survive' run status
  check_loss_of_first_node
}

# A node that drains has the only copies of two saved layers, and the bucket has lost one of them.
case_drain() {
  start_nodes 1 2 3
  fill_bucket app:v1 app:v2
  retry 30 has_copies 3 app:v1 app:v2
  nodes=(1 2)
  evict app:v1 app:v2
  ask_s3 "$(object_of app:v1)" -X DELETE
  run drain node3 --yes
  kill_nodes 3
  has_copies 2 app:v1
  has_copies 0 app:v2
  pull app:v1 app:v2
}

remove_bucket() { run apply -f - --yes "$@" <<<'bucket: {}'; }

case_leave() {
  start_nodes 1 2 3
  fill_bucket app:v1 app:v2
  evict app:v1 app:v2
  expect 1 'zones: \[\]' remove_bucket
  folder=backups/elsewhere expect 1 --accept-missing apply_bucket
  expect any 'have room' apply_bucket 'zones: []' --dry-run
  set_fault down
  apply_bucket 'zones: []' --yes
  expect 1 'still lack' remove_bucket
  set_fault none
  retry 90 has_copies 3 app:v1 app:v2
  retry 30 remove_bucket
  set_fault down
  pull app:v1 app:v2
  await_health
}

# All disks are lost. The command goes to a follower of the new mesh.
case_take_over() {
  local follower
  start_nodes 1
  fill_bucket app:v1 app:v2
  kill_nodes 1
  start_nodes 2 3 4
  follower=$(run status --json | jq -r 'first(.members[] | select(.role == "voter")).name')
  expect 1 --take-over apply_bucket
  expect any 'add --yes' restore_at "${follower#node}" --take-over
  restore_at "${follower#node}" --take-over --yes
  has_copies 0 app:v1 app:v2
  pull app:v1 app:v2
  push app:v3
  run bucket save --keep-for 0s --no-clones
  evict app:v1 app:v2 app:v3
  pull app:v1 app:v2 app:v3
  await_health
}

# The old mesh still runs. After the take-over, it neither evicts nor saves.
case_old_mesh() {
  start_nodes 1
  fill_bucket app:v1
  start_nodes 2
  restore_at 2 --take-over --yes
  pull app:v1
  nodes=(1)
  try_evicting
  has_copies 1 app:v1
  expect 1 'belongs to' run bucket save
  expect 1 'belongs to' run bucket status
}

# A clone of the node's disk saves after the original. A take-over must not choose between their snapshots.
case_clone() {
  local snapshot
  start_nodes 1
  fill_bucket app:v1
  end node1
  cp -a "$work/data/1" "$work/clone"
  restart_nodes
  push original:v1
  snapshot=$(run bucket save --json | jq -er .snapshot)
  end node1
  find "$work/data/1" -mindepth 1 -delete
  cp -a "$work/clone/." "$work/data/1"
  restart_nodes
  push cloned:v1
  run bucket save
  run bucket save
  kill_nodes 1
  start_nodes 2
  expect any "$snapshot" restore_at 2 --take-over
  expect 1 --snapshot restore_at 2 --take-over --yes
  restore_at 2 --take-over --yes --snapshot "$snapshot"
  pull app:v1 original:v1
  run bucket save --keep-for 0s --no-clones
  has_sound_object cloned:v1
}

case_old_backup() {
  flotilla=$RELEASED start_nodes 1
  push app:v1
  back_up_with "$RELEASED"
  start_nodes 2
  expect 1 'holds backups' apply_bucket
  restore_at 2 --take-over --yes
  has_copies 0 app:v1
  pull app:v1
  expect 0 --adopt-snapshots run bucket save --keep-for 0s --no-clones
  expect 0 'deleted 2 snapshots' run bucket save --keep-for 0s --no-clones --adopt-snapshots
  await_health
  nodes=(1)
  expect 1 'later version' back_up_with "$RELEASED"
}

back_up_with() { AWS_ENDPOINT_URL=$endpoint flotilla=$1 run backup --incremental "s3://$folder" --keep 1; }

# An ordinary restore copies the blobs, and leaves the bucket to its mesh.
case_restore() {
  start_nodes 1
  fill_bucket app:v1
  start_nodes 2
  as_reader restore_at 2 --yes
  expect 0 'no bucket' run bucket status
  has_copies 1 app:v1
  pull app:v1
  nodes=(1)
  run bucket save
}

# A mesh from before buckets is upgraded with all nodes stopped, and gets one.
case_old_directories() {
  flotilla=$RELEASED start_nodes 1 2 3
  push app:v1
  restart_nodes
  retry 60 apply_bucket
  run bucket save
  expect 1 'later version' back_up_with "$RELEASED"
  expect 1 bucket back_up_with "$flotilla"
  evict app:v1
  end node3
  flotilla=$RELEASED node_start 3 # it would take evicted layers for lost
  retry 30 grep '^flotilla: .*upgrade' "$work/node3.log"
  nodes=(1 2)
  pull app:v1
}
