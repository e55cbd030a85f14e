#!/usr/bin/env bash
# Upgrades a mesh of three real processes, node by node, from the released build to the build of this tree, while clients push
# and pull. The mesh holds everything that the release can hold; nothing of it may be lost or change, and logins, uploads and
# commands of either build go on working. Features that the release lacks, such as retention or new ways to log in, are
# refused until the last node is upgraded, and then work. Then a backup that the release made is restored into a new mesh. What the
# release offered (commands, flags, metrics, JSON fields) must still be there. Last, a mesh is upgraded with its feature level
# held, and goes back to the release with everything that was pushed meanwhile.
#
# That is the part "mesh". The parts "commands", "sites", "init" and "bucket" are in the files upgrade-PART.sh; UPGRADE_PARTS
# selects some. The check runs for all released commits side by side, built from the git history. RELEASES names other commits,
# or is "oldest-and-newest".
# RELEASED names a binary to use instead of building one, and RELEASES then says which release it is (default: the latest).
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-layers.sh
source "$root/deploy/test/lib/lib-layers.sh"
# shellcheck source=deploy/test/upgrade/upgrade-bucket.sh
source "$root/deploy/test/upgrade/upgrade-bucket.sh"
# shellcheck source=deploy/test/upgrade/upgrade-commands.sh
source "$root/deploy/test/upgrade/upgrade-commands.sh"
# shellcheck source=deploy/test/upgrade/upgrade-init.sh
source "$root/deploy/test/upgrade/upgrade-init.sh"
# shellcheck source=deploy/test/upgrade/upgrade-lifecycle.sh
source "$root/deploy/test/upgrade/upgrade-lifecycle.sh"
# shellcheck source=deploy/test/upgrade/upgrade-sites.sh
source "$root/deploy/test/upgrade/upgrade-sites.sh"

image=application/vnd.oci.image
docker=application/vnd.docker
sent=$work/sent # the answer to the latest request

# send STATUS CURL-ARGUMENTS...: sends a request, again where the node says 503, and expects that status.
send() {
  local want=$1 got
  shift
  got=$(curl -sS --retry 9 --retry-max-time 20 --retry-connrefused -o "$sent" -D "$sent.headers" -w '%{http_code}' "$@" 2>"$sent.error") || true
  [[ $got == "$want" ]] || { say "${*: -1}: $got, want $want: $(head -c 300 "$sent") $(<"$sent.error")" >&2 && return 1; }
}

# blob NODE REPOSITORY TYPE [ALGORITHM]: pushes a fresh blob, and prints its descriptor.
blob() {
  local digest
  head -c 30000 /dev/urandom >"$work/fresh"
  digest=$(hash "$work/fresh" "${4:-sha256}")
  send 201 "${asking[@]}" --data-binary "@$work/fresh" -H 'Content-Type: application/octet-stream' \
    "http://${public[$1]}/v2/$2/blobs/uploads/?digest=$digest"
  say "$2/blobs/$digest $digest" >>"$work/pushed"
  descriptor "$3" "$digest" 30000
}

# manifest NODE REPOSITORY TAG TYPE FIELDS: pushes a manifest, without a tag where that is "-", and prints its descriptor.
manifest() {
  local digest
  printf '{"schemaVersion":2,"mediaType":"%s",%s}' "$4" "$5" >"$work/named"
  digest=$(hash "$work/named")
  send 201 "${asking[@]}" -X PUT --data-binary "@$work/named" -H "Content-Type: $4" \
    "http://${public[$1]}/v2/$2/manifests/${3/#-/$digest}"
  say "$2/manifests/$digest $digest" >>"$work/pushed"
  [[ $3 == - ]] || { untag "$2" "$3" && say "$2/manifests/$3 $digest" >>"$work/pushed"; }
  descriptor "$4" "$digest" "$(stat -c %s "$work/named")"
}

# untag REPOSITORY TAG: what it named is expected without it from now on.
untag() { sed -i "\\|^$1/manifests/$2 |d" "$work/pushed"; }

# push NODE REPOSITORY TAG [LAYER-TYPE [MORE-FIELDS]]: pushes an OCI image of two layers, and prints its descriptor.
push() {
  local config layer other
  config=$(blob "$1" "$2" "$image.config.v1+json")
  layer=$(blob "$1" "$2" "$image.layer.v1.tar+gzip")
  other=$(blob "$1" "$2" "${4:-$image.layer.v1.tar+gzip}")
  manifest "$1" "$2" "$3" "$image.manifest.v1+json" "\"config\":$config,\"layers\":[$layer,$other]${5:-}"
}

# digest_in DESCRIPTOR
digest_in() { jq -r .digest <<<"$1"; }

