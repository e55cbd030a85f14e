# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# The case "speed" of bucket.sh: meshes of one and three nodes beside CNCF distribution, all with default settings and on the same
# server. Each of BUCKET_ROUNDS (9) has new images of BUCKET_MIB (24) in four layers.

declare -A address=() # HOST:PORT by the name of a contender
speed_layers=4

# start_distribution NAME DISABLES_REDIRECTS
start_distribution() {
  free_port
  address[$1]=127.0.0.1:$port
  cat >"$work/$1.yaml" <<YAML
version: 0.1
http: {addr: "${address[$1]}"}
storage:
  cache: {blobdescriptor: inmemory} # as in the file that its image has
  redirect: {disable: $2}
  s3: {region: us-east-1, regionendpoint: "$endpoint", forcepathstyle: true, bucket: backups, rootdirectory: /$1, accesskey: key, secretkey: long-secret}
YAML
  spawn "$1" env OTEL_TRACES_EXPORTER=none "${DISTRIBUTION:-registry}" serve "$work/$1.yaml"
  await 30 curl -sf "http://${address[$1]}/v2/" || die "distribution does not start; $(tail -n 5 "$work/$1.log")"
}

# select_mesh NAME NODE...
select_mesh() {
  folder=backups/$1
  nodes=("${@:2}")
}

# start_contender NAME NODE...: unlike start_nodes, it uses the real disk.
start_contender() {
  select_mesh "$@"
  as_reader mesh_start
  address[$1]=${public[$2]}
}

# empty_disks NAME NODE...: leaves all blobs only in the bucket, without a change of settings.
empty_disks() {
  select_mesh "$@"
  run bucket save
  kill_nodes "${nodes[@]}"
  rm -r "${nodes[@]/#/$work/data/}"
  start_contender "$@"
  restore_at "$2" --take-over --yes
  await_health
}

# transfer HOST:PORT TAG FLAGS...: prints the nanoseconds of a pull or push. The clock starts once the client is loaded.
transfer() {
  "$root/bin/puller" -at $((${EPOCHREALTIME/[.,]/} * 1000 + 100000000)) -shape "$speed_layers" "${@:3}" "http://$1/v2/app" "$2" | awk '{ print $NF }'
}

# measure_rounds KIND FLAGS...: each round begins with another contender.
measure_rounds() {
  local names=("${!address[@]}") round turn name
  for ((round = 0; round < ${BUCKET_ROUNDS:-9}; round++)); do
    for turn in "${!names[@]}"; do
      name=${names[(round + turn) % ${#names[@]}]}
      transfer "${address[$name]}" "v$round" "${@:2}" >>"$work/$1.$name"
    done
  done
}

# start_cache NAME ORIGIN: all processes share the cores, so a cache that only hashes and stores shows what a node can reach.
start_cache() {
  free_port
  address[$1]=127.0.0.1:$port
  mkdir "$work/$1"
  spawn "$1" "$root/bin/barecache" -listen "${address[$1]}" -origin "${address[$2]}" -folder "$work/$1"
  await 30 curl -sf "http://${address[$1]}/v2/" || die "the cache does not start; $(tail -n 5 "$work/$1.log")"
}

# start_floors: with three nodes, most layers pass through two of them.
start_floors() {
  start_cache floor-one-node redirects
  start_cache relay redirects
  start_cache floor-three-nodes relay
  unset 'address[relay]'
}

# median_speed KIND NAME: in MiB/s.
median_speed() { sort -n "$work/$1.$2" | awk -v mib="$mib" '{ ns[NR] = $1 } END { printf "%.1f", mib * 1e9 / ns[int((NR + 1) / 2)] }'; }

# judge_speed KIND GOAL: compares each mesh with each distribution.
judge_speed() {
  local mesh rival ours theirs ratio verdict floor
  for mesh in one-node three-nodes; do
    for rival in redirects no-redirects; do
      ours=$(median_speed "$1" "$mesh")
      theirs=$(median_speed "$1" "$rival")
      ratio=$(awk "BEGIN { printf \"%.2f\", $ours / $theirs }")
      verdict=$(judge_goal "$ratio" '>=' "$2" || true)
      if [[ $1 != push && $verdict == *MISSED* ]]; then
        floor=$(median_speed "$1" "floor-$mesh")
        verdict="missed; the floor of $floor MiB/s: $(judge_goal "$ours" '>=' "$floor" || true)"
      fi
      printf '%-8s %-12s %7s MiB/s; distribution, %-13s %7s MiB/s; %5s times, goal %s: %s\n' "$1" "$mesh" "$ours" "$rival" "$theirs" "$ratio" "$2" "$verdict"
    done
  done
}

# check_shared_gets: all nodes pull an evicted image at once, through the proxy.
check_shared_gets() {
  local clients=() client layer
  for i in "${nodes[@]}"; do
    transfer "${public[i]}" shared >/dev/null &
    clients+=($!)
  done
  for client in "${clients[@]}"; do wait "$client"; done
  get "http://${address[three-nodes]}/v2/app/manifests/shared" "$work/manifest"
  for layer in $(jq -r '.layers[].digest' "$work/manifest"); do
    equal "$(grep -c "GET .*${layer#*:}" "$work/proxy.log") GET of $layer" "1 GET of $layer"
  done
  say "three nodes at once: one GET for each of $speed_layers layers"
}

case_speed() {
  local mib=${BUCKET_MIB:-24} proxy=$endpoint
  every=()
  endpoint=http://${server[$store]}
  {
    start_distribution redirects false
    start_distribution no-redirects true
    start_contender one-node 1
    apply_bucket
    start_contender three-nodes 2 3 4
    apply_bucket
    measure_rounds push -push $((mib << 20))
    transfer "${address[three-nodes]}" shared -push $((mib << 20))
    empty_disks one-node 1
    empty_disks three-nodes 2 3 4
    start_floors
    measure_rounds evicted
    measure_rounds cached
    endpoint=$proxy apply_bucket '' --yes
  } >"$work/steps.log"
  "${DISTRIBUTION:-registry}" --version
  {
    judge_speed push 1.5
    judge_speed evicted 0.9
    judge_speed cached 1.5
  } | tee "$work/verdicts"
  check_shared_gets
  ! grep -q MISSED "$work/verdicts" || die "a goal was missed"
}
