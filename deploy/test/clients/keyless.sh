#!/usr/bin/env bash
# Unmodified cosign signs and attests without keys, against local authorities, in a network namespace that has only loopback.
# COSIGN names a cosign 3 to use instead of the one in versions.env. COSIGN2 adds a cosign 2.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

sigstore=http://127.0.0.1:5555
issuer=https://token.actions.githubusercontent.com # only a name in certificates
workflow=https://github.com/acme/flows/.github/workflows/build.yml
subject=$workflow@refs/tags/v1
repository=https://github.com/acme/till
ref=refs/tags/v3
provenance=https://slsa.dev/provenance/v1

encode() { basenc --base64url -w0 | tr -d =; }

# run_cosign VERB FLAGS...: signs or attests $image as the identity in the variables, in $format.
run_cosign() {
  local claims flags=()
  claims=$(printf '{"iss":"%s","sub":"%s","source":"%s","ref":"%s","expired":%s}' "$issuer" "$subject" "$repository" "$ref" "${is_expired:-false}" | encode)
  case $format in
    bundles) flags=(--use-signing-config=false) ;;
    tags) flags=(--use-signing-config=false --new-bundle-format=false) ;;
  esac
  "$program" "$1" --yes "${flags[@]}" --identity-token "$(encode <<<'{"alg":"RS256"}').$claims.AAAA" --allow-http-registry \
    --fulcio-url "$sigstore" --rekor-url "$sigstore" --timestamp-server-url "$sigstore/api/v1/timestamp" "${@:2}" "${public[2]}/$image"
}

attest() { run_cosign attest --type "$1" --predicate predicate.json; }

# push_image: pushes a new image under a free tag, and sets $image.
push_image() {
  rm -rf layout && layout layout 1 0 amd64
  manage bundle import --unsigned layout --repo pos/till
  image=pos/till@$(digest 1 pos/till v1)
}

# fails_with TEXT ARGUMENTS...: flotilla's command fails with that text.
fails_with() { ! manage "${@:2}" >said 2>&1 && cat said && grep -qF -- "$1" said; }

# refuses_signature TEXT FLAGS...: a new image with such a signature does not get the tag.
refuses_signature() {
  push_image
  run_cosign sign "${@:2}"
  fails_with "$1" tag "$image" stable
}

# move_signature: attaches the signature of $image to a new image.
move_signature() {
  local url=http://${public[1]}/v2/pos/till signed=${image#*@} from
  from=$(curl -sSf "$url/referrers/$signed" | jq -r --arg tag "${signed/:/-}.sig" '.manifests[0].digest // $tag')
  get "$url/manifests/$from" signature.json
  push_image
  jq --slurpfile index layout/index.json '.subject = $index[0].manifests[0]' signature.json >moved.json
  curl -sSf -T moved.json -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' "$url/manifests/$(hash moved.json)"
}

case_accepts() {
  push_image
  fails_with 'has none' tag "$image" stable
  run_cosign sign
  attest https://example.org/other
  fails_with 'has another type' tag "$image" stable
  attest "$provenance"
  manage tag "$image" stable
  serves "${public[3]}" pos/till layout stable
  manage tag pos/till:stable "pos/$format:stable"
  manage rm --yes "$image"
  manage undelete "$image"
  manage inspect pos/till:stable | tee said
  grep -F "$provenance, by ci" said
  say "signed, attested, promoted and undeleted; another predicate type is refused" >"$work/summary"
}

case_refuses() {
  issuer=https://other.example refuses_signature 'another identity: issuer "https://other.example"'
  subject=$workflow@refs/heads/main refuses_signature "subject \"$workflow@refs/heads/main\""
  repository=https://github.com/other/till refuses_signature 'source "https://github.com/other/till"'
  ref=refs/pull/7/merge refuses_signature 'sourceRef "refs/pull/7/merge"'
  is_expired=true refuses_signature 'after its certificate had expired'
  refuses_signature 'has no log entry' --tlog-upload=false
  refuses_signature 'needs an attestation'
  move_signature
  fails_with 'needs a signature by ci' tag "$image" stable
  grep -E 'does not match any digest|no claim about this digest' said
  say "another issuer, subject, source, ref or digest; an expired certificate; no log entry" >"$work/summary"
}

case_roots() {
  manage verify
  manage get --all | grep -v '^#' >exported.yaml
  manage apply -f exported.yaml 2>&1 | tee said
  equal "$(grep -c 'signer: ' said)" 0
  curl -sSf "$sigstore/trusted_root.json" >trusted_root.jsonl
  manage apply -f mesh.yaml
  fails_with 'the root is stale' verify
  walk "${public[3]}" pos/till stable
  fails_with 'the root is stale' rollback --yes pos/till:stable
  manage bundle export signed.tar --repo pos/bundles
  manage rm --yes pos/bundles:stable
  fails_with 'the root is stale' undelete pos/bundles:stable
  fails_with 'the root is stale' bundle import --unsigned signed.tar
  manage apply -f exported.yaml
  manage bundle import --unsigned signed.tar
  walk "${public[3]}" pos/bundles stable
  say "with another root, tags still pull, verify names them, and no rollback, undelete or import sets them" >"$work/summary"
}

start_authorities() {
  spawn authorities "$root/bin/authorities" -listen "${sigstore#*//}"
  await 30 curl -sf "$sigstore/trusted_root.json" || die "the authorities do not start"
}

run_cases() {
  ip link set lo up
  isolate
  cd "$work"
  start_authorities
  curl -sSf "$sigstore/trusted_root.json" >trusted_root.jsonl
  jq -r '.ctlogs[0].publicKey.rawBytes' trusted_root.jsonl | base64 -d | openssl pkey -pubin -inform DER >ctlog.pub
  export SIGSTORE_CT_LOG_PUBLIC_KEY_FILE=$work/ctlog.pub TUF_MIRROR=$sigstore # else cosign asks the public Sigstore for its root
  say '{"buildDefinition":{"buildType":"https://example.org/build"}}' >predicate.json
  cat >mesh.yaml <<EOF
signers:
  - {name: ci, issuer: "$issuer", subject: "$workflow@refs/tags/*", source: "$repository", sourceRef: "refs/tags/*", trustedRootFrom: {file: trusted_root.jsonl}}
require:
  - {repositories: ["pos/**"], tags: [stable], signedBy: ci, attested: [{by: ci, type: "$provenance"}]}
EOF
  mesh_start --replicas 1
  await 30 manage apply -f mesh.yaml || manage apply -f mesh.yaml
  for format in bundles tags ${COSIGN2:+cosign2}; do
    program=${COSIGN:-cosign}
    [[ $format != cosign2 ]] || program=$COSIGN2
    try "$format-accepted" case_accepts
    try "$format-refused" case_refuses
  done
  end authorities || true
  start_authorities
  try roots case_roots
  mesh_stop
  say "keyless: $passed passed, $failed failed"
  ((failed == 0))
}

if [[ ${1:-} == --in-namespace ]]; then
  run_cases
  exit
fi
need curl && need jq && need openssl && need ip iproute2
[[ -n ${COSIGN:-} ]] || install cosign || die "cosign does not install"
[[ -n ${FLOTILLA:-} ]] || build_all
go_build "$root" -o bin/ ./deploy/test/authorities
unshare --map-root-user --net "$0" --in-namespace
