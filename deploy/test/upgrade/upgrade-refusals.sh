# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# This build refuses to run beside members outside the support window, and leaves their mesh as it was.

# refuses_start NODE TEXT: this build exits with 2 on the directory of the stopped node, and says the text.
refuses_start() {
  local flotilla=$today log=$work/node$1.log status=0
  mv "$log" "$(mktemp "$log.XXXXXX")"
  node_start "$1"
  timeout 60 tail --pid="${pid[node$1]}" -s 0.1 -f /dev/null || say "node $1 still runs after a minute"
  end "node$1" || status=$?

  tail -n 20 "$log"
  equal "exit code $status" 'exit code 2'
  grep -qF -- "$2" "$log"
  say "this build exits with 2, and says \"$2\"" >"$work/summary"
}

# keeps_level LEVEL: the running nodes have recorded no other level for the stopped one.
keeps_level() {
  has_level "$1"
  say "all members still have level $1" >"$work/summary"
}

# takes_pushes TAG: each node takes an image, and the next node serves it.
takes_pushes() {
  local i
  for i in "${!nodes[@]}"; do
    push_unlisted "${nodes[i]}" later/app "$1-$i"
    walk "${public[nodes[i - 1]]}" later/app "$1-$i"
  done
  say "${#nodes[@]} nodes take pushes, and serve those of another" >"$work/summary"
}

# check_refusal LEVEL TEXT: node 3 of the release's running mesh tries this build, and then returns to the release.
check_refusal() {
  stop_node 3
  FLOTILLA_FEATURE_LEVEL='' try refused refuses_start 3 "$2"
  try refused-level keeps_level "$1"
  restart 3
  try refused-pushes takes_pushes refused
}

# refuses_low_level: this build cannot be held below the support window.
refuses_low_level() {
  local status=0
  timeout 30 "$today" serve --feature-level 11 --data "$work/unused" --advertise 127.0.0.1 \
    --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0 2>"$work/refusal" || status=$?

  cat "$work/refusal"
  equal "exit code $status" 'exit code 2'
  grep -qE 'feature.level' "$work/refusal"
  say "--feature-level 11 exits with 2" >"$work/summary"
}

# check_held_refusal: the last release is outside the window while it is held at level 11. Stopping all nodes helps.
check_held_refusal() {
  local node flotilla=$released asking=()
  try low-level refuses_low_level

  local -x FLOTILLA_FEATURE_LEVEL=11
  mesh_start --replicas 2
  check_refusal 11 --feature-level
  stop_all

  unset FLOTILLA_FEATURE_LEVEL
  flotilla=$today
  start_all
  for node in "${nodes[@]}"; do await_writes "$node"; done
  try unheld-pushes takes_pushes unheld
  mesh_stop
}
