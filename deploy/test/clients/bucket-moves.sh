# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: moves to another bucket or server.

# download_folder NAME, upload_folder NAME: copy the case's folder to $work/NAME, and back to where it is by then.
download_folder() { rclone copy "$store:$folder" "$work/$1"; }
upload_folder() { rclone copy "$work/$1" "$store:$folder"; }

# check_new_place IMAGE...: the layers are read from there without returning to the disks first, and saves and pruning go on.
check_new_place() {
  await_health
  has_copies 0 "$@"
  restart_nodes
  pull "$@"
  push later:v1
  expect 0 deleted run bucket save --keep-for 0s --no-clones
  has_sound_object later:v1
  evict later:v1 "$@"
  pull later:v1 "$@"
}

# The saver runs during the copy to a second server (rubyforgood/human-essentials#5057), and the second copy cuts an object
# short. The move succeeds with the third.
case_move_server() {
  reader_key=(AWS_ACCESS_KEY_ID=key) # both servers know it
  start_nodes 1
  fill_bucket app:v1
  download_folder early
  fill_bucket app:v2
  evict app:v1 app:v2
  download_folder complete
  use_own_server
  upload_folder early
  expect 1 'lacks 2 of .* 4 saved' apply_bucket '' --yes
  expect 1 'lacks 2 of' apply_bucket '' --dry-run
  expect 1 'lacks 2 of' apply_bucket '' --yes --accept-missing 1
  upload_folder complete
  ask_s3 "$(object_of app:v1)" -X PUT -d short
  expect 1 'lacks 1 of' apply_bucket '' --yes
  upload_folder complete
  expect 0 bucket apply_bucket '' --yes
  check_new_place app:v1 app:v2
}

# The copy has another name (goharbor/harbor#17541), and the old server is gone. The running saver follows.
case_move_bucket() {
  start_nodes 1 2 3
  fill_bucket app:v1 app:v2
  evict app:v1 app:v2
  download_folder copy
  start_saver watcher --watch --every 10s
  start_proxy
  push unsaved:v1
  use_own_bucket layers-new
  upload_folder copy
  expect 0 layers-new apply_bucket '' --yes
  retry 90 has_sound_object unsaved:v1
  end watcher
  check_new_place app:v1 app:v2
}

# The copy has skipped objects (rclone/rclone#452), and the operator accepts that. A disk still has one of them.
case_move_with_loss() {
  start_nodes 1
  fill_bucket app:v1 app:v2 app:v3
  evict app:v1 app:v2 app:v3
  pull app:v3
  download_folder copy
  rm "$work/copy/$(object_of app:v2)" "$work/copy/$(object_of app:v3)"
  folder+=-new
  upload_folder copy
  expect 1 '--accept-missing 2' apply_bucket '' --yes
  expect 0 bucket apply_bucket '' --yes --accept-missing 2
  try_evicting
  has_copies 1 app:v3
  expect_broken app:v2
  push app:v2
  run bucket save
  evict app:v2 app:v3
  check_new_place app:v1 app:v2 app:v3
}

# lose_server: the server is gone for good, with the only copy of app:v1.
lose_server() {
  start_nodes 1
  fill_bucket app:v1 app:v2
  evict app:v1 app:v2
  pull app:v2
  start_proxy
}

# accept_missing COMMAND...: the command is refused, and succeeds with the flag that it prints.
accept_missing() {
  expect 1 --accept-missing "$@"
  [[ $(<"$work/output") =~ --accept-missing\ ([0-9]+) ]]
  expect 0 bucket "$@" --accept-missing "${BASH_REMATCH[1]}"
}

case_move_to_empty() {
  lose_server
  folder+=-new
  accept_missing apply_bucket '' --yes
  expect_broken app:v1
  push app:v1
  run bucket save
  evict app:v1 app:v2
  check_new_place app:v1 app:v2
}

case_leave_with_loss() {
  local old_endpoint=$endpoint
  lose_server
  endpoint=$old_endpoint apply_bucket 'zones: []' --yes
  accept_missing remove_bucket
  expect_broken app:v1
  push app:v1
  pull app:v1 app:v2
  await_health
}

# The copy is sound, while the old bucket has got a damaged object and a lifecycle rule since.
case_move_from_faults() {
  use_own_bucket
  start_nodes 1
  make_layer app:v1 4M
  fill_bucket app:v1
  evict app:v1
  download_folder copy
  damage_files app:v1
  set_rule "$(print_filter '')$expiry"
  expect any . run bucket save --verify
  folder=backups/sound-copy
  upload_folder copy
  apply_bucket '' --yes
  run bucket save
  await_health
  pull app:v1
}

# A repeated "rclone copy" leaves snapshots in the copy that the mesh has pruned meanwhile. They are not a clone's.
case_move_after_pruning() {
  start_nodes 1
  fill_bucket app:v1
  download_folder copy
  run bucket save --keep-for 0s --no-clones
  run bucket save
  evict app:v1
  download_folder copy
  folder+=-new
  upload_folder copy
  apply_bucket '' --yes
  check_new_place app:v1
}

# The copy has all blobs, but has not reached the snapshots yet. Status must not claim a save that no take-over would find.
case_move_without_snapshots() {
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  download_folder copy
  rm -r "$work/copy/snapshots"
  folder+=-new
  upload_folder copy
  apply_bucket '' --yes
  equal "$(run bucket status --json | jq .savedAt)" null
  run bucket save
  check_new_place app:v1
}
