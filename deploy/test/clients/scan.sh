#!/usr/bin/env bash
# Follows docs/guides/images/scanning.md with real scanners, at a centre of three nodes with TLS and accounts, and two sites.
# The arguments select trivy or grype. Each story runs in a network namespace that has only loopback.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/clients/scan-databases.sh
source "$root/deploy/test/clients/scan-databases.sh"
# shellcheck source=deploy/test/clients/scan-watch.sh
source "$root/deploy/test/clients/scan-watch.sh"

guide=docs/guides/images/scanning.md
unset FLOTILLA_OPEN # the guide must work with the defaults
type=application/vnd.oci.image
password=a-long-password-for-ann
declare -A site=() # HOST:PORT by name

# push_blob REPOSITORY TYPE FILE: pushes to $registry, and prints the descriptor.
push_blob() {
  ask -sSf -H 'Content-Type: application/octet-stream' --data-binary "@$3" "$registry/v2/$1/blobs/uploads/?digest=$(hash "$3")"
  descriptor "$2" "$(hash "$3")" "$(stat -c %s "$3")"
}

# push_manifest REPOSITORY TAG TYPE FIELDS [ARCHITECTURE]: the same for a manifest. TAG may be empty.
push_manifest() {
  printf '{"schemaVersion":2,"mediaType":"%s",%s}' "$3" "$4" >manifest
  ask -sSf -T manifest -H "Content-Type: $3" "$registry/v2/$1/manifests/${2:-$(hash manifest)}"
  descriptor "$3" "$(hash manifest)" "$(stat -c %s manifest)" "\"platform\":{\"os\":\"${os:-linux}\",\"architecture\":\"${5:-}\"}"
}

# write_rpm NAME VERSION SOURCE: both scanners read this list in place of RPM's database.
write_rpm() {
  mkdir -p files/var/lib/rpmmanifest
  printf '%s\t%s\t0\t0\tvendor\t(none)\t1\tx86_64\t0\t%s-%s.src.rpm\n' "$1" "$2" "$3" "$2" >files/var/lib/rpmmanifest/container-manifest-2
}

# push_image REPOSITORY TAG ARCHITECTURE [lodash VERSION | alpine|debian RELEASE VERSION PACKAGE SOURCE | sles|rhel RELEASE]
push_image() {
  rm -rf files
  mkdir -p files/{etc,app/node_modules/lodash,lib/apk/db,var/lib/dpkg,root/buildinfo/content_manifests}
  say "$* $SRANDOM" >files/etc/motd
  case ${4:-} in
    lodash) printf '{"name":"lodash","version":"%s"}' "$5" >files/app/node_modules/lodash/package.json ;;
    alpine)
      say "$5" >files/etc/alpine-release
      printf 'P:%s\nV:%s\nA:x86_64\no:%s\n\n' "$7" "$6" "$8" >files/lib/apk/db/installed
      ;;&
    debian)
      say "$5" >files/etc/debian_version
      printf 'Package: %s\nStatus: install ok installed\nArchitecture: all\nVersion: %s\nSource: %s\n\n' "$7" "$6" "$8" >files/var/lib/dpkg/status
      ;;&
    sles) write_rpm libopenssl3 3.1.4-150600.1.1 openssl-3 ;;&
    rhel)
      say "Red Hat Enterprise Linux release $5 (Coughlan)" >files/etc/redhat-release
      say '{"content_sets":["rhel-10-for-x86_64-baseos-rpms"]}' >files/root/buildinfo/content_manifests/ubi.json
      say '{"name":"lodash","version":"4.17.20"}' >files/app/node_modules/lodash/package.json
      write_rpm tzdata 2025a-1.el10 tzdata
      ;;&
    alpine | debian | sles | rhel) printf 'ID=%s\nVERSION_ID=%s\n' "$4" "$5" >files/etc/os-release ;;
  esac
  tar -C files -cf layer etc app lib root var
  gzip -kf layer
  printf '{"architecture":"%s","os":"%s","config":{},"rootfs":{"type":"layers","diff_ids":["%s"]}}' "$3" "${os:-linux}" "$(hash layer)" >config
  push_manifest "$1" "$2" "$type.manifest.v1+json" \
    "\"config\":$(push_blob "$1" "$type.config.v1+json" config),\"layers\":[$(push_blob "$1" "$type.layer.v1.tar+gzip" layer.gz)]" "$3"
}

