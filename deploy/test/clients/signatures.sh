#!/usr/bin/env bash
# Unmodified cosign signs and attests at one node of a mesh of three processes, in both of its formats, and another node sets
# the tags that need this. COSIGN names a cosign 3 to use instead of the one in versions.env. Nothing leaves loopback.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

scan=https://example.org/scan-passed

# run_cosign VERB KEY FLAGS...: signs or attests $image, as a bundle if $is_bundle is true.
run_cosign() {
  "${COSIGN:-cosign}" "$1" --yes --key "$2.key" --new-bundle-format="$is_bundle" --tlog-upload=false --use-signing-config=false \
    --allow-http-registry "${@:3}" "${public[2]}/$image"
}

# attest KEY TYPE WHEN
attest() {
  date -u -d "$3" '+{"timestamp": "%FT%TZ"}' >passed.json
  run_cosign attest "$1" --type "$2" --predicate passed.json
}

# push_index REPOSITORY: pushes a new index under the free tag v1, and sets $image.
push_index() {
  rm -rf layout && layout layout 1 1 amd64 arm64
  manage bundle import --unsigned layout --repo "$1"
  image=$1@$(digest 1 "$1" v1)
}

# refused TEXT ARGUMENTS...: the command fails with that text.
refused() {
  if manage "${@:2}" >said 2>&1; then say "${*:2} was accepted" && return 1; fi
  cat said
  grep -qF "$1" said
}

releases() {
  local is_bundle=$1 repo=pos/till-$1
  push_index "$repo"
  refused 'has none' tag "$image" stable
  run_cosign sign scanner
  attest release "$scan" now
  refused 'needs a signature by release' tag "$image" stable
  run_cosign sign release
  attest scanner https://example.org/scan-failed now
  refused 'has another key, digest or type' tag "$image" stable
  attest scanner "$scan" '8 days ago'
  refused 'too old' tag "$image" stable
  attest scanner "$scan" now
  manage tag "$image" stable
  serves "${public[3]}" "$repo" layout stable
  manage tag "$repo:stable" "$repo-copy:stable"
  manage rm --yes "$image"
  manage undelete "$image"
  manage inspect "$repo:stable" >said
  grep -F "$scan, by scanner" said
  grep -oF 'verified, by release, scanner' said >"$work/summary"
}

# accepts_key NAME: also tries the time in cosign's own predicate type.
accepts_key() {
  local is_bundle
  for is_bundle in true false; do
    push_index "keys/$1-$is_bundle"
    run_cosign sign "$1"
    refused 'needs an attestation' tag "$image" stable
    attest "$1" custom now
    manage tag "$image" stable
  done
  say "signs and attests in both formats" >"$work/summary"
}

# accepts_sbom: a CycloneDX document of 17 MB meets "within" by its own time, also after an older one.
accepts_sbom() {
  local is_bundle when
  for is_bundle in true false; do
    push_index "sboms/app-$is_bundle"
    for when in '8 days ago' now; do
      refused 'needs an attestation' tag "$image" stable
      jq -n --arg time "$(date -u -d "$when" +%FT%TZ)" \
        '{bomFormat: "CycloneDX", metadata: {timestamp: $time}, components: [range(17000) | {name: ("x" * 1000)}]}' >sbom.json
      run_cosign attest scanner --type cyclonedx --predicate sbom.json
    done
    manage tag "$image" stable
  done
  say "17 MB in both formats" >"$work/summary"
}

# make_key NAME FLAGS...: makes a key pair with openssl genpkey.
make_key() {
  openssl genpkey -quiet -out "$1.pem" "${@:2}"
  "${COSIGN:-cosign}" import-key-pair --key "$1.pem" --output-key-prefix "$1" 2>/dev/null
}

install_programs() {
  for name in curl jq openssl; do need "$name"; done
  [[ -n ${COSIGN:-} ]] || install cosign || die "cosign does not install"
  [[ -n ${FLOTILLA:-} ]] || build_all
}

enter_own_network install_programs
isolate
mesh_start --replicas 1 # most signatures are then on another node than the one that checks them
cd "$work"
for name in release scanner; do "${COSIGN:-cosign}" generate-key-pair --output-key-prefix "$name" 2>/dev/null; done
make_key p384 -algorithm EC -pkeyopt ec_paramgen_curve:P-384
make_key p521 -algorithm EC -pkeyopt ec_paramgen_curve:P-521
make_key rsa -algorithm RSA
cat p384.pub p521.pub rsa.pub >others.pub
cat >mesh.yaml <<EOF
signers:
  - {name: release, keysFrom: {file: release.pub}}
  - {name: scanner, keysFrom: {file: scanner.pub}}
  - {name: others, keysFrom: {file: others.pub}}
require:
  - {repositories: ["pos/**"], tags: [stable], signedBy: release, attested: [{by: scanner, type: "$scan", within: 7d}]}
  - {repositories: ["sboms/**"], tags: [stable], attested: [{by: scanner, type: "https://cyclonedx.org/bom", within: 7d}]}
  - repositories: ["keys/**"]
    tags: [stable]
    signedBy: others
    attested: [{by: others, type: "https://cosign.sigstore.dev/attestation/v1", within: 1h}]
EOF
manage apply -f mesh.yaml >/dev/null
try bundles releases true
try tags releases false
try sbom accepts_sbom
for name in p384 p521 rsa; do try "$name" accepts_key "$name"; done
manage verify | tail -n 1
mesh_stop
say "$passed passed, $failed failed"
((failed == 0))
