# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part of upgrade.sh for what feature level 8 stores. One build writes it with fill_lifecycle, and lifecycle_holds shows
# that it takes effect with the other: after an upgrade, a downgrade or a restore.

# fill_lifecycle CASE...: stores a block, a signer, a paused site, a list of pinned images, and a deleted image for each case.
fill_lifecycle() {
  local name one
  manage settings set keep-deleted 7d
  for name; do
    one=$(push_unlisted 1 deleted/app "$name")
    walk "${public[1]}" deleted/app "$name" >"$work/deleted.$name"
    manage rm --yes "deleted/app@$(digest_in "$one")"
  done
  one=$(push_unlisted 1 recalled/app v1)
  manage block add "recalled/app@$(digest_in "$one")" --reason 'corrupts receipts'
  require_signature
  say "vetted/app@$(digest 1 vetted/app signed)" | manage pin add --zone default --images - --list vetted
  manage edge add paused --allow 'vetted/**'
  manage edge pause paused
  list_audited_blocks 1 >"$work/audited"
  say "a block, a signer, a paused site, a list of pins and $# deleted images" >"$work/summary"
}

# require_signature pushes vetted/app:signed and vetted/app:unsigned. The tags stable-* need the signature of the first.
require_signature() {
  local one
  openssl ecparam -name prime256v1 -genkey -noout -out "$work/vetting.key"
  openssl pkey -in "$work/vetting.key" -pubout -out "$work/vetting.pub"
  push_unlisted 1 vetted/app unsigned
  one=$(push_unlisted 1 vetted/app signed)
  push_signature vetted/app "$(digest_in "$one")" "$work/vetting.key"
  manage apply -f - <<RULES
signers: [{name: vetting, keysFrom: {file: "$work/vetting.pub"}}]
require: [{repositories: ["vetted/**"], tags: ["stable-*"], signedBy: vetting}]
RULES
}

# push_signature REPOSITORY DIGEST KEY: signs an image of push_unlisted, in cosign's format with the tag .sig.
push_signature() {
  local work=$work/unlisted config layer signature
  printf '{"critical":{"image":{"docker-manifest-digest":"%s"},"type":"cosign container image signature"}}' "$2" >"$work/payload"
  signature=$(openssl dgst -sha256 -sign "$3" "$work/payload" | openssl base64 -A)
  send 201 "${asking[@]}" --data-binary "@$work/payload" -H 'Content-Type: application/octet-stream' \
    "http://${public[1]}/v2/$1/blobs/uploads/?digest=$(hash "$work/payload")"
  layer=$(descriptor application/vnd.dev.cosign.simplesigning.v1+json "$(hash "$work/payload")" "$(stat -c %s "$work/payload")" \
    '"annotations":{"dev.cosignproject.cosign/signature":"'"$signature"'"}')
  config=$(blob 1 "$1" "$image.config.v1+json")
  manifest 1 "$1" "${2/:/-}.sig" "$image.manifest.v1+json" "\"config\":$config,\"layers\":[$layer]"
}

# list_audited_blocks NODE: the entries of the audit trail for the block of fill_lifecycle. Fails if there are none.
list_audited_blocks() {
  manage audit 'corrupts receipts' --json --server "http://${public[$1]}" | jq -e '.entries[] | {time, account, operation}'
}

# lifecycle_holds CASE NODE: this node brings the deleted image of the case back, and all nodes enforce what fill_lifecycle stored.
lifecycle_holds() {
  local node to
  send 404 "${asking[@]}" "http://${public[$2]}/v2/deleted/app/manifests/$1"
  manage undelete "deleted/app:$1" --server "http://${public[$2]}"
  for node in "${nodes[@]}"; do
    to=(--server "http://${public[node]}")
    walk "${public[node]}" deleted/app "$1" | diff "$work/deleted.$1" -
    send 403 "${asking[@]}" "http://${public[node]}/v2/recalled/app/manifests/v1"
    grep -F 'corrupts receipts' "$sent"
    fails_with 'needs a signature by vetting' tag vetted/app:unsigned "stable-$1-$node" "${to[@]}"
    manage tag vetted/app:signed "stable-$1-$node" "${to[@]}"
    equal "$(manage edge show paused --json "${to[@]}" | jq -r .pause)" requested
    manage pin list "${to[@]}" | grep -w vetted
    manage settings "${to[@]}" | grep -E 'keep-deleted +7d'
    list_audited_blocks "$node" | diff "$work/audited" -
  done
  say "a deleted image returns; every node has the block, the signer, the pause, the pins and the audit trail" >"$work/summary"
}