# images: one of each kind that the release takes.
images() {
  local one two large config layer name
  large=',"annotations":{"note":"'$(head -c 300000 /dev/zero | tr '\0' x)'"}' # too much for an entry of the Raft log
  config=$(blob 1 team/docker "$docker.container.image.v1+json")
  layer=$(blob 2 team/docker "$docker.image.rootfs.diff.tar.gzip")
  one=$(manifest 3 team/docker v1 "$docker.distribution.manifest.v2+json" "\"config\":$config,\"layers\":[$layer]")
  manifest 1 team/docker list "$docker.distribution.manifest.list.v2+json" "\"manifests\":[$one]"

  one=$(push 1 team/index -)
  two=$(push 2 team/index arm64)
  manifest 3 team/index v1 "$image.index.v1+json" "\"manifests\":[$one,$two]"
  push 2 team/large v1 '' "$large"
  push 1 team/foreign small "$image.layer.nondistributable.v1.tar+gzip"
  push 2 team/foreign large "$docker.image.rootfs.foreign.diff.tar.gzip" "$large"
  config=$(blob 1 team/sha512 "$image.config.v1+json")
  layer=$(blob 2 team/sha512 "$image.layer.v1.tar+gzip" sha512)
  manifest 3 team/sha512 v1 "$image.manifest.v1+json" "\"config\":$config,\"layers\":[$layer]"

  # As BuildKit exports its cache: an index of blobs.
  config=$(blob 1 team/cache application/vnd.buildkit.cacheconfig.v0)
  layer=$(blob 2 team/cache "$image.layer.v1.tar+gzip")
  manifest 3 team/cache v1 "$image.index.v1+json" "\"manifests\":[$layer,$config]"

  one=$(push 1 team/signed v1)
  for name in signature sbom; do
    push 2 team/signed - '' ',"artifactType":"application/vnd.example.'$name'","subject":'"$one"
  done
  digest_in "$one" >"$work/subject"

  for name in moved moved gone stays; do push 2 team/tags "$name"; done
  send 202 "${asking[@]}" -X DELETE "http://${public[3]}/v2/team/tags/manifests/gone"
  untag team/tags gone
  push 3 team/tags -
  push 1 public/app v1
  push 1 release/app v1
  say ' ' | cat "$work/named" - >"$work/moving" # the same image by another digest
}

# rules: what the mesh is told beside images.
rules() {
  cat >"$work/mesh.yaml" <<'RULES'
rules:
  - who: [ann, builder, guest]
    repositories: ["team/**"]
    allow: [pull, push, list]
anonymous:
  pull: ["public/**"]
immutable:
  - repositories: ["release/**"]
    tags: ["v*"]
RULES
  manage apply -f "$work/mesh.yaml"
  manage pin add --zone default --repo 'team/**'
  manage gc --keep-untagged 720h --yes
  if has_level_7; then
    manage quota set 'team/**' 1GiB
    manage team add shop --admin ann
  fi
  if has_level_8; then
    say 'a secret of leaver' | manage user add leaver --password-stdin
    send 200 -u 'leaver:a secret of leaver' "http://${public[1]}/v2/"
    manage user block leaver --reason 'left in March'
  fi
}

# accounts: an administrator, who asks for the check from then on; a user, a robot with an end, and a guest whom the htpasswd
# file of node 2 names.
accounts() {
  say 'a secret of root' | manage user add root --password-stdin
  say 'a secret of ann' | manage user add ann --password-stdin
  manage robot add builder --expires 24h >"$work/builder.secret"
}

# log_in renews ann's access token, because on a slow machine one would not outlast the upgrade. It asks node 3, which is upgraded
# last, and keeps the first refresh token.
log_in() {
  send 200 --data-urlencode username=ann --data-urlencode 'password=a secret of ann' \
    --data 'grant_type=password&service=flotilla&access_type=offline&scope=repository:team/index:pull,push' "http://${public[3]}/token"
  jq -er .access_token "$sent" >"$work/access"
  [[ -s $work/refresh ]] || jq -er .refresh_token "$sent" >"$work/refresh"
}

# begin_uploads: one at each node, of which half is sent.
begin_uploads() {
  local node
  head -c 60000 /dev/urandom >"$work/upload"
  for node in "${nodes[@]}"; do
    send 202 "${asking[@]}" -X POST "http://${public[node]}/v2/team/upload$node/blobs/uploads/"
    upload_path >"$work/upload.$node"
    send 202 "${asking[@]}" -X PATCH --data-binary @<(head -c 30000 "$work/upload") -H 'Content-Type: application/octet-stream' \
      "http://${public[node]}$(<"$work/upload.$node")"
  done
}

# upload_path: where the upload goes on, as the latest answer has it.
upload_path() { sed -nE 's/\r$//; s|^location: (https?://[^/]*)?||Ip' "$sent.headers"; }

# has_mirror: the release can mirror other registries. The first one could not.
has_mirror() { grep -qx ' upstream' "$work/offers.released"; }

# has_level_7: the release has sites, bundles, retention, quotas, webhooks and teams.
has_level_7() { grep -qx ' edge' "$work/offers.released"; }