# push_artifact REPOSITORY TAG LAYER-TYPE: like BuildKit's attestations and cosign's signatures, it has an image's config.
push_artifact() {
  say "{\"number\":$SRANDOM}" >layer
  say '{"architecture":"unknown","os":"unknown"}' >config
  os=unknown push_manifest "$1" "$2" "$type.manifest.v1+json" \
    "\"config\":$(push_blob "$1" "$type.config.v1+json" config),\"layers\":[$(push_blob "$1" "$3" layer)]" unknown
}

# push_release LODASH: sets pos/till:stable to an index whose arm64 image has that version, and prints its digest.
push_release() {
  local children
  children=$(push_image pos/till '' amd64 lodash 4.17.21),$(push_image pos/till '' arm64 lodash "$1")
  children+=,$(push_artifact pos/till '' application/vnd.in-toto+json)
  push_manifest pos/till stable "$type.index.v1+json" "\"manifests\":[$children]" | jq -r .digest
}

# start_single NAME FLAGS...: starts a mesh of one node with plain HTTP, at $port.
start_single() {
  local flag flags=()
  for flag in peer-listen gossip-listen listen; do free_port && flags+=("--$flag=0.0.0.0:$port"); done
  spawn "$1" "$flotilla" serve --name "$1" --data "$work/data/$1" --advertise 127.0.0.1 "${flags[@]}" "${@:2}"
  await 60 curl -sf "http://127.0.0.1:$port/readyz?write" || die "$1 is not ready; $(tail -n 5 "$work/$1.log")"
}

start_fleet() {
  local name
  authority ca
  certificate ca registry serverAuth IP:127.0.0.1,DNS:localhost
  scheme=https asking=(--cacert "$work/ca.crt") every=(--tls-cert "$work/registry.crt" --tls-key "$work/registry.key")
  mesh_start
  registry=https://${public[1]}
  manage user add ann --admin --password-stdin --ca ca.crt <<<"$password"
  flotilla login "$registry" --ca "$work/ca.crt" -u ann --password-stdin <<<"$password"
  asking+=(-u "ann:$password")
  start_single upstream
  upstream=http://127.0.0.1:$port
  flotilla upstream add hub.example --url "$upstream"
  flotilla edge token add shops --names 'shop-*' --uses 2 --allow 'pos/**' >shops.token
  flotilla pin add --site 'shop-*' --repo 'pos/**' --tag stable
  for name in shop-1 shop-2; do
    start_single "$name" --edge-of "$registry" --edge-ca ca.crt --edge-token-file shops.token --edge-name "$name"
    site[$name]=127.0.0.1:$port
  done
}

push_images() {
  good=$(push_release 4.17.21)
  bad=$(push_release 4.17.20)
  push_artifact pos/till "${bad/:/-}.sig" application/vnd.dev.cosign.simplesigning.v1+json
  push_image base/scratch v1 amd64
  push_image base/alpine v1 amd64 alpine 3.90.3 1.2.5-r1 musl musl
  push_image base/debian v1 amd64 debian 90.5 2024a-1 tzdata tzdata
  push_image base/future v1 amd64 alpine 4.0.0 1.2.5-r0 musl musl
  registry=$upstream push_image alpine v1 amd64 alpine 3.90.0 1.2.5-r0 musl musl
  walk "${public[1]}" hub.example/alpine v1
}

# scan FILTER FLAGS...: runs a scan, whose summary must satisfy jq's filter.
scan() { flotilla scan --scanner "$scanner" --username scanner --password-file scan.secret --json "${@:2}" | tee >(cat >&2) | jq -en "input | $1"; }

matches() { flotilla vulnerabilities --json ${1:+"$1"} >answer && jq -e "$2" answer; }

# expect SEARCH FILTER: waits until the answer satisfies jq's filter.
expect() { await 40 matches "$@" || die "want $2 in $(<answer)"; }

