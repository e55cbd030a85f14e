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
