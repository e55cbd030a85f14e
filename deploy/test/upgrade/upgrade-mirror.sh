# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The upstream and the sync of the mesh that upgrade-fill.sh fills.

start_upstream() {
  free_port && upstreams=127.0.0.1:$port
  spawn upstreams "$fake_registry" -listen "$upstreams" -only harbor.example -layers 30000 \
    cached synced node1 node2 node3
}

# add_upstream mirrors a fake registry with a password, and syncs its image "synced". The images "node1" to "node3" stay
# uncached until that node is upgraded.
add_upstream() {
  local username
  await 30 curl -sf -o "$work/upstream.images" "http://$upstreams/"
  username=$(curl -sf "http://$upstreams/harbor.example/username")
  curl -sf "http://$upstreams/harbor.example/password" |
    manage upstream add harbor.example --url "$(awk '{ print $2; exit }' "$work/upstream.images")" --username "$username" --password-stdin
  pull_mirrored cached
  manage sync add "$(mirrored_name synced):v1"
  await 60 is_synced || { manage sync status && return 1; }
}

# mirrored_name IMAGE: the repository in the mesh for an image of the fake registry.
mirrored_name() { awk -v image="/$1\$" '$3 ~ image { print $1 "/" $3 }' "$work/upstream.images"; }

# pull_mirrored IMAGE: every node serves the whole image with the digest that it has at the upstream.
pull_mirrored() {
  local node name
  name=$(mirrored_name "$1")
  for node in "${nodes[@]}"; do
    walk "${public[node]}" "$name" v1 >"$work/walked"
    equal "$(head -n 1 "$work/walked")" "manifest $(awk -v name="$name" '$1 "/" $3 == name { print $4 }' "$work/upstream.images")"
  done
}

# is_synced [TIME]: the sync is current, by another run than the one that succeeded at TIME.
is_synced() { manage sync status --json | jq -e --arg time "${1:-}" '.syncs[0] | .state == "current" and .succeeded != $time'; }

# mirrors NODE: once the nodes up to this one are upgraded, they still fetch with the stored password and run the sync.
mirrors() {
  local succeeded
  pull_mirrored "node$1"
  pull_mirrored cached

  # The sync is behind, and the command exits with 1, if the mesh has counted its blobs while their holder was stopped.
  succeeded=$({ manage sync status --json || (($? == 1)); } | jq -er '.syncs[0].succeeded')
  manage sync run "$(mirrored_name synced)"
  await 60 is_synced "$succeeded" || { manage sync status && return 1; }
  equal "downloaded again: $(manage sync status --json | jq '.syncs[0].bytes')" 'downloaded again: 0'
  pull_mirrored synced
  say "every node serves a new, a cached and a synced image of the upstream" >"$work/summary"
}