# has_level_8: the release has undelete, blocks, signers, paused sites and the audit trail.
has_level_8() { grep -qx ' undelete' "$work/offers.released"; }
has_level_9() { grep -qx ' vulnerabilities' "$work/offers.released"; }
has_bucket() { grep -qx ' bucket' "$work/offers.released"; }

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
  succeeded=$(manage sync status --json | jq -er '.syncs[0].succeeded')
  manage sync run "$(mirrored_name synced)"
  await 60 is_synced "$succeeded" || { manage sync status && return 1; }
  pull_mirrored synced
  say "every node serves a new, a cached and a synced image of the upstream" >"$work/summary"
}

# fill has the mesh hold what the release can hold.
fill() {
  images >/dev/null
  rules
  if has_mirror; then add_upstream; fi
  say "$(grep -c /blobs/ "$work/pushed") blobs, $(grep -c /manifests/ "$work/pushed") names of manifests, accounts, rules and pins" >"$work/summary"
}

# served NODE FILE...: the node serves what the files list, bit by bit: a path below /v2/ and its digest in each line.
served() {
  local url=http://${public[$1]}/v2 folder=$work/served n=0 path digest
  rm -rf "$folder"
  mkdir "$folder"
  while read -r path digest; do
    n=$((n + 1))
    printf 'url = "%s"\noutput = "%s"\n' "$url/$path" "$folder/$n" >>"$folder/urls"
    printf '%s  %s\n' "${digest#*:}" "$folder/$n" >>"$folder/${digest%%:*}"
  done < <(cat "${@:2}")
  ask -sS --retry 9 --retry-max-time 20 -H "Accept: $accept" -w '%{http_code} %{url}\n' -K "$folder/urls" | { grep -v '^200 ' || true; }
  sha256sum --quiet -c "$folder/sha256"
  [[ ! -e $folder/sha512 ]] || sha512sum --quiet -c "$folder/sha512"
}

# told NODE: the names that the node lists, and what people told the mesh.
told() {
  local host=http://${public[$1]} flotilla=$released to=(--server "http://${public[$1]}") path
  for path in $(sed -n 's|/blobs/.*|/tags/list|p' "$work/pushed" | sort -u) "team/signed/referrers/$(<"$work/subject")"; do
    get "$host/v2/$path" "$work/list"
    jq -S 'if .manifests then .manifests |= sort_by(.digest) else . end' "$work/list"
  done
  {
    manage user list "${to[@]}" | grep -v '^guest ' | hide_last_use # whom node 2 alone knows
    manage robot list "${to[@]}" | hide_last_use
    if has_level_7; then manage get --all "${to[@]}" | grep -v '^#'; fi
    manage pin list "${to[@]}"
    manage status --json "${to[@]}" | jq .cluster.untaggedAfter
    manage get "${to[@]}" | grep -v '^#' # the revision
  } | tr -s ' '
}

# hide_last_use: the check's own logins change that column of a list of accounts, the only one with a day and no time.
hide_last_use() { sed -E 's/ [0-9]{4}-[0-9]{2}-[0-9]{2} / - /'; }

# same NODE...: the nodes serve and say what they did as the release.
same() {
  local node
  for node; do
    served "$node" "$work/pushed"
    told "$node" >"$work/told.now"
    diff "$work/told" "$work/told.now"
  done
  say "$(wc -l <"$work/pushed") blobs and names, and all lists, are at $# nodes as the release had them" >"$work/summary"
}

# The clients that are at work during the upgrade. They take 503, and no answer from the node that restarts; another answer than
# they should get stands in $work/wrong. They end when $work/over exists, and push nothing while $work/paused does.

# judge WHAT NODE AWAY STATUS WANT: fails where the request is to be repeated.
judge() {
  [[ $4 != "$5" ]] || return 0
  say "$4" >>"$work/repeated"
  [[ $4 == 503 || $4 == 000 && " $3 $(<"$work/away") " == *" $2 "* ]] || say "$1 at node $2: $4, want $5" >>"$work/wrong"
  return 1
}

pushing() {
  local n node away code blob body file=$work/pushing
  for ((n = 1; ; n++)); do
    while [[ -e $work/paused && ! -e $work/over ]]; do sleep 0.1; done
    [[ ! -e $work/over ]] || return 0
    node=$((RANDOM % 3 + 1)) away=$(<"$work/away")
    say "content $n $RANDOM" >"$file"
    blob=$(hash "$file")
    code=$(ask -s --max-time 60 -o "$file.answer" -w '%{http_code}' --data-binary "@$file" "http://${public[node]}/v2/busy/blobs/uploads/?digest=$blob") || true
    judge "push of a blob" "$node" "$away" "$code" 201 || continue
    body=$(descriptor "$image.config.v1+json" "$blob" "$(stat -c %s "$file")")
    printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[]}' "$image.manifest.v1+json" "$body" >"$file"
    node=$((RANDOM % 3 + 1)) away=$(<"$work/away")
    code=$(ask -s --max-time 60 -o "$file.answer" -w '%{http_code}' -X PUT --data-binary "@$file" -H "Content-Type: $image.manifest.v1+json" \
      "http://${public[node]}/v2/busy/manifests/$n") || true
    judge "push of a manifest" "$node" "$away" "$code" 201 || continue
    printf 'busy/%s\n' "manifests/$n $(hash "$file")" "blobs/$blob $blob" >>"$work/acknowledged"
  done
}