# refuses TEXT COMMAND...: the command fails, and says so.
refuses() {
  if "${@:2}" >said 2>&1; then die "${*:2} has succeeded: $(<said)"; fi
  grep -F -- "$1" said || die "want \"$1\" in $(<said)"
}

# write_database AGE: gives the scanner a database of that age, whose date is then in $built.
write_database() {
  built=$(date -u -d "$1 ago" +%FT%TZ)
  "write_${scanner}_database" "$built"
}

summarize() { say "$*" >"$work/summary"; }

site_serves() { [[ $(curl -sf -H "Accept: $accept" "http://${site[$1]}/v2/pos/till/manifests/stable" | hash /dev/stdin) == "$2" ]]; }

case_setup() {
  write_database '3 years'
  # shellcheck disable=SC2016 # the backquotes are Markdown
  sed -n '/^```yaml$/,/^```$/{/^```/d;p}' "$root/$guide" >mesh.yaml
  bash -e "${blocks[0]}"
  expect CVE-2099-0001 '[.images[] | .repository, .platform, .places.servedAt.names, (.findings[] | .package, .fixedIn, .severity)] ==
    ["pos/till", "linux/arm64", ["shop-1", "shop-2"], "lodash", "4.17.21", "critical"]'
  expect CVE-2099-0002 '[.images[].repository] == ["hub.example/alpine"]'
  bash -e "${blocks[1]}" | tee said
  grep -E 'the database is 109[56] days old' said
  flotilla inspect pos/till:stable >>said
  equal "$(grep -c $'\e' said)" 0
  summarize "only arm64 is vulnerable, at both shops; a mirrored image too; the database's age is shown"
}

case_states() {
  expect '' '[.images[] | select(.repository | startswith("base/")) | [.repository, .summary.state, .os]] | sort == [
    ["base/alpine", "scanned", "alpine 3.90.3"], ["base/debian", "scanned", "debian 90.5"],
    ["base/future", "empty", "alpine 4.0.0"], ["base/scratch", "empty", null]]'
  equal "$(flotilla status --json | grep -c scan-access)" 0
  expect '' '.unknown | .notScanned == 0 and .failed == 0 and .empty == 2'
  scan '.scanned + .empty + .failed == 0 and .skipped >= 7'
  summarize "no packages and an unknown OS are empty; signatures and attestations are left out; a second run skips all"
}

case_privacy() {
  flotilla user add bob --password-stdin <<<"$password"
  say '  - {who: [bob], repositories: ["pos/**"], allow: []}
  - {who: [bob], repositories: ["**"], allow: [pull, list]}' >>mesh.yaml
  flotilla apply -f mesh.yaml
  refuses 403 curl -sSf --cacert ca.crt -u "bob:$password" "$registry/v2/scans/manifests/latest"
  FLOTILLA_SERVER=https://bob:$password@${public[2]} FLOTILLA_CA=ca.crt \
    expect '' '(.images | length) == 5 and (tostring | contains("pos/till") | not)'
  refuses "could read the mesh's secret" manage scan
  refuses 'only the scans of the robot "scanner"' flotilla scan
  summarize "the guide's rules close the result; no scanner gets the mesh's secret or an administrator's password"
}

# list_site_transfers: the sites' requests for manifests and blobs. One for /v2/ itself only measures how far the centre is.
list_site_transfers() { sort "$work"/node?.log | grep -E 'account\W+\S*shop-' | grep -E 'path=/v2/\S'; }

# is_pulled REPOSITORY true|false: whether retention knows of a pull.
is_pulled() { flotilla tags "$1" --json | jq -e "[.tags[] | has(\"lastPull\")] == [$2]"; }

case_overlap() {
  local other
  list_site_transfers >transfers
  write_database '9 hours'
  scan '.failed == 0' --server "https://${public[2]}" --insecure-tls &
  other=$!
  TRIVY_EXIT_CODE=1 TRIVY_OUTPUT=elsewhere GRYPE_FAIL_ON_SEVERITY=low scan '.failed == 0'
  wait "$other"
  expect '' "(.images | length) >= 7 and all(.images[]; .summary.database == \"$built\")"
  flotilla space --untagged scans --json | jq -e '.images == []'
  walk "${public[1]}" base/debian v1
  await 90 is_pulled base/debian true
  is_pulled base/alpine false
  list_site_transfers | diff transfers -
  equal "$(ls -A "$TMPDIR")" ''
  summarize "two runs at once leave one result, no temporary file, no counted pull and no transfer to a site"
}

