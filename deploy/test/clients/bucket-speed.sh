# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# The case "speed" of bucket.sh: one node with default settings, and a bucket at 60 ms a request and 70 MB/s a connection.
# The layer has BUCKET_MIB (640), times of pulls are medians of BUCKET_ROUNDS (3), and saves have BUCKET_BLOBS (2400) blobs.

# start_on_disk: unlike start_nodes, it uses the real disk, which it empties.
start_on_disk() {
  kill_nodes 1
  rm -rf "$work/data"
  as_reader mesh_start
}

# empty_disk leaves all blobs only in the bucket.
empty_disk() {
  start_on_disk
  restore_at 1 --take-over --yes
  await_health
}

compute() { awk "BEGIN { printf \"%.2f\", $1 }"; }

median_of() { sort -n "$work/$1" | awk '{ values[NR] = $1 } END { printf "%.2f", values[int((NR + 1) / 2)] }'; }

# record_figure TEXT VALUE OPERATOR GOAL
record_figure() { say "$1: $2, goal $3 $4: $(judge_goal "${@:2}" || true)" >>"$work/verdicts"; }

# time_direct_get OBJECT: goes through the proxy, like a node.
time_direct_get() {
  local -A server=(["$store"]=${endpoint#http://})
  ask_s3 "$1" -o /dev/null -w '%{time_total}\n'
}

measure_pulls() {
  local mib=${BUCKET_MIB:-640} round object path direct pulled
  start_on_disk
  apply_bucket
  "$root/bin/puller" -shape 1 -push $((mib << 20)) "http://${public[1]}/v2/app" v1
  run bucket save
  get "http://${public[1]}/v2/app/manifests/v1" "$work/manifest"
  object=blobs/$(jq -r '.layers[0].digest' "$work/manifest")
  path=v2/app/$object
  ask -sSf --range -51 -o "$work/footer" "http://${public[1]}/$path"

  set_fault distant
  for ((round = 0; round < ${BUCKET_ROUNDS:-3}; round++)); do
    empty_disk
    time_direct_get "${object/://}" >>"$work/direct"
    ask -sSf -o /dev/null -w '%{time_total}\n' "http://${public[1]}/$path" >>"$work/whole"
    empty_disk
    ask -sSf --range -51 -o "$work/received" -w '%{time_total}\n' "http://${public[1]}/$path" >>"$work/end"
    cmp "$work/footer" "$work/received"
  done
  set_fault none

  direct=$(median_of direct)
  pulled=$(median_of whole)
  record_figure "speed of an evicted layer of $mib MiB ($pulled s), as a share of a direct GET's ($direct s)" "$(compute "$direct / $pulled")" '>=' 0.9
  record_figure "seconds for its last 51 bytes" "$(median_of end)" '<=' 0.5
}

# count_idle_bytes: prints what a save downloads from the bucket, without headers.
count_idle_bytes() {
  : >"$work/proxy.log"
  run bucket save >/dev/null || return
  awk '$3 == "sent" { bytes += $4 } END { print bytes }' "$work/proxy.log"
}

# measure_saves: 0.8.0 fills the bucket, so that both versions save the same mesh.
measure_saves() {
  local blobs=${BUCKET_BLOBS:-2400} image before after began seconds deleted
  folder+=-saves
  flotilla=$BASELINE start_on_disk
  apply_bucket
  for ((image = 0; image < blobs / 10; image++)); do # nine layers and a config
    "$root/bin/puller" -shape 9 -push 9000 "http://${public[1]}/v2/app" "v$image"
  done
  flotilla=$BASELINE run bucket save
  set_fault distant
  before=$(flotilla=$BASELINE count_idle_bytes)
  restart_nodes
  await_health
  run bucket save
  after=$(count_idle_bytes)
  record_figure "bytes of an idle save of $blobs blobs ($after), as a share of those of 0.8.0 ($before)" "$(compute "$after / $before")" '<=' 0.5

  delete_repository app 2>&1
  began=${EPOCHREALTIME/,/.}
  run bucket save --keep-for 0s --no-clones
  seconds=$(compute "${EPOCHREALTIME/,/.} - $began")
  deleted=$(grep -c 'DELETE .*/blobs/' "$work/proxy.log")
  equal "$(rclone lsf -R --files-only "$store:$folder/blobs" | wc -l) objects" '0 objects'
  record_figure "pruned objects a second ($deleted in a save of $seconds s)" "$(compute "$deleted / $seconds")" '>=' 100
}

case_speed() {
  local command_timeout=600
  every=()
  nodes=(1)
  measure_pulls >"$work/steps.log"
  measure_saves >>"$work/steps.log"
  cat "$work/verdicts"
  ! grep -q MISSED "$work/verdicts" || die "a goal was missed"
}
