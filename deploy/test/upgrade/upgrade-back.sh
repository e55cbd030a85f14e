# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The way back: a mesh is upgraded with its feature level held, and returns to the last release with everything that
# was pushed meanwhile. The release also restores a backup of the upgraded mesh.

# one_repository: a repository of the release's backup comes back into a mesh that is in use.
one_repository() {
  local repository
  push 1 team/signed newer >/dev/null
  sed -n 's|/blobs/.*||p' "$work/pushed" | sort -u | while read -r repository; do
    manage restore --repo "$repository" "$work/backup.tar" --yes </dev/null
  done
  served 2 "$work/pushed"
  get "http://${public[3]}/v2/team/signed/referrers/$(<"$work/subject")" "$work/list"
  equal "$(jq '.manifests | length' "$work/list")" 2
}

# works_at_held_level: all nodes are upgraded and hold the level. They take pushes and a pin, and make a backup.
works_at_held_level() {
  has_level "$level"
  manage status --json | jq -e 'all(.members[]; .levelHeld)'

  one_repository
  manage pin add --zone default --repo 'held/**'
  push 1 held/app v1
  push 2 held/app v1
  push 3 held/app large '' ',"annotations":{"note":"'"$(head -c 300000 /dev/zero | tr '\0' x)"'"}'
  manage backup --with-blobs - >"$work/held.tar"
  say "at level $level, the mesh takes pushes and each repository of the release's backup" >"$work/summary"
}

# undone: the release serves everything that the upgraded nodes stored, and takes pushes.
undone() {
  local node
  push 1 held/app after
  for node in "${nodes[@]}"; do served "$node" "$work/pushed"; done
  manage pin list | grep -F 'held/**'
  say "the release serves all $(wc -l <"$work/pushed") blobs and names at every node" >"$work/summary"
}

# check_way_back needs the backup of start_filled_mesh.
check_way_back() {
  local node nodes=(1 2 3) flotilla=$released asking=()
  mesh_start --replicas 2

  local -x FLOTILLA_FEATURE_LEVEL=$level FLOTILLA_FAILURE_DOMAIN=rack
  flotilla=$today
  for node in "${nodes[@]}"; do restart "$node"; done
  add_accounts # sites need them
  try held-lifecycle fill_lifecycle undone held-backup
  try held works_at_held_level
  cp "$work/pushed" "$work/pushed.held"

  flotilla=$released
  for node in "${nodes[@]}"; do restart "$node"; done
  try undone undone
  try undone-lifecycle lifecycle_holds undone 2
  mesh_stop

  nodes=(1) asking=()
  mv "$work/pushed.held" "$work/pushed"
  mesh_start
  manage restore "$work/held.tar" --yes >"$work/restore.out"
  asking=(-u 'root:a secret of root')
  try held-backup undone
  try held-backup-lifecycle lifecycle_holds held-backup 1
  mesh_stop
}