pulling() {
  local path digest node away code file=$work/pulling
  until [[ -e $work/over ]]; do
    read -r path digest < <(shuf -n 1 "$work/acknowledged")
    node=$((RANDOM % 3 + 1)) away=$(<"$work/away")
    code=$(ask -s --max-time 60 -o "$file" -w '%{http_code}' -H "Accept: $accept" "http://${public[node]}/v2/$path") || true
    judge "pull of $path" "$node" "$away" "$code" 200 || continue
    say >>"$work/pulls"
    [[ $(hash "$file" "${digest%%:*}") == "$digest" ]] || say "pull of $path at node $node: other bytes" >>"$work/wrong"
  done
}

# logins: who was logged in before the upgrade still is, at every node, and gets new tokens there. The rules hold.
logins() {
  local node url
  for node in "${nodes[@]}"; do
    url=http://${public[node]}
    send 200 -H "Authorization: Bearer $(<"$work/access")" "$url/v2/team/index/manifests/v1"
    send 200 -u 'ann:a secret of ann' "$url/v2/team/index/tags/list"
    send 200 -u "builder:$(<"$work/builder.secret")" "$url/v2/team/index/tags/list"
    send 401 -u 'ann:another secret' "$url/v2/team/index/tags/list"
    send 401 "$url/v2/team/index/tags/list"
    if has_level_8; then send 401 -u 'leaver:a secret of leaver' "$url/v2/"; fi
    send 200 "$url/v2/public/app/manifests/v1"
    send 403 "${asking[@]}" -X PUT --data-binary "@$work/moving" -H "Content-Type: $image.manifest.v1+json" "$url/v2/release/app/manifests/v1"
    send 200 --data-urlencode "refresh_token@$work/refresh" \
      --data 'grant_type=refresh_token&service=flotilla&scope=repository:team/index:pull' "$url/token"
    jq -er .access_token "$sent" >"$work/refreshed"
    send 200 -H "Authorization: Bearer $(<"$work/refreshed")" "http://${public[node % 3 + 1]}/v2/team/index/manifests/v1"
  done
  send 200 -u 'guest:a secret of node 2' "http://${public[2]}/v2/team/index/tags/list"
}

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

# finish_upload NODE: the upload that began there before the upgrade goes on through the next node.
finish_upload() {
  local url=http://${public[$1 % 3 + 1]}
  send 204 "${asking[@]}" "$url$(<"$work/upload.$1")"
  grep -i '^range: 0-29999' "$sent.headers"
  send 202 "${asking[@]}" -X PATCH --data-binary @<(tail -c 30000 "$work/upload") -H 'Content-Type: application/octet-stream' "$url$(<"$work/upload.$1")"
  send 201 "${asking[@]}" -X PUT "$url$(upload_path)?digest=$(hash "$work/upload")"
  for url in "${public[@]}"; do
    send 200 "${asking[@]}" "http://$url/v2/team/upload$1/blobs/$(hash "$work/upload")"
    cmp "$sent" "$work/upload"
  done
}

