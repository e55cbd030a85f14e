# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# Requests, pushes and restarts for all parts of upgrade.sh. $work/pushed lists what the mesh must serve.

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

# push_unlisted NODE REPOSITORY TAG: pushes an image that the other checks do not expect, so it may be deleted.
push_unlisted() {
  local work=$work/unlisted
  mkdir -p "$work"
  push "$@"
}

# digest_in DESCRIPTOR
digest_in() { jq -r .digest <<<"$1"; }

# fails_with PATTERN COMMAND...: the command fails with a message that matches.
fails_with() {
  if manage "${@:2}" >"$work/refusal" 2>&1; then say "${*:2} was accepted: $(<"$work/refusal")" && return 1; fi
  grep -E -- "$1" "$work/refusal" || { say "${*:2}: $(<"$work/refusal")" && return 1; }
}

# read_status [FLAG...]: the status in JSON, also of a mesh that is not healthy.
# shellcheck disable=SC2120 # the flags are optional
read_status() { manage status --json "$@" || (($? == 1)); }

# list_levels: the different feature levels of the members. The first release does not report its level.
list_levels() { read_status | jq -r '[.members[].level // 4] | unique | join(" ")'; }

has_level() { equal "$(list_levels)" "$1"; }

# await_writes NODE
await_writes() {
  await 60 ask -sf "http://${public[$1]}/readyz?write" || die "node $1 takes no writes; $(tail -n 5 "$work/node$1.log")"
}

# stop_node NODE: keeps its data.
stop_node() { end "node$1" || die "node $1 ended with status $?; $(tail -n 5 "$work/node$1.log")"; }

# restart NODE: as the build that $flotilla is, with the flags that it is to have.
restart() {
  say "$1" >"$work/away"
  stop_node "$1"
  node_start "$1"
  node_ready "$1"
  await_writes "$1"
  : >"$work/away"
}

stop_all() {
  local node
  for node in "${nodes[@]}"; do stop_node "$node"; done
}

# start_all starts the stopped nodes as the build that $flotilla is, and waits until they serve pulls.
start_all() {
  local node
  for node in "${nodes[@]}"; do node_start "$node"; done
  for node in "${nodes[@]}"; do node_ready "$node"; done
}
