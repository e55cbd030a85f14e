#!/usr/bin/env bash
# Unmodified cosign signs an image and saves it, "bundle import --unsigned" loads that store, and cosign verifies the copy.
# COSIGN names a cosign 3 to use instead of the one in versions.env. Nothing leaves loopback.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

# sign VERB KEY REPOSITORY FLAGS...: signs or attests the image v1, as a bundle if $is_bundle is true.
sign() {
  "${COSIGN:-cosign}" "$1" --yes --key "$2.key" --new-bundle-format="$is_bundle" --tlog-upload=false --use-signing-config=false \
    --allow-http-registry "${@:4}" "${public[1]}/$3@$(digest 1 "$3" v1)"
}

# verify VERB KEY REPOSITORY: an empty trusted root keeps cosign from fetching Sigstore's.
verify() {
  local root=()
  [[ $is_bundle == false ]] || root=(--trusted-root trusted-root.json)
  "${COSIGN:-cosign}" "$1" --key "$2.pub" --new-bundle-format="$is_bundle" "${root[@]}" --insecure-ignore-tlog --allow-http-registry "${public[2]}/$3:v1"
}

# save_store: saves a new index with the vendor's signature and attestation in the folder store.
save_store() {
  local repo=vendor/app-$is_bundle
  rm -rf layout store && layout layout 1 1 amd64 arm64
  manage bundle import --unsigned layout --repo "$repo"
  sign sign vendor "$repo"
  sign attest vendor "$repo" --type custom --predicate predicate.json
  "${COSIGN:-cosign}" save --dir store --allow-http-registry "${public[1]}/$repo:v1"
}

# imports IS_BUNDLE: the mesh requires the signature, so it must arrive before the tag.
imports() {
  local is_bundle=$1 source repo
  save_store
  tar -cf store.tar store
  tar -czf store.tgz -C store .
  for source in store store.tar store.tgz -; do
    repo=imported/$is_bundle/${source/-/pipe}
    manage bundle import --unsigned --repo "$repo" --tag v1 "$source" <store.tgz
    verify verify vendor "$repo"
    verify verify-attestation vendor "$repo"
  done
  say "from a folder, a tar, a tgz and standard input" >"$work/summary"
}

keeps_own_signature() {
  local is_bundle=false repo=imported/twice
  save_store
  manage bundle import --unsigned --repo "$repo" --tag v1 store
  sign sign ours "$repo"
  manage bundle import --unsigned --repo "$repo" --tag v1 store 2>said
  verify verify ours "$repo"
  verify verify vendor "$repo"
  grep -oF '.sig stays at' said
  say "both signatures verify after a second import" >"$work/summary"
}

install_programs() {
  for name in curl jq; do need "$name"; done
  [[ -n ${COSIGN:-} ]] || install cosign || die "cosign does not install"
  [[ -n ${FLOTILLA:-} ]] || build_all
}

enter_own_network install_programs
isolate
mesh_start --replicas 1
cd "$work"
for name in vendor ours; do "${COSIGN:-cosign}" generate-key-pair --output-key-prefix "$name" 2>/dev/null; done
"${COSIGN:-cosign}" trusted-root create >trusted-root.json
say '{}' >predicate.json
cat >mesh.yaml <<EOF
signers: [{name: vendor, keysFrom: {file: vendor.pub}}]
require: [{repositories: ["imported/**"], tags: [v1], signedBy: vendor}]
EOF
manage apply -f mesh.yaml >/dev/null
try bundles imports true
try tags imports false
try repeated keeps_own_signature
mesh_stop
say "$passed passed, $failed failed"
((failed == 0))
