# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# A mesh of the part "defaults" without accounts. Its three zones have never set "survive", its nodes have misspelt
# settings, and its backup has no blobs.

# configure_zones [LINE]: gives each node a zone of its own, in a file for --config that also has this line.
configure_zones() {
  local node
  for node in "${nodes[@]}"; do
    printf '%s\n' "zone: zone$node" "$@" >"$work/config$node.yaml"
    own[node]=--config=$work/config$node.yaml
  done
}

# with_misspelt_variable COMMAND...: only the nodes that the command starts have it, as in a unit's environment file.
with_misspelt_variable() { FLOTILLA_APLY=$work/absent.yaml "$@"; }

# answers_strangers PULL UPLOAD: every node gives these codes to clients at another address, and behind a proxy.
answers_strangers() {
  local node url
  for node in "${nodes[@]}"; do
    url=http://${public[node]}/v2/team/app
    send "$1" "${stranger[@]}" "$url/manifests/v1" || return
    send "$1" "${proxied[@]}" "$url/manifests/v1" || return
    send "$2" "${stranger[@]}" -X POST "$url/blobs/uploads/" || return
    send "$2" "${proxied[@]}" -X POST "$url/blobs/uploads/" || return
  done
}

survives_node() { equal "$(manage settings --json | jq -r .survive)" node; }

fill_open_mesh() {
  push 1 team/app v1
  manage backup "$work/metadata.tar"
  survives_node
  answers_strangers 200 202
  say "three zones without accounts serve strangers, and have made a backup without blobs" >"$work/summary"
}

stays_open() {
  answers_strangers 200 202
  survives_node
  survives_load
}

names_open_states() {
  warns mesh-open .
  warns setting-unknown htpassword
  warns setting-unknown FLOTILLA_APLY
  read_status | jq -e '.votes.summary | test("any one zone") | not'
  say "status names the open mesh and both misspelt settings, and promises no zone's loss" >"$work/summary"
}

takes_changes_while_open() {
  manage settings set keep-releases 7 --yes
  manage apply -f - <<<'settings: {keepDeleted: 7d}'
  warns mesh-open .

  reapplies "$released"
  reapplies "$today"
  answers_strangers 200 202
  survives_node
  say "other settings change, and the mesh stays open and keeps \"survive node\"" >"$work/summary"
}

# obeys_setting_open: either answer of the operator ends the warning.
obeys_setting_open() {
  local asking=()
  answers_strangers 200 202

  manage settings set open false --yes
  eventually answers_strangers 401 401
  eventually lacks_warning mesh-open
  walk "${public[2]}" team/app v1

  manage settings set open true --yes
  eventually answers_strangers 200 202
  eventually lacks_warning mesh-open
  say "a new member is open too; the setting closes and opens all four nodes" >"$work/summary"
}

restores_metadata() {
  fails_with --allow-incomplete restore "$work/metadata.tar" --yes
  manage restore "$work/metadata.tar" --allow-incomplete --yes
  manage tags team/app | grep -w v1
  survives_node

  answers_strangers 401 401
  say "three new zones take the backup without blobs, with its tags and \"survive node\"" >"$work/summary"
}

check_open_mesh() {
  local node nodes=(1 2 3) flotilla=$released own=() asking=("${stranger[@]}")
  configure_zones "htpassword: $work/absent"
  with_misspelt_variable mesh_start
  try open-released fill_open_mesh

  start_load
  asking=("${proxied[@]}")
  spawn proxied pulling

  # The nodes hold their level, because they return to the release below.
  flotilla=$today
  for node in "${nodes[@]}"; do
    FLOTILLA_FEATURE_LEVEL=$level with_misspelt_variable restart "$node"
    try "open-node$node" stays_open
  done
  try open-status names_open_states
  try open-changes takes_changes_while_open

  flotilla=$released
  for node in "${nodes[@]}"; do with_misspelt_variable restart "$node"; done
  stop_load
  end proxied 0
  try open-undone stays_open

  flotilla=$today
  stop_all
  start_all
  add_node 4
  try open-setting obeys_setting_open
  mesh_stop

  nodes=(1 2 3) asking=()
  configure_zones
  mesh_start
  try open-restored restores_metadata
  mesh_stop
}

# add_node NODE: a new member joins.
add_node() {
  free_port && public[$1]=127.0.0.1:$port
  free_port && peer[$1]=127.0.0.1:$port
  free_port && gossip[$1]=127.0.0.1:$port
  nodes+=("$1")
  node_start "$1"
  await_writes "$1"
}