# restart NODE: as the build that $flotilla is, with the flags that it is to have.
restart() {
  say "$1" >"$work/away"
  end "node$1" || die "node $1 ended with status $?; $(tail -n 5 "$work/node$1.log")"
  node_start "$1"
  node_ready "$1"
  await 30 ask -sf "http://${public[$1]}/readyz?write" || die "node $1 takes no writes; $(tail -n 5 "$work/node$1.log")"
  : >"$work/away"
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

# push_unlisted NODE REPOSITORY TAG: pushes an image that the other checks do not expect, so it may be deleted.
push_unlisted() {
  local work=$work/unlisted
  mkdir -p "$work"
  push "$@"
}

# has_tags REPOSITORY TAG...: every node lists exactly these tags.
has_tags() {
  local node
  for node in "${nodes[@]}"; do
    get "http://${public[node]}/v2/$1/tags/list" "$work/list" || return
    equal "$(jq -r '.tags | join(" ")' "$work/list")" "${*:2}" || return
  done
}

# read_state_hashes asks all nodes at once, because the log may grow faster than a busy machine asks one after the other.
read_state_hashes() (
  for node in "${nodes[@]}"; do
    { ask -sf "http://${public[node]}/flotilla/v1/statehash" || say null; } &
  done
  wait
)

# replicas_agree: all nodes are at the same log entry, and have the same metadata there.
replicas_agree() {
  local hashes
  hashes=$(read_state_hashes | jq -cS . | sort -u)
  [[ $hashes == '{'*'}' && $hashes != *$'\n'* ]] || { say "the replicas are at: $hashes" && return 1; }
}

# fails_with PATTERN COMMAND...: the command fails with a message that matches.
fails_with() {
  if manage "${@:2}" >"$work/refusal" 2>&1; then say "${*:2} was accepted: $(<"$work/refusal")" && return 1; fi
  grep -E "$1" "$work/refusal" || { say "${*:2}: $(<"$work/refusal")" && return 1; }
}

# refused COMMAND...: the command fails, and names the upgrade as the cause.
refused() { fails_with 'feature level 7|run this release|run version 0\.[234]|earlier (release|version)' "$@"; }

# policies_refused NODE: while node 3 runs the release, neither it nor this upgraded node starts what the release cannot apply.
policies_refused() {
  local node to
  push_unlisted 3 aging/app "old$1"
  for node in "$1" 3; do
    to=(--server "http://${public[node]}")
    refused apply -f "$work/retention.yaml" "${to[@]}"
    refused quota set 'aging/**' 1KiB "${to[@]}"
    refused webhook add upgrade --url "http://${public[1]}/" "${to[@]}"
    refused rm --yes 'aging/app:old*' "${to[@]}"
    refused rm --yes --untagged aging/app "${to[@]}"
    refused rm --yes --all aging/app "${to[@]}"
    refused tag aging/app:old1 aging/copy:v1 "${to[@]}"
    push_unlisted "$node" aging/app single
    manage rm --yes aging/app:single
  done
  send 404 "${asking[@]}" "http://${public[$1]}/v2/aging/copy/tags/list"
  await 30 replicas_agree || replicas_agree
  say "old and new nodes refuse retention, quotas, webhooks, promotion and rm of many, and have the same metadata" >"$work/summary"
}

# policies_shared NODE: takes the place of policies_refused for a release that has these features, and leaves the same images.
policies_shared() {
  local node to
  push_unlisted 3 aging/app "old$1"
  for node in "$1" 3; do
    to=(--server "http://${public[node]}")
    manage apply -f "$work/retention.yaml" --dry-run "${to[@]}"
    manage quota set 'aging/**' 1GiB "${to[@]}"
    manage tag aging/app:old1 promoted/app:v1 "${to[@]}"
    walk "${public[node % 3 + 1]}" promoted/app v1
    manage rm --yes --all promoted/app "${to[@]}"
    push_unlisted "$node" aging/app single
    manage rm --yes 'aging/app:s*' "${to[@]}"
    manage quota remove 'aging/**' "${to[@]}"
  done
  await 30 replicas_agree || replicas_agree
  say "old and new nodes take quotas, promotion and rm of many, and have the same metadata" >"$work/summary"
}

# is_retention_waiting N: retention waits for its hour, and would then remove N tags.
is_retention_waiting() { manage retention status --json | jq -e --argjson due "$1" '.state == "waiting" and .due == $due'; }

# policies_work: the upgraded mesh does all that it refused, with the images that the release took.
policies_work() {
  local due=0                    # reaching level 8 counts as a pull of every image
  if has_level_8; then due=1; fi # the release has recorded pulls, and none of aging/app:old2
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
  manage apply -f "$work/retention.yaml"
  await 30 is_retention_waiting "$due" || { manage retention status && return 1; } # nodes record their pulls every 10 s
  has_tags aging/app new old1 old2
  await 30 replicas_agree || replicas_agree
  say "promotion, a webhook, a quota and rm work, and retention waits for its hour" >"$work/summary"
}
deletes_repository() { manage rm --yes --all "$1" | grep -Fx "$1 was deleted"; }
has_delivered() { manage webhook status --json | jq -e '.webhooks[0].delivered > 0'; }

# write_identity_sections: a file for each of teams, trust, login and tokenServer. One key signs for the issuer and the token server.
write_identity_sections() {
  local key
  openssl genrsa -out "$work/signer.key" 2048
  key=$(openssl rsa -in "$work/signer.key" -noout -modulus | cut -d = -f 2 | basenc --base16 -d | base64url |
    jq -R '{kty: "RSA", kid: "1", e: "AQAB", n: .} | tojson')
  say 'teams: [{name: crew, admins: [ann]}]' >"$work/teams.yaml"
  say "trust: [{issuer: signer, audience: upgrade, keys: $key, robots: [{robot: builder, claims: {sub: job}}]}]" >"$work/trust.yaml"
  say "login: {issuer: 'http://${public[1]}', client: upgrade}" >"$work/login.yaml"
  say "tokenServer: {realm: 'http://${public[1]}/elsewhere', service: upgrade, issuer: signer, jwks: $key}" >"$work/tokenServer.yaml"
}

# identity_refused NODE: while node 3 runs the release, neither it nor this upgraded node stores a section that would change who
# can log in at only some nodes. The next call of mixed checks that nobody is locked out.
identity_refused() {
  local node section
  write_identity_sections
  for node in "$1" 3; do
    for section in teams trust login tokenServer; do refused apply -f "$work/$section.yaml" --server "http://${public[node]}"; done
  done
  say "old and new nodes refuse teams, trust, login and tokenServer" >"$work/summary"
}

base64url() { openssl base64 -A | tr '+/' '-_' | tr -d =; }

# sign_token: prints a token that logs in as builder, and that lets the token server's user pull team/index.
sign_token() {
  local text claims
  claims=$(jq -cn '{iss: "signer", aud: "upgrade", sub: "job", exp: (now + 600 | floor),
    access: [{type: "repository", name: "team/index", actions: ["pull"]}]}')
  text=$(printf '{"alg":"RS256","kid":"1"}' | base64url).$(printf %s "$claims" | base64url)
  say "$text.$(printf %s "$text" | openssl dgst -sha256 -sign "$work/signer.key" | base64url)"
}

# identity_works: the upgraded mesh takes the files of write_identity_sections, and the earlier logins work beside them.
identity_works() {
  local node section token
  write_identity_sections
  log_in
  for section in teams trust login tokenServer; do manage apply -f "$work/$section.yaml"; done
  token=$(sign_token)
  for node in "${nodes[@]}"; do
    await 30 send 202 -u 'ann:a secret of ann' -X POST "http://${public[node]}/v2/crew/app/blobs/uploads/" || { cat "$sent" && return 1; }
    await 30 send 200 -H "Authorization: Bearer $token" "http://${public[node]}/v2/team/index/manifests/v1" || { cat "$sent" && return 1; }
    send 200 -u "builder:$token" "http://${public[node]}/v2/team/index/tags/list"
    send 200 -H 'Accept: text/html' "http://${public[node]}/login"
    grep -F /login/sso "$sent"
  done
  logins
  say '{teams: [], trust: [], login: {}, tokenServer: {}}' | manage apply -f -
  say "a team, a trusted token and a token server work, the login page offers single sign-on, and all earlier logins work" >"$work/summary"
}

# retention_works: once the hour is over, the tags go that the release has set.
retention_works() {
  await 60 has_tags aging/app new || { manage retention status && return 1; }
  await 30 replicas_agree || replicas_agree
  say "retention removed the tags that the release had set, and all nodes have the same metadata" >"$work/summary"
}

# offers BINARY [COMMAND...]: its commands and their flags, as --help lists them.
offers() {
  local help name
  help=$("$@" --help)
  while read -r name; do say "${*:2} $name"; done < <(sed -nE 's/^ +(-[a-z], )?(--[a-z-]+) .*/\1\2/p' <<<"$help" | sed 's/, /\n/')
  while read -r name; do
    [[ $name == help ]] || { say "${*:2} $name" && offers "$@" "$name"; }
  done < <(sed -n '/^Usage:/,/^Flags:/s/^  \([a-z][a-z-]*\)  .*/\1/p' <<<"$help")
}

# figures: the metrics that the nodes show.
figures() {
  local node
  for node in "${nodes[@]}"; do ask -sf "http://${public[node]}/metrics"; done | sed -n 's/^# TYPE //p'
}

# fields: of every answer in JSON that the commands print.
fields() {
  local ask asks=(status 'where team/index:v1' 'pin list' 'pin status')
  if has_mirror; then asks+=('upstream list' 'sync list' 'sync status'); fi
  for ask in "${asks[@]}"; do
    # shellcheck disable=SC2086
    manage $ask --json | jq -r --arg ask "$ask" 'paths | map(if type == "number" then "[]" else . end) | "\($ask): \(join("."))"'
  done
}

# kept KIND: what the release has of it, today's build has too.
kept() {
  sort -u "$work/$1.released" >"$work/$1.then"
  sort -u "$work/$1.today" >"$work/$1.now"
  comm -23 "$work/$1.then" "$work/$1.now" >"$work/$1.missing"
  [[ ! -s $work/$1.missing ]] || { say "the release has, and this build lacks:" && cat "$work/$1.missing" && return 1; }
  say "all $(wc -l <"$work/$1.then") of the release are there" >"$work/summary"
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

# recorded: a new tag is in the history, which begins once all members know it.
recorded() {
  get "http://${public[1]}/v2/team/index/manifests/v1" "$work/again"
  send 201 "${asking[@]}" -X PUT --data-binary "@$work/again" -H "Content-Type: $image.index.v1+json" "http://${public[1]}/v2/team/index/manifests/after"
  shows 1 /activity 'team/index:after</a> pushed' && return
  send 202 "${asking[@]}" -X DELETE "http://${public[1]}/v2/team/index/manifests/after"
  return 1
}

# newest: the mesh does what it can do only once all members know it: node 3 gives up its vote, and layers that need not be
# distributed are in use. The nodes now drop what nothing has used for seconds: the uploads go, all that a manifest names stays.
newest() {
  local node
  await 30 without_vote || { manage status && return 1; }
  await 40 dropped || { say "the upload of node 1 is still there" && return 1; }
  for node in "${nodes[@]}"; do served "$node" "$work/pushed"; done
  say "a node gave up its vote; what nothing names went, and foreign layers stayed" >"$work/summary"
}
without_vote() { manage status --json | jq -e '.members[] | select(.name == "node3").role == "replica"'; }
dropped() { manage gc && send 404 "${asking[@]}" "http://${public[1]}/v2/team/upload1/blobs/$(hash "$work/upload")"; }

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

# mesh_level: the feature level of the running nodes. The first release does not report it.
mesh_level() { manage status --json | jq '[.members[].level // 4] | max'; }

# held: all nodes are upgraded and hold the level. They refuse what it lacks, take pushes and a pin, and make a backup.
held() {
  if ((FLOTILLA_FEATURE_LEVEL < today_level)); then
    await 20 all_hold || { manage status && return 1; }
    manage status | grep "the feature level is held at $FLOTILLA_FEATURE_LEVEL"
  else # both builds have the same level, so the flag holds nothing back
    manage status --json | jq -e 'any(.members[]; .levelHeld) | not'
  fi
  if ! has_level_7 && manage settings set main-zone default; then return 1; fi
  has_level_8 || refused settings set keep-deleted 7d
  if ((FLOTILLA_FEATURE_LEVEL < 11)); then
    say 'bucket: {url: "s3://layers/held", endpoint: "http://127.0.0.1:1"}' >"$work/bucket.yaml"
    fails_with 'feature level 11' apply -f "$work/bucket.yaml"
  fi
  one_repository
  manage pin add --zone default --repo 'held/**'
  push 1 held/app v1
  push 2 held/app v1
  has_level_8 || refused undelete --all held/app
  push 3 held/app large '' ',"annotations":{"note":"'"$(head -c 300000 /dev/zero | tr '\0' x)"'"}'
  manage backup --with-blobs - >"$work/held.tar"
  say "at level $FLOTILLA_FEATURE_LEVEL, the mesh takes pushes and each repository of the release's backup" >"$work/summary"
}
all_hold() { manage status --json | jq -e 'all(.members[]; .levelHeld)'; }

# undone: the release serves everything that the upgraded nodes stored, and takes pushes.
undone() {
  local node
  push 1 held/app after
  for node in "${nodes[@]}"; do served "$node" "$work/pushed"; done
  manage pin list | grep -F 'held/**'
  say "the release serves all $(wc -l <"$work/pushed") blobs and names at every node" >"$work/summary"
}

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

# upgrade_each_release runs this script again for each release, with the binaries that all runs share. The runs mostly
# wait, so they run side by side, each with ports of its own.
upgrade_each_release() {
  local release first_port=$((10000 + RANDOM % 8000)) # below the ports of other checks
  for release in "${releases[@]}"; do
    build_commit "$release" "$work/$release"
    spawn "$release" env RELEASES="$release" RELEASED="$work/$release" FLOTILLA="$flotilla" UPGRADE_HASTY="$hasty" \
      UPGRADE_UPSTREAMS="$fake_registry" UPGRADE_S3="$fake_s3" UPGRADE_FIRST_PORT=$((first_port += 200)) "$0"
  done
  for release in "${releases[@]}"; do
    wait "${pid[$release]}" || failed=$((failed + 1))
    unset "pid[$release]"
    say "== from $release"
    cat "$work/$release.log"
  done
  say "upgrade: $failed of the upgrades from ${releases[*]} failed"
  ((failed == 0))
}

# has_part NAME: UPGRADE_PARTS selects this part of the check.
has_part() { [[ " ${UPGRADE_PARTS:-commands sites init bucket mesh} " == *" $1 "* ]]; }

# report_total prints the total, and fails if a case has.
report_total() {
  say "upgrade: $passed passed, $failed failed in $SECONDS s"
  ((failed == 0))
}

[[ ${RELEASES:-} != oldest-and-newest ]] || RELEASES="${releases[0]} ${releases[-1]}"
[[ -z ${RELEASES:-} ]] || read -ra releases <<<"$RELEASES"
for command in curl jq git openssl; do need "$command"; done
[[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla
hasty=${UPGRADE_HASTY:-$work/hasty} fake_registry=${UPGRADE_UPSTREAMS:-$root/bin/upstreams}
if has_part mesh; then
  [[ -e $hasty ]] || build_hasty "$hasty"
  [[ -n ${UPGRADE_UPSTREAMS:-} ]] || go_build "$root" -buildvcs=auto -o "$fake_registry" ./deploy/test/upstreams
fi
fake_s3=${UPGRADE_S3:-$work/s3proxy}
if has_part bucket && [[ ! -e $fake_s3 ]]; then go_build "$root" -o "$fake_s3" ./deploy/test/s3proxy; fi
if [[ -z ${RELEASED:-} ]]; then
  upgrade_each_release
  exit
fi
today=$(realpath "$flotilla") released=$(realpath "$RELEASED") release=${releases[-1]} next_port=${UPGRADE_FIRST_PORT:-$next_port}

offers "$released" >"$work/offers.released"
offers "$today" >"$work/offers.today"
try offers kept offers
if has_part commands; then check_commands; fi
if has_part sites && has_level_7; then check_sites; fi
if has_part init && has_init; then check_init; fi
if has_part bucket && has_bucket; then check_bucket; fi
has_part mesh || { report_total; exit; }

flotilla=$released
say "guest:\$2a\$04\$4t1Nd5iGgkYOiVoUXLUGQupBv1vV3bH2CdmL2qwb3oENJWL1CQ0Fu" >"$work/htpasswd" # "a secret of node 2"
mesh_start --replicas 2
accounts >"$work/accounts.out" 2>&1 || die "no accounts; $(tail -n 5 "$work/accounts.out")"
asking=(-u 'root:a secret of root')
own[2]=--htpasswd=$work/htpasswd
restart 2
free_port && upstreams=127.0.0.1:$port
if has_mirror; then spawn upstreams "$fake_registry" -listen "$upstreams" -only harbor.example -layers 30000 cached synced node1 node2 node3; fi
try fill fill
if has_level_8; then try fill-lifecycle fill_lifecycle node1 node2 node3 restored; fi
told 1 >"$work/told"
manage backup --with-blobs "$work/backup.tar" >"$work/backup.out"
await 20 manage pin status || die "the pins do not hold; $(manage pin status)"
fields >"$work/fields.released"
figures >"$work/figures.released"
begin_uploads # after fields, because an upload that has paused for a minute adds a field to the status
try before-upgrade commands "$today" 3

say 'retention: [{repositories: [aging/app], newest: 1}]' >"$work/retention.yaml"
cp "$work/pushed" "$work/acknowledged"
touch "$work"/{pulls,repeated}
spawn pushing pushing
spawn pulling pulling
flotilla=$today
for node in "${nodes[@]}"; do
  log_in
  restart "$node"
  try "node$node-upgraded" mixed "$node"
  if has_mirror; then try "node$node-mirrors" mirrors "$node"; fi
  if has_level_8; then try "node$node-lifecycle" lifecycle_holds "node$node" "$node"; fi
  touch "$work/paused" # replicas can be compared only at the same log entry
  if ((node < 3)) && has_level_7; then
    try "node$node-policies" policies_shared "$node"
  elif ((node < 3)); then
    try "node$node-policies" policies_refused "$node"
    try "node$node-identity" identity_refused "$node"
  fi
  rm "$work/paused"
done
touch "$work/over"
end pushing 0 && end pulling 0
try upgraded same "${nodes[@]}"
try pages pages
fields >"$work/fields.today"
figures >"$work/figures.today"
try fields kept fields
try figures kept figures
try policies policies_work
try identity identity_works
own[3]=--voter=false
flotilla=$hasty
for node in "${nodes[@]}"; do restart "$node"; done
try newest newest
try retention retention_works
mesh_stop

flotilla=$today own=() asking=()
mesh_start --replicas 2
manage restore "$work/backup.tar" --yes >"$work/restore.out"
asking=(-u 'root:a secret of root')
try restored same "${nodes[@]}"
if has_level_8; then try restored-lifecycle lifecycle_holds restored 2; fi
today_level=$(mesh_level)
mesh_stop

flotilla=$released asking=()
mesh_start --replicas 2
FLOTILLA_FEATURE_LEVEL=$(mesh_level)
export FLOTILLA_FEATURE_LEVEL FLOTILLA_STOP_DELAY=0s FLOTILLA_FAILURE_DOMAIN=rack # level 7 would store the domain
flotilla=$today
for node in "${nodes[@]}"; do restart "$node"; done
if has_level_8; then
  accounts >"$work/accounts.out" 2>&1 || die "no accounts; $(tail -n 5 "$work/accounts.out")" # sites need them
  asking=(-u 'root:a secret of root')
  try held-lifecycle fill_lifecycle undone held-backup
fi
try held held
cp "$work/pushed" "$work/pushed.held"
flotilla=$released
for node in "${nodes[@]}"; do restart "$node"; done
try undone undone
if has_level_8; then try undone-lifecycle lifecycle_holds undone 2; fi
mesh_stop

nodes=(1) asking=()
mv "$work/pushed.held" "$work/pushed"
mesh_start
manage restore "$work/held.tar" --yes >"$work/restore.out"
if has_level_8; then asking=(-u 'root:a secret of root'); fi
try held-backup undone
if has_level_8; then try held-backup-lifecycle lifecycle_holds held-backup 1; fi
mesh_stop
report_total
