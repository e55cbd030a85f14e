# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part "mesh" for the releases before the last: all three nodes stop, and this build opens their directories. A
# copy of the directories then starts without node 3, which never returns.

# reaches_level: all members have announced this build's level.
reaches_level() {
  await 30 has_level "$today_level" || has_level "$today_level"
  say "${#nodes[@]} members have level $today_level" >"$work/summary"
}

# sessions_continue: the logins and uploads that began with the release go on.
sessions_continue() {
  local node
  logins
  for node in "${nodes[@]}"; do finish_upload "$node"; done
  say "tokens, passwords, rules and unfinished uploads of the release work at every node" >"$work/summary"
}

check_all_return() {
  local node
  start_all
  for node in "${nodes[@]}"; do await_writes "$node"; done
  try level reaches_level
  try sessions sessions_continue
  try upgraded same "${nodes[@]}"
  try pushes takes_pushes upgraded

  if ((level >= 6)); then try mirrors mirrors 1; fi
  if ((level >= 8)); then try lifecycle lifecycle_holds upgraded 1; fi
  try pages pages
  try policies policies_work
  check_expiry
  mesh_stop
}

# logins_work: passwords work, and the token that one node issues works at the other.
logins_work() {
  local node url token
  for node in 1 2; do
    url=http://${public[node]}
    send 200 -u "builder:$(<"$work/builder.secret")" "$url/v2/team/index/tags/list"
    send 401 -u 'ann:another secret' "$url/v2/team/index/tags/list"
    send 200 -u 'ann:a secret of ann' "$url/token?service=flotilla&scope=repository:team/index:pull"
    token=$(jq -er .token "$sent")
    send 200 -H "Authorization: Bearer $token" "http://${public[3 - node]}/v2/team/index/manifests/v1"
  done
  say "two nodes check passwords and issue tokens" >"$work/summary"
}

# names_missing_member FILE: the refusal names node 3, and says what to do.
names_missing_member() {
  if grep -qF node3 "$1" && grep -qF 'flotilla remove' "$1"; then return; fi
  say "the refusal lacks node3 or \"flotilla remove\": $(<"$1")"
  return 1
}

# is_unavailable CURL-ARGUMENTS...: the request gets 503 because of node 3.
is_unavailable() {
  equal "$(ask -sS --max-time 30 -o "$sent" -w '%{http_code}' "$@")" 503 && names_missing_member "$sent"
}

# refuses_changes: the level is too low for any change while node 3 is missing.
refuses_changes() {
  local node url
  for node in 1 2; do
    url=http://${public[node]}
    await 30 is_unavailable "$url/readyz?write" || is_unavailable "$url/readyz?write"
    is_unavailable --data-binary "@$work/moving" "$url/v2/later/app/blobs/uploads/?digest=$(hash "$work/moving")"
    is_unavailable -X PUT --data-binary "@$work/moving" -H "Content-Type: $image.manifest.v1+json" \
      "$url/v2/release/app/manifests/next"
    is_unavailable -X DELETE "$url/v2/team/tags/manifests/stays"
  done

  fails_with node3 pin add --zone default --repo 'later/**'
  names_missing_member "$work/refusal"
  say "pushes, a deletion, a pin and /readyz?write get a 503 that names node3 and flotilla remove" >"$work/summary"
}

remove_missing_member() {
  # The command refuses until gossip has given up on the node.
  await 60 manage remove node3 --yes || manage remove node3 --yes
  await_writes 1
  await_writes 2
  reaches_level
}

check_one_never_returns() {
  local nodes=(1 2)
  start_all
  try missing-pulls same 1 2
  try missing-logins logins_work
  if ((level < 12)); then
    try missing-changes refuses_changes
  else
    try missing-pushes takes_pushes missing
  fi

  try removed remove_missing_member
  try removed-pushes takes_pushes removed
  try removed-pulls same 1 2
  mesh_stop
}

check_stopped_upgrade() {
  start_filled_mesh upgraded restored
  check_refusal "$level" 'upgrade to 0.10.0 first, or stop all nodes'
  try refused-pulls same "${nodes[@]}"

  begin_uploads
  log_in
  stop_all
  cp -a "$work/data" "$work/data.stopped"

  flotilla=$today
  check_all_return
  mv "$work/data.stopped" "$work/data"
  check_one_never_returns
}
