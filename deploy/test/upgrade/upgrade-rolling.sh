# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part "mesh" for the last release: three nodes are upgraded one by one while clients push and pull. Nothing may be
# lost or change, and logins, uploads and the commands of either build go on working.

# commands BINARY NODE: its commands work with that node.
commands() {
  local flotilla=$1 to=(--server "http://${public[$2]}")
  await 20 manage status "${to[@]}" || manage status "${to[@]}"
  await 20 manage pin status "${to[@]}" || manage pin status "${to[@]}"
  manage where team/foreign:small "${to[@]}"
  manage user list "${to[@]}"
  manage gc --dry-run "${to[@]}"
  manage get "${to[@]}" >"$work/policy"
  manage apply -f "$work/policy" "${to[@]}" | grep -x 'nothing changes'
  manage robot add probe --expires 1h "${to[@]}"
  manage robot rotate probe "${to[@]}"
  manage robot remove probe "${to[@]}"
  say "the commands of one build work with a node of the other" >"$work/summary"
}

# mixed NODE: what must hold once the nodes up to this one are upgraded.
mixed() {
  local node
  for node in "${nodes[@]}"; do served "$node" "$work/acknowledged"; done
  logins
  finish_upload "$1"
  commands "$released" "$1"
  commands "$today" "$(($1 % 3 + 1))"
  [[ ! -e $work/wrong ]] || { cat "$work/wrong" && return 1; }
  say "$(wc -l <"$work/acknowledged") blobs and names at every node, old and new; $(wc -l <"$work/pulls") pulls, $(wc -l <"$work/repeated") requests repeated" >"$work/summary"
}

# policies_shared NODE: this upgraded node and node 3, which runs the release, apply the same changes.
policies_shared() {
  local node to
  for node in "$1" 3; do
    to=(--server "http://${public[node]}")
    manage apply -f - --dry-run "${to[@]}" <<<'retention: [{repositories: [aging/app], newest: 1}]'
    manage quota set 'aging/**' 1GiB "${to[@]}"
    manage tag aging/app:old1 promoted/app:v1 "${to[@]}"
    walk "${public[node % 3 + 1]}" promoted/app v1
    manage rm --yes --all promoted/app "${to[@]}"
    push_unlisted "$node" brief/app single
    manage rm --yes 'brief/app:s*' "${to[@]}"
    manage quota remove 'aging/**' "${to[@]}"
  done
  await 30 replicas_agree || replicas_agree
  say "old and new nodes take quotas, promotion and rm of many, and have the same metadata" >"$work/summary"
}

# upgrade_node NODE
upgrade_node() {
  log_in
  restart "$1"
  try "node$1-upgraded" mixed "$1"
  try "node$1-mirrors" mirrors "$1"
  try "node$1-lifecycle" lifecycle_holds "node$1" "$1"
  (($1 < 3)) || return 0

  touch "$work/paused" # replicas can be compared only at the same log entry
  try "node$1-policies" policies_shared "$1"
  rm "$work/paused"
}

check_rolling_upgrade() {
  local node
  start_filled_mesh node1 node2 node3 restored
  fields >"$work/fields.released"
  figures >"$work/figures.released"
  begin_uploads # after fields, because an upload that has paused for a minute adds a field to the status
  try before-upgrade commands "$today" 3

  start_load
  flotilla=$today
  for node in "${nodes[@]}"; do upgrade_node "$node"; done
  stop_load

  try upgraded same "${nodes[@]}"
  try pages pages
  fields >"$work/fields.today"
  figures >"$work/figures.today"
  try fields kept fields
  try figures kept figures
  try policies policies_work
  try identity identity_works
  check_expiry
  mesh_stop
}