case_recall() {
  local places='[.images[].places | .servedAt.names, .runsAt.names, .runsOn.count] == [["shop-2"], null, 1]' earlier
  ask -sSf "$registry/flotilla/v1/machines" -H 'Content-Type: application/json' --data \
    '{"cluster":"dc1","machine":"till-9","verdict":"yes","images":[
      {"name":"'"${public[1]}"'/pos/till:stable","digest":"'"$bad"'","platform":"linux/arm64"}]}'
  flotilla block add "pos/till@$bad" --reason CVE-2099-0001 --rollback
  await 60 site_serves shop-1 "$good"
  expect CVE-2099-0001 "$places"
  earlier=$(jq '.images[0].summary.database' answer)
  write_database '1 hour'
  scan '.refused > 0 and .failed == 0'
  expect CVE-2099-0001 "($places) and (.images[0].summary | .state == \"failed\" and .database == $earlier)"
  flotilla vulnerabilities CVE-2099-0001 | grep 'shop-2.*till-9'
  summarize "only the cut-off shop and the machine with the old digest remain; the blocked image keeps its findings"
}

case_sources() {
  push_image ssl/alpine v1 amd64 alpine 3.90.0 3.3.0-r0 libssl3 openssl
  push_image ssl/debian v1 amd64 debian 90.5 3.0.9-1+b1 libssl3 'openssl (3.0.9-1)'
  scan '.scanned == 2'
  expect openssl '[.images[] | .repository, (.findings[] | .package, .source)] == ["ssl/alpine", "libssl3", "openssl", "ssl/debian", "libssl3", "openssl"]'
  expect openssl@3.0.9-1 '[.images[].repository] == ["ssl/debian"]'
  expect DSA-9999-1 '[.images[].repository] == ["ssl/debian"]'
  flotilla vulnerabilities openssl
  if [[ $scanner == trivy ]]; then # Grype files SUSE's findings under their CVEs
    push_image ssl/sles v1 amd64 sles 15.90
    scan '.scanned == 1'
    expect CVE-2099-0010 '[.images[].repository] == ["ssl/alpine", "ssl/sles"]'
  fi
  summarize "a search finds source packages, advisories, and the CVEs that those name"
}

case_gaps() {
  push_image gap/old v1 amd64 alpine 3.12.12 1.1.1o-r0 libssl1.1 openssl
  os=windows push_image gap/windows v1 amd64 lodash 4.17.20
  GRYPE_ALERTS_ENABLE_EOL_DISTRO_WARNINGS=false scan '.empty == 2 and .failed == 0'
  expect '' '[.images[] | select(.repository | startswith("gap/")) | .summary | .state, .gap, .counts.critical] ==
    ["empty", "unsupported-os", 1, "empty", "end-of-life", 0]'
  if [[ $scanner == trivy ]]; then # its probe of this release fails
    push_image gap/rhel v1 amd64 rhel 10.0
    scan '.empty == 1 and .failed == 0'
    expect lodash '[.images[] | select(.repository == "gap/rhel") | .summary.gap] == ["unknown-coverage"]'
  fi
  flotilla vulnerabilities | tee said
  grep '1 image has an OS past its end of life, 1 image has an OS that the scanner does not support' said
  summarize "an OS past its end of life, Windows and a failed probe are unknown, and keep their findings"
}

# warns_of_failures true|false: whether the status and the metric of the alert say that most scans have failed.
warns_of_failures() {
  local n metric
  metric=$(for n in 1 2 3; do ask -sSf "https://${public[n]}/metrics"; done | sed -n 's/^flotilla_scan_result_old //p')

  # Since case_recall, a machine runs a blocked image, for which status exits with 1.
  flotilla status --json >status.json || (($? == 1)) || return
  jq -e "(tostring | contains(\"most scans have failed\")) == $1 and (\"$metric\" == \"1\") == $1" status.json
}

