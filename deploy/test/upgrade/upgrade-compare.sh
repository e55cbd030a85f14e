# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# Compares a mesh with what upgrade-fill.sh has stored in it.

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
    if ((level >= 7)); then manage get --all "${to[@]}" | list_stated_lines; fi
    manage pin list "${to[@]}"
    read_status "${to[@]}" | jq .cluster.untaggedAfter
    manage get "${to[@]}" | list_stated_lines
  } | tr -s ' '
}

# list_stated_lines: a document without its revision, and without the empty keys of the access policy. Only this build
# prints those, because an omitted key stays as it is.
list_stated_lines() { grep -vxE '#.*|addUpRules: false|limits: \{\}'; }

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
    if ((level >= 8)); then send 401 -u 'leaver:a secret of leaver' "$url/v2/"; fi
    send 200 "$url/v2/public/app/manifests/v1"
    send 403 "${asking[@]}" -X PUT --data-binary "@$work/moving" -H "Content-Type: $image.manifest.v1+json" "$url/v2/release/app/manifests/v1"
    send 200 --data-urlencode "refresh_token@$work/refresh" \
      --data 'grant_type=refresh_token&service=flotilla&scope=repository:team/index:pull' "$url/token"
    jq -er .access_token "$sent" >"$work/refreshed"
    send 200 -H "Authorization: Bearer $(<"$work/refreshed")" "http://${public[node % 3 + 1]}/v2/team/index/manifests/v1"
  done
  send 200 -u 'guest:a secret of node 2' "http://${public[2]}/v2/team/index/tags/list"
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

# check_restore restores the release's backup into a new mesh of this build.
check_restore() {
  flotilla=$today own=() asking=()
  mesh_start --replicas 2
  manage restore "$work/backup.tar" --yes >"$work/restore.out"
  asking=(-u 'root:a secret of root')
  try restored same "${nodes[@]}"
  if ((level >= 8)); then try restored-lifecycle lifecycle_holds restored 2; fi
  mesh_stop
}
