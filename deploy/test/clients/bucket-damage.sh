# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: damage to the server's own files, and failures that only look like it.

# find_stored_bytes IMAGE: prints FILE:OFFSET:TEXT for each place at which the server keeps the middle of the layer.
find_stored_bytes() {
  LC_ALL=C grep -rsaboFf "$(layer_of "$1").label" "${server_files[$store]}" || true # other cases delete files meanwhile
}

# damage_files IMAGE...: overwrites four bytes of each layer. MinIO then ends a body early, or answers 503 within its first MiB.
damage_files() {
  local image file offset
  for image; do
    while IFS=: read -r file offset _; do
      printf '!!!!' | dd of="$file" bs=1 seek="$offset" conv=notrunc status=none
    done < <(find_stored_bytes "$image")
    ! has_sound_object "$image" || die "the server still sends the layer of $image"
  done
}

# expect_broken IMAGE: every report names the damage, and a client is told to upload the layer.
expect_broken() {
  retry 90 expect any "^${1%:*} +${1#*:} " run broken
  retry 60 expect 1 'bucket|lost' run status
  retry 60 has_alert
  expect any missing run where "$1"
  expect 0 ^404 request_layer "$1" --head
}

has_alert() { (($(sum_metric "${nodes[0]}" flotilla_bucket_up) == 0 || $(sum_metric "${nodes[0]}" flotilla_blobs_lost) > 0)); }

# --verify replaces damaged objects from the disks (minio/minio#19649): one within its metadata file, a small one, a large
# one, and one of several parts (seaweedfs/seaweedfs#8908).
case_rot_with_copies() {
  local image images=(app:v{1..4})
  start_nodes 1 2 3
  make_layer app:v1 20K
  make_layer app:v2 600K
  make_layer app:v3 4M
  make_layer app:v4 12M
  fill_bucket "${images[@]}"
  damage_files "${images[@]}"
  run bucket save --verify
  for image in "${images[@]}"; do has_sound_object "$image"; done
  evict "${images[@]}"
  pull "${images[@]}"
  await_health
}

# check_rot_is_remembered SIZE READER...: the reader meets the damaged object of an evicted layer. The mesh knows that after a
# restart and a save, and a new push repairs it (mcronce/oci-registry#19).
check_rot_is_remembered() {
  start_nodes 1
  make_layer app:v1 "$1"
  fill_bucket app:v1 app:v2
  evict app:v1 app:v2
  damage_files app:v1
  "${@:2}"
  expect_broken app:v1
  # The first failed read is reported at once, but only the second reaches the metadata, of which a save tells.
  retry 30 expect any 'no disk can replace|the snapshot lacks' run bucket save
  restart_nodes
  push app:v3
  expect any . run bucket save
  has_sound_object app:v3
  expect_broken app:v1
  expect 1 'blob|layer' run tag app:v1 promoted:v1
  pull app:v2
  push app:v1
  run bucket save
  has_sound_object app:v1
  await_health
  apply_bucket '' --yes # after zones: []
  restart_nodes         # a node keeps what was pushed a second time for some minutes
  evict app:v1
  pull app:v1
}

fail_to_pull() { expect any '^(curl|404|503)' request_layer app:v1 --max-time 15; }

case_rot_pull() { check_rot_is_remembered 4M fail_to_pull; }

case_rot_small() { check_rot_is_remembered 600K fail_to_pull; }

case_rot_verify() { check_rot_is_remembered 4M expect 1 . run bucket save --verify --s3-timeout 5s; }

case_rot_backup() { check_rot_is_remembered 4M expect any . run backup "$work/backup.tar"; }

case_rot_repair() { check_rot_is_remembered 4M apply_bucket 'zones: []' --yes; }

# A backup brings back a layer whose object is damaged, and the running saver replaces the object before its next hour.
case_rot_restore() {
  start_nodes 1 2 3
  make_layer app:v1 4M
  fill_bucket app:v1
  run backup "$work/backup.tar"
  start_saver watcher --watch
  evict app:v1
  damage_files app:v1
  fail_to_pull
  retry 90 expect any '^app +v1 ' run broken
  run restore --repo app --yes "$work/backup.tar"
  pull app:v1
  [[ $store == minio ]] || run bucket save # wrong bytes have removed the mark, so the layer waits on the disks like a new one
  retry 90 has_sound_object app:v1
  await_health
}

# The server refuses to send an object, although its listing shows an ordinary storage class.
case_verify_archived() {
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  set_fault archived app:v1
  expect 1 . run bucket save --verify --s3-timeout 5s
  restart_nodes
  expect any . run bucket save
  expect_broken app:v1
  set_fault none
  run bucket save --verify
  await_health
  pull app:v1
}

# A server that throttles, also only the prefix of the blobs, makes nothing lost, and calls no layer back to the disks.
case_throttled() {
  local fault
  start_nodes 1
  fill_bucket app:v1 app:v2 app:v3
  evict app:v1 app:v2 app:v3
  set_fault throttled
  run bucket save --verify
  pull app:v3
  for fault in overloaded 'overloaded /blobs/' down; do
    set_fault "$fault"
    fail_to_pull
    expect 1 . run bucket save --verify --s3-timeout 5s
    expect any . run broken
    reject_output 'or delete'
    equal "$(sum_metric 1 flotilla_blobs_lost)" 0
  done
  set_fault none
  await_health
  pull app:v1
  has_copies 0 app:v2
}

# A new mesh learns of the damage with its take-over.
case_rot_take_over() {
  start_nodes 1
  make_layer app:v1 4M
  fill_bucket app:v1 app:v2
  evict app:v1
  damage_files app:v1
  expect 1 . run bucket save --verify
  kill_nodes 1
  start_nodes 2
  expect any restored restore_at 2 --take-over --yes --allow-incomplete
  expect_broken app:v1
  pull app:v2
}
