# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part of upgrade.sh for a mesh with a bucket, which is in the memory of s3proxy. The nodes evict all that they may.
# Node 4 is the upstream of vendor.test/base:v0.

# push_layer NODE NAME VERSION: a smaller layer would be evicted only after ten seconds.
push_layer() {
  mkdir -p "$work/$2"
  head -c 1100K /dev/urandom >"$work/$2/layer.$3"
  push_version "$@"
}

# is_evicted FILE...: no disk of the mesh has these layers.
is_evicted() {
  local file digest
  for file; do
    digest=$(hash "$file")
    equal "copies: $(find "${nodes[@]/#/$work/data/}" -path '*/blobs/*' -name "${digest#*:}")" 'copies: ' || return
  done
}

await_eviction() { await 90 is_evicted "$@" || is_evicted "$@"; }

# pull_everywhere REPOSITORY TAG...
pull_everywhere() {
  local node tag
  for node in "${nodes[@]}"; do
    for tag in "${@:2}"; do walk "${public[node]}" "$1" "$tag"; done
  done
}

# save_and_prune BINARY NODE
save_and_prune() { flotilla=$1 manage bucket save --keep-for 0s --no-clones --json --server "http://${public[$2]}"; }

# list_bucket_fields: the fields of a save and of the status, in JSON.
list_bucket_fields() {
  save_and_prune "$flotilla" 1 | jq -r 'paths | "save: " + join(".")'
  manage bucket status --json | jq -r 'paths | "status: " + join(".")'
}

# fill_bucket leaves two images only in the bucket. The mirrored one has shared its layer with a deleted image, for which
# 0.8.0 removes the layer's mark.
fill_bucket() {
  manage apply -f - <<<"bucket: {url: 's3://bucket/registry', endpoint: '$AWS_ENDPOINT_URL'}"
  manage upstream add vendor.test --url "http://${public[4]}"
  walk "${public[1]}" vendor.test/base v0
  manage upstream set vendor.test --offline
  push_version 1 base 0
  push_layer 1 cold 0
  manage bucket save
  list_bucket_fields >"$work/bucket-fields.released"
  await_eviction "$work"/{base,cold}/layer.0
  manage rm --all base --yes
  manage gc --deleted --yes
  ((level != 11)) || send 404 "${asking[@]}" "http://${public[1]}/v2/vendor.test/base/blobs/$(hash "$work/base/layer.0")"
  say "only the bucket has the layers of a pushed and a mirrored image" >"$work/summary"
}

# bucket_works VERSION BINARY: the savers of this build and of the binary take turns, and all nodes serve what they saved.
bucket_works() {
  push_layer 1 cold "$1"
  save_and_prune "$today" 1
  save_and_prune "$2" 1
  save_and_prune "$today" 3
  await_eviction "$work"/cold/layer.*
  pull_everywhere cold v0 "v$1"
  await 30 replicas_agree || replicas_agree
  say "the savers save and prune, and all nodes serve evicted layers and have the same metadata" >"$work/summary"
}

last_copy_returns() {
  pull_everywhere vendor.test/base v0
  list_bucket_fields >"$work/bucket-fields.today"
  manage bucket save --verify
  pull_everywhere vendor.test/base v0
  equal "$(manage bucket status --json | jq .unsavedBlobs)" 0
  say "every node serves the mirrored image, also after pruning" >"$work/summary"
}

upgrade_bucket_rolling() {
  restart 1
  restart 2
  try mixed-bucket bucket_works 1 "$released"
  flotilla=$released restart 1
  try undone-bucket bucket_works 2 "$released"

  restart 1
  restart 3
  try last-copy last_copy_returns
  try upgraded-bucket bucket_works 3 "$released"
  try bucket-fields kept bucket-fields
}

upgrade_bucket_stopped() {
  local node
  stop_all
  start_all
  for node in "${nodes[@]}"; do await_writes "$node"; done
  try last-copy last_copy_returns
  try upgraded-bucket bucket_works 1 "$today"
}

# check_bucket UPGRADE: fills a mesh of the release, and upgrades it with one of the two functions above.
check_bucket() {
  local nodes=(4) flotilla=$released asking=() every=()
  unset "${!AWS_@}" # the user's own keys and servers
  free_port
  local -x AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=long-secret
  spawn s3 "$fake_s3" -listen "127.0.0.1:$port"
  mesh_start
  push_layer 4 base 0

  nodes=(1 2 3)
  every=(--min-free 100%)
  mesh_start
  add_accounts # replicas_agree needs an admin
  try released-bucket fill_bucket
  end node4
  unset 'public[4]'

  flotilla=$today
  "$1"
  mesh_stop
  end s3 || true # it does not handle the signal
}
