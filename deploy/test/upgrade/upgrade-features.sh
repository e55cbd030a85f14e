# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The features of this build work on the data that the release has stored.

# has_tags REPOSITORY TAG...: every node lists exactly these tags.
has_tags() {
  local node
  for node in "${nodes[@]}"; do
    get "http://${public[node]}/v2/$1/tags/list" "$work/list" || return
    equal "$(jq -r '.tags | join(" ")' "$work/list")" "${*:2}" || return
  done
}

# is_retention_waiting N: retention waits for its hour, and would then remove N tags.
is_retention_waiting() { manage retention status --json | jq -e --argjson due "$1" '.state == "waiting" and .due == $due'; }

# policies_work: webhooks, promotion, quotas, rm and retention work with the images of age_images.
policies_work() {
  # Reaching level 8 counts as a pull of every image. Later releases have recorded pulls, and none of aging/app:old2.
  local due=$((level >= 8))

  # Any URL that answers a POST with 2xx can receive events, so the start of an upload does.
  manage webhook add upgrade --url "http://root:a%20secret%20of%20root@${public[2]}/v2/events/blobs/uploads/" --repo aging/copy
  manage tag aging/app:old1 aging/copy:v1
  walk "${public[3]}" aging/copy v1
  await 30 has_delivered || { manage webhook status && return 1; }
  manage webhook remove upgrade

  manage quota set 'aging/**' 1KiB
  get "http://${public[1]}/v2/aging/app/manifests/old1" "$work/another"
  say ' ' >>"$work/another" # the same image by another digest
  send 403 "${asking[@]}" -X PUT --data-binary "@$work/another" -H "Content-Type: $image.manifest.v1+json" "http://${public[3]}/v2/aging/app/manifests/another"
  grep -F 'quota exceeded' "$sent"
  manage quota remove 'aging/**'

  manage rm --yes 'aging/copy:v*'
  manage gc # after level 4, a repository keeps its links until a pass has recorded all references
  await 60 deletes_repository aging/copy || deletes_repository aging/copy
  send 404 "${asking[@]}" "http://${public[2]}/v2/aging/copy/tags/list"
  manage rm --yes --untagged --older-than 0 aging/app --json | jq -e '.[0].manifests | length == 4'

  push_unlisted 1 aging/app new
  manage apply -f - <<<'retention: [{repositories: [aging/app], newest: 1}]'
  await 30 is_retention_waiting "$due" || { manage retention status && return 1; } # nodes record their pulls every 10 s
  has_tags aging/app new old1 old2
  await 30 replicas_agree || replicas_agree
  say "promotion, a webhook, a quota and rm work, and retention waits for its hour" >"$work/summary"
}
deletes_repository() { manage rm --yes --all "$1" | grep -Fx "$1 was deleted"; }
has_delivered() { manage webhook status --json | jq -e '.webhooks[0].delivered > 0'; }

# retention_works: once the hour is over, the tags go that the release has set.
retention_works() {
  await 60 has_tags aging/app new || { manage retention status && return 1; }
  await 30 replicas_agree || replicas_agree
  say "retention removed the tags that the release had set, and all nodes have the same metadata" >"$work/summary"
}

# pages: the web pages of every node show the tags that the release set, and who changes one from now on.
pages() {
  local node
  send 303 -c "$work/session" -H 'Accept: text/html' -d username=root --data-urlencode 'password=a secret of root' "http://${public[1]}/login?to=/"
  for node in "${nodes[@]}"; do
    shows "$node" /images team/index team/docker public/app
    shows "$node" /images/team/index '>v1<' '>arm64<'
    shows "$node" /images/team/index:v1 "$(sed -n 's|^team/index/manifests/v1 ||p' "$work/pushed")" complete
  done
  await 30 recorded || { say "the pages do not show a new change: $(<"$sent")" && return 1; }
  for node in "${nodes[@]}"; do await 10 shows "$node" /activity 'team/index:after</a> pushed' 'by root'; done
  send 202 "${asking[@]}" -X DELETE "http://${public[1]}/v2/team/index/manifests/after"
  shows 1 /activity ':after deleted' '>Restore<'
  say "the pages of every node show the tags of the release, and who set a new one" >"$work/summary"
}

# shows NODE PATH TEXT...: the page has these texts.
shows() {
  local text
  send 200 -b "$work/session" -H 'Accept: text/html' "http://${public[$1]}$2"
  for text in "${@:3}"; do grep -qF -- "$text" "$sent" || { say "$2 at node $1 lacks $text" && return 1; }; done
}

# recorded: a new tag is in the history.
recorded() {
  get "http://${public[1]}/v2/team/index/manifests/v1" "$work/again"
  send 201 "${asking[@]}" -X PUT --data-binary "@$work/again" -H "Content-Type: $image.index.v1+json" "http://${public[1]}/v2/team/index/manifests/after"
  shows 1 /activity 'team/index:after</a> pushed' && return
  send 202 "${asking[@]}" -X DELETE "http://${public[1]}/v2/team/index/manifests/after"
  return 1
}

# expiry_works: node 3 gives up its vote, and the nodes drop what nothing has used for seconds. The uploads go, and all
# that a manifest names stays, also layers that need not be distributed.
expiry_works() {
  local node
  await 30 without_vote || { manage status && return 1; }
  await 40 dropped || { say "the upload of node 1 is still there" && return 1; }
  for node in "${nodes[@]}"; do served "$node" "$work/pushed"; done
  say "a node gave up its vote; what nothing names went, and foreign layers stayed" >"$work/summary"
}
without_vote() { manage status --json | jq -e '.members[] | select(.name == "node3").role == "replica"'; }
dropped() { manage gc && send 404 "${asking[@]}" "http://${public[1]}/v2/team/upload1/blobs/$(hash "$work/upload")"; }

# build_hasty FILE: builds this tree with seconds for the day after which links that nothing uses are dropped, and for the waits
# of retention. The edits are in package node, so that the packages below it need not be compiled again.
build_hasty() {
  {
    edit_for_overlay node/timing.go 's/LinkAge = c.Unused/LinkAge = 6 * time.Second/'
    edit_for_overlay node/wiring_retention.go 's/n.cfg.timing().retentionInterval/1e9/; s/\(n.cfg\|c\).Unused/6e9/' # nanoseconds
  } >"$1.edits"
  jq -s '{Replace: add}' "$1.edits" >"$1.json"
  go_build "$root" -ldflags=-w -overlay "$1.json" -o "$1" ./cmd/flotilla
}

# check_expiry restarts the nodes as the build of build_hasty. It follows policies_work and "finish_upload 1".
check_expiry() {
  local node flotilla=$hasty
  own[3]=--voter=false
  for node in "${nodes[@]}"; do restart "$node"; done
  try expiry expiry_works
  try retention retention_works
}
