# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: what users of other registries have reported about S3.

# Objects that stand for folders (distribution/distribution#2119), a layer of several parts (#2071) and SlowDown (#769).
case_quirks() {
  local path
  start_nodes 1
  ask_s3 '' -X PUT -d ''
  fill_bucket app:v1
  for path in blobs/ blobs/sha256/ snapshots/ locks/; do ask_s3 "$path" -X PUT -d ''; done
  head -c 12M /dev/urandom >"$(layer_of app:v2)"
  : >"$(layer_of app:v3)"
  push app:v2 app:v3
  set_fault throttled
  run bucket save --keep-for 0s --no-clones
  kill_nodes 1
  start_nodes 2
  restore_at 2 --take-over --yes
  expect 0 ^200 request_layer app:v3 --head
  expect 0 ^206 request_layer app:v2 --range 11000000-11000099
  cmp -n 100 "$work/body" "$(layer_of app:v2)" 0 11000000
  pull app:v1 app:v2 app:v3
}

# A deletion frees the bucket's space (goharbor/harbor#18896), also if an object is already gone (#19234), and spares a shared
# layer (project-zot/zot#2625). An emptied object is not served (#4427).
case_deletion() {
  start_nodes 1
  push app:v1 app:v2 app:v3
  cp -r "$work/app" "$work/other"
  fill_bucket other:v1 other:v4
  evict app:v1 app:v2 app:v3 other:v4
  ask_s3 "$(object_of app:v3)" -X DELETE
  run rm --all app --yes
  expect 0 'keep-for 0s' run gc --deleted --yes
  expect 0 deleted run bucket save --keep-for 0s --no-clones
  expect 22 404 ask_s3 "$(object_of app:v2)" -o /dev/null
  pull other:v1
  ask_s3 "$(object_of other:v4)" -X PUT -d ''
  expect 0 '^(404|503)' request_layer other:v4
}

# With a private CA, pushes (goharbor/harbor#16437), an image's history (#9717) and pruning (#7381) work.
case_private_ca() {
  authority ca
  certificate ca s3 serverAuth IP:127.0.0.1
  free_port
  endpoint=https://127.0.0.1:$port
  spawn tls "$root/bin/balancer" -listen "127.0.0.1:$port" -backends "${server[$store]}" -tls-cert "$work/s3.crt" -tls-key "$work/s3.key"
  start_nodes 1
  expect 1 AWS_CA_BUNDLE apply_bucket
  export AWS_CA_BUNDLE=$work/ca.crt
  start_nodes 2
  fill_bucket app:v1
  expect 0 deleted run bucket save --keep-for 0s --no-clones
  start_nodes 3
  restore_at 3 --take-over --yes
  expect 0 linux/amd64 run inspect app:v1
  pull app:v1
}

# The folder is emptied (velero-io/velero#4421), and later the bucket itself is deleted (distribution/distribution#1726).
case_emptied() {
  use_own_bucket
  start_nodes 1
  fill_bucket app:v1 app:v2
  evict app:v1 app:v2
  pull app:v2
  rclone delete "$store:$folder"
  try_evicting
  has_copies 1 app:v2
  retry 60 expect 1 bucket run status
  expect 1 --rewrite-marker run bucket save
  expect any . run bucket save --rewrite-marker
  has_sound_object app:v2
  expect_broken app:v1
  push app:v1
  run bucket save
  await_health

  rclone purge "$store:${folder%%/*}"
  retry 60 expect 1 bucket run status
  expect 1 'create the bucket|--rewrite-marker' run bucket save
  use_own_bucket "${folder%%/*}"
  run bucket save --rewrite-marker
  await_health
  evict app:v1 app:v2
  pull app:v1 app:v2
}

# An archived object does not keep pruning from others (restic/restic#2382), and can itself be pruned.
case_prune_archived() {
  start_nodes 1
  fill_bucket app:v1 old:v1
  evict app:v1 old:v1
  set_fault archived app:v1
  fail_to_pull
  expect_broken app:v1
  delete_repository old
  expect any deleted run bucket save --keep-for 0s --no-clones
  expect 22 404 ask_s3 "$(object_of old:v1)" -o /dev/null
  has_sound_object app:v1
  delete_repository app
  expect 0 deleted run bucket save --keep-for 0s --no-clones
  await_health
}

# Object Lock refuses no save (kubernetes-sigs/etcd-manager#18), and pruning says that versions keep the space (restic/restic#1725).
case_object_lock() {
  folder=case-$BASHPID/registry
  ask_server "${folder%%/*}" -X PUT -H 'x-amz-bucket-object-lock-enabled: true'
  configure_bucket object-lock '<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>'
  start_nodes 1
  make_layer app:v1 12M
  fill_bucket app:v1 old:v1
  delete_repository old
  expect 0 'noncurrent versions' run bucket save --keep-for 0s --no-clones
  expect 22 404 ask_s3 "$(object_of old:v1)" -o /dev/null
  fill_bucket old:v1
  evict app:v1 old:v1
  pull app:v1 old:v1
  await_health
}

# The saver is killed during pruning (restic/restic#2343), and a pruned layer is pushed again (goharbor/harbor#20131).
# The next save outwaits the lock, and aborts an unfinished upload (distribution/distribution#1948).
case_killed_pruning() {
  local command_timeout=240
  start_nodes 1
  fill_bucket app:v1 old:v1 old:v2
  evict app:v1 old:v1 old:v2
  delete_repository old
  set_fault silent old:v2
  start_saver pruner --keep-for 0s --no-clones
  retry 60 grep 'DELETE .*fault=silent' "$work/proxy.log"
  retry 30 expect 22 404 ask_s3 "$(object_of old:v1)" -o /dev/null
  push old:v1 old:v2
  end pruner KILL || true
  set_fault none
  ask_s3 "$(object_of old:v1)?uploads=" -X POST
  run bucket save --keep-for 0s --no-clones
  expect 0 ListMultipartUploadsResult ask_server "${folder%%/*}?uploads="
  [[ $store == minio ]] || reject_output "$(object_of old:v1)" # MinIO lists no upload by a prefix, and removes it itself
  restart_nodes
  evict app:v1 old:v1 old:v2
  pull app:v1 old:v1 old:v2
  await_health
}

# The server confirms a write, but sends only the start of the object (mlcommons/storage#593).
case_short_write() {
  start_nodes 1
  fill_bucket app:v1
  push app:v2 app:v3
  set_fault broken app:v2
  expect 1 . run bucket save --s3-timeout 5s
  try_evicting
  has_copies 0 app:v3
  has_copies 1 app:v2
  expect 1 'has failed' run bucket status
  set_fault none
  run bucket save
  evict app:v2
  pull app:v2
}

# The copy lands one folder too deep (cobbzilla/s3s3mirror#80), and then in the root of a bucket (generalui/s3p#74).
case_misplaced_copy() {
  local old_folder=$folder
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  use_own_bucket
  rclone copy "$store:$old_folder" "$store:$folder"
  folder=${folder%%/*}
  expect 1 'no file flotilla-backup.json.* lacks 2 of' apply_bucket '' --yes
  rclone delete "$store:$folder"
  rclone sync "$store:$old_folder" "$store:$folder"
  apply_bucket '' --yes
  run bucket save --verify
  rclone delete "$store:$old_folder"
  check_new_place app:v1
}
