# shellcheck shell=bash disable=SC2154 # kube.sh sources this after lib.sh
# Clients that push and pull through the Service while a case disturbs the mesh. Each request has a new connection, and none is
# retried. $work/load/confirmed lists the tag, manifest and blob of every push that the release has confirmed.

load=$work/load

# push_artifact SERVER: pushes a new image of one blob, and lists it as confirmed.
push_artifact() {
  local url=http://$1/v2/team/load tag=t$SRANDOM type=application/vnd.oci.image.manifest.v1+json blob part
  mkdir -p "$load"
  head -c 65536 /dev/urandom >"$load/blob"
  blob=$(hash "$load/blob")
  part=$(descriptor application/octet-stream "$blob" 65536)
  printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' "$type" "$part" "$part" >"$load/manifest"
  ask -sS --fail-with-body --max-time 30 -H 'Content-Type: application/octet-stream' --data-binary "@$load/blob" "$url/blobs/uploads/?digest=$blob" &&
    ask -sS --fail-with-body --max-time 30 -X PUT -H "Content-Type: $type" --data-binary "@$load/manifest" "$url/manifests/$tag" &&
    say "$tag $(hash "$load/manifest") $blob" >>"$load/confirmed"
}

# pull_artifacts SERVER: pulls the images that standard input lists, and compares their digests.
pull_artifacts() {
  local url=http://$1/v2/team/load folder=$load/pulled.$BASHPID tag manifest blob requests=() sums=''
  rm -rf "$folder"
  while read -r tag manifest blob; do
    requests+=(-o "$folder/$tag" "$url/manifests/$tag" -o "$folder/$tag.blob" "$url/blobs/$blob")
    sums+="${manifest#*:}  $folder/$tag"$'\n'"${blob#*:}  $folder/$tag.blob"$'\n'
  done
  ask -sS --fail-with-body --fail-early --create-dirs --max-time 30 -H "Accept: $accept" "${requests[@]}" ||
    { grep -rhs '^{"errors"' "$folder" && return 1 || return 1; }
  printf %s "$sums" | sha256sum --check --quiet && rm -r "$folder"
}

# pull_sample SERVER: pulls the newest confirmed image and a random one.
pull_sample() { { tail -n 1 "$load/confirmed" && shuf -n 1 "$load/confirmed"; } | sort -u | pull_artifacts "$1"; }

# repeat_request NAME COMMAND...: runs the command until stop_load, and writes a line for each run to $load/NAME.
repeat_request() {
  local output
  until [[ -e $load/stop ]]; do
    if output=$("${@:2}" 2>&1); then say ok; else printf '%(%T)T failed: %s\n' -1 "${output//$'\n'/ }"; fi >>"$load/$1"
    sleep 0.25
  done
}

start_load() {
  rm -f "$load"/{stop,pushes,pulls}
  push_artifact "$(server)"
  spawn pusher repeat_request pushes push_artifact "$(server)"
  spawn puller repeat_request pulls pull_sample "$(server)"
}

# stop_load: no pull may have failed, pushes must work, and every push that was ever confirmed must be there. Sets $load_summary.
stop_load() {
  local pushes pulls
  touch "$load/stop"
  end pusher 0
  end puller 0
  pushes=$(grep -cx ok "$load/pushes")
  pulls=$(grep -cx ok "$load/pulls")
  load_summary="$pulls pulls, none failed; $pushes pushes, $(grep -vcx ok "$load/pushes" || true) failed"
  grep -vx ok "$load/pushes" || true
  if grep -vx ok "$load/pulls"; then say "these pulls failed; $pulls did not" && return 1; fi
  push_artifact "$(server)"
  check_confirmed "$(server)"
  load_summary+="; all $(wc -l <"$load/confirmed") confirmed images are intact"
}

check_confirmed() { pull_artifacts "$1" <"$load/confirmed"; }
