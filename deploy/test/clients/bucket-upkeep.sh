# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: full servers, quotas, and saves beside --verify.

# save_old_image SIZE: the bucket gets 30 MiB that can go, and the mesh a layer of that size that is not saved yet.
save_old_image() {
  start_nodes 1
  make_layer old:v1 30M
  make_layer new:v1 "$1"
  fill_bucket kept:v1 old:v1
  evict kept:v1
  push new:v1
}

# check_restore NODE IMAGE...: a new mesh gets these images from the bucket's newest snapshot.
check_restore() {
  local nodes
  start_nodes "$1"
  expect any restored as_reader restore_at "$1" --yes "${restore_flags[@]}"
  pull "${@:2}"
  kill_nodes "$1"
}

# check_remedy: a save fails, and the remedy that it prints frees the bucket. A snapshot restores before and after each step.
check_remedy() {
  local remedy=(run bucket save --keep-for 0s --no-clones --s3-timeout 20s) restore_flags=()
  expect 1 . run bucket save --s3-timeout 20s
  cp "$work/output" "$work/refusal"
  check_restore 2 kept:v1 old:v1
  delete_repository old
  expect any . "${remedy[@]}" # the server may need some time to notice the room
  if grep -q "needs --allow-incomplete" "$work/output"; then restore_flags=(--allow-incomplete); fi
  expect 22 404 ask_s3 "$(object_of old:v1)" -o /dev/null
  expect 0 'saver stopped, flotilla bucket save --keep-for 0s --no-clones' cat "$work/refusal"
  check_restore 3 kept:v1
  [[ $store != seaweedfs ]] || compact_volumes
  retry 420 after_accounting "${remedy[@]}" # MinIO first empties its trash five minutes after its start
  restore_flags=()
  check_restore 4 kept:v1 new:v1
  await_health
}

# compact_volumes: SeaweedFS frees the space of deleted objects only by copying a volume, for which it is lent some room.
compact_volumes() {
  local size
  size=$(measure_disk size)
  resize_server 1G
  retry 180 vacuum_below 20000
  resize_server "${size}k"
}

# vacuum_below KIB
vacuum_below() { tell_seaweedfs 'volume.vacuum -garbageThreshold 0.1' && (($(measure_disk used) < $1)); }

# measure_disk size|used: of the server's disk, in KiB.
measure_disk() { df -k --output="$1" "$work/$store" | tr -dc 0-9; }

resize_server() { mount -o "remount,size=$1" "$work/$store"; }

# after_accounting COMMAND...: SeaweedFS compares its buckets with their quotas only when it is told to.
after_accounting() {
  [[ $store != seaweedfs ]] || tell_seaweedfs 's3.bucket.quota.enforce -apply'
  "$@"
}

# leave_room KIB: shrinks the server's disk.
leave_room() { resize_server "$(($(measure_disk used) + $1))k"; }

# The new layer does not fit (minio/minio#6376).
case_full_server() {
  use_own_server
  save_old_image 30M
  leave_room 20000
  check_remedy
}

# Not a byte is left (minio/minio#3856).
case_no_room() {
  use_own_server
  save_old_image 4M
  leave_room 0
  check_remedy
}

refuses_writes() { ! ask_server "${folder%%/*}/probe" -X PUT -d probe; }

# set_quota MIB
set_quota() {
  local quota="{\"quota\":$(($1 << 20)),\"size\":$(($1 << 20)),\"quotatype\":\"hard\"}"
  if [[ $store == seaweedfs ]]; then
    tell_seaweedfs "s3.bucket.quota -name ${folder%%/*} -op set -sizeMB $1"
  else
    payload_hash=$(printf %s "$quota" | sha256sum | cut -d ' ' -f 1) \
      ask_server "minio/admin/v3/set-bucket-quota?bucket=${folder%%/*}" -X PUT -d "$quota"
  fi
}

# The bucket exceeds its quota (restic/restic#2828), so that not even the lock can be written (restic/restic#3582).
case_quota() {
  MINIO_SCANNER_SPEED=fastest use_own_server
  save_old_image 4M
  set_quota 20
  retry 120 after_accounting refuses_writes
  check_remedy
}

# The watcher saves while --verify reads a slow object, and keeps its interval.
case_slow_verify() {
  start_nodes 1
  make_layer app:v1 4M
  fill_bucket app:v1
  start_saver watcher --watch --every 5s
  set_fault slow app:v1
  start_saver verifier --verify
  retry 60 grep 'range= fault=slow' "$work/proxy.log"
  push app:v2
  retry 45 has_sound_object app:v2
  retry 45 is_all_saved
  kill -0 "${pid[verifier]}"
  set_fault none
  wait "${pid[verifier]}" || die "$(<"$work/verifier.log")"
  equal "$(run bucket status --json | jq .intervalSeconds)" 5
  await_health
}

# Objects that are pruned while --verify runs are neither damaged nor lost.
case_verify_beside_pruning() {
  start_nodes 1
  fill_bucket app:v1 old:v{1..14}
  set_fault 'slow /blobs/'
  start_saver verifier --verify
  retry 60 grep 'range= fault=slow' "$work/proxy.log"
  delete_repository old
  expect 0 deleted run bucket save --keep-for 0s --no-clones
  kill -0 "${pid[verifier]}"
  set_fault none
  wait "${pid[verifier]}" || die "$(<"$work/verifier.log")"
  await_health
}