case_failures() {
  await 40 warns_of_failures false || die "a blocked image causes a warning"
  write_database '30 minutes'
  TRIVY_MAX_IMAGE_SIZE=1B GRYPE_PLATFORM=linux/s390x refuses 'scans failed' scan true
  await 40 warns_of_failures true || die "no warning: $(flotilla status)"
  scan '.failed == 0'
  await 40 warns_of_failures false || die "the warning stays"
  if [[ $scanner == grype ]]; then
    write_database '6 days'
    GRYPE_DB_VALIDATE_AGE=true refuses 'no usable database' scan true
    write_database '20 minutes'
  fi
  summarize "status and the alert's metric report a run whose scans fail, until one succeeds"
}

case_damage() {
  asking=(--cacert ca.crt -u "scanner:$(<scan.secret)")
  push_artifact scans latest application/vnd.flotilla.scan-result.v1+gzip
  refuses 'flotilla scan --reset' scan true
  scan '.scanned > 0' --reset
  rm -r "$HOME/.cache/$scanner/db"
  refuses 'no usable database' scan true
  expect CVE-2099-0002 '[.images[].summary.state] == ["scanned"]'
  summarize "--reset replaces a damaged result; a run without a database changes nothing"
}

# Scanners allow plain HTTP to loopback and private addresses anyway, so this case uses the namespace's other address.
case_plaintext() {
  local flags=(--server "$upstream" --secret-file data/upstream/mesh.secret)
  write_database '1 hour'
  flotilla user add ann --admin --password-stdin "${flags[@]}" <<<"$password"
  flotilla robot add scanner "${flags[@]}" >scan.secret
  flotilla apply -f mesh.yaml "${flags[@]}"
  refuses --plaintext scan true --server "http://192.0.2.1:${upstream##*:}"
  scan '.scanned == 2' --server "http://192.0.2.1:${upstream##*:}" --plaintext
  summarize "a mesh without TLS is scanned with --plaintext"
}

run_story() {
  scanner=$1
  ip link set lo up
  ip address add 192.0.2.1/32 dev lo
  isolate
  unset "${!TRIVY_@}" "${!GRYPE_@}" FLOTILLA_SERVER FLOTILLA_SECRET_FILE
  mkdir "$work/bin" "$work/tmp" "$HOME/.docker"
  say '{"credsStore":"not-installed"}' >"$HOME/.docker/config.json" # must not hide the robot's login
  ln -s "$flotilla" "$work/bin/flotilla"
  ln -s "$(python3 -c 'import sys; print(sys.executable)')" "$work/bin/python3"
  ln -s "$(PATH=$cache/scanners/bin:$PATH command -v "$scanner")" "$work/bin/"
  export PATH=$work/bin:/usr/bin:/bin GRYPE_CHECK_FOR_APP_UPDATE=false
  cd "$work"
  write_blocks "$guide" blocks
  blocks=(blocks/*)
  # shellcheck disable=SC1090 # the guide's settings for a centre without internet access
  source "${blocks[2]}"
  ! command -v trivy >/dev/null || sed -i "s/^flotilla scan /&--scanner $scanner /" "${blocks[0]}"
  start_fleet >fleet.out
  push_images >images.out
  export TMPDIR=$work/tmp
  for name in setup states privacy overlap recall sources gaps failures damage plaintext; do
    [[ $name != recall ]] || end shop-2 KILL || true
    [[ $name != damage ]] || run_watch_cases
    try "$scanner-$name" "case_$name"
    ((failed == 0)) # each case builds on the previous ones
  done
}

if [[ ${1:-} == --story ]]; then
  run_story "$2"
  exit
fi
(($# > 0)) || set -- trivy grype
need jq && need sqlite3 && need python3 && need ip iproute2
if ! PATH=$cache/scanners/bin:$PATH type "$@" >/dev/null 2>&1; then
  command -v micromamba >/dev/null || die "install Trivy 0.70 and Grype 0.110 or later, or micromamba"
  micromamba create -q -y -p "$cache/scanners" -c conda-forge trivy grype
fi
[[ -n ${FLOTILLA:-} ]] || build_all
go_build "$root" -o bin/ ./deploy/test/trivydb
for name; do unshare --map-root-user --net "$0" --story "$name"; done
say "scan: passed: $*"
