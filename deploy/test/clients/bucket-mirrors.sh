# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: layers that only a mirrored image needs.

mirrored=vendor.test/base:v1

# share_mirrored_layer: app:v1 has the layer of an image that was only pulled, and whose upstream is gone.
share_mirrored_layer() {
  start_nodes 2
  push base:v1
  mkdir "$work/vendor.test"
  cp -r "$work/base" "$work/vendor.test"
  cp -r "$work/base" "$work/app"
  start_nodes 1
  run upstream add vendor.test --url "http://${public[2]}"
  pull "$mirrored"
  kill_nodes 2
  fill_bucket app:v1
  evict app:v1
}

# After the deletion of app, the layer outlasts pruning and a restart, is in a backup, and returns before the mesh leaves the bucket.
case_last_copy() {
  share_mirrored_layer
  run upstream set vendor.test --offline
  delete_repository app
  run bucket save --keep-for 0s --no-clones
  restart_nodes
  pull "$mirrored"
  evict app:v1
  run backup "$work/backup.tar"
  evict app:v1
  set_fault down
  apply_bucket 'zones: []' --yes
  expect 1 'still lack' remove_bucket
  set_fault none
  retry 120 remove_bucket
  set_fault down
  pull "$mirrored"
  await_health
  kill_nodes 1
  start_nodes 3
  run restore --yes "$work/backup.tar"
  pull "$mirrored"
}

# The upstream is set offline only after the deletion and its pruning. A take-over brings the layer back too.
case_late_offline() {
  share_mirrored_layer
  delete_repository app
  run bucket save --keep-for 0s --no-clones
  run upstream set vendor.test --offline
  run bucket save --keep-for 0s --no-clones
  pull "$mirrored"
  kill_nodes 1
  start_nodes 3
  restore_at 3 --take-over --yes
  run bucket save --keep-for 0s --no-clones
  pull "$mirrored"
}

# The loss of a last copy's object is reported like that of any other.
case_last_copy_lost() {
  share_mirrored_layer
  run upstream set vendor.test --offline
  delete_repository app
  run bucket save
  ask_s3 "$(object_of app:v1)" -X DELETE
  expect any . run bucket save
  expect 0 '^(404|503)' request_layer "$mirrored"
  retry 60 expect any '^vendor.test/base +v1 ' run broken
}
