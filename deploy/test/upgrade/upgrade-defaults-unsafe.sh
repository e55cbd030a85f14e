# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# A centre of the part "defaults". Its first account became an administrator without --admin, and its file of --apply
# has entries that this build refuses to add. Node 4 is its private upstream. Of its sites, which have no accounts,
# "shop" has a pin with --newest, and "paused" a pause that lets new tags through.

# print_trusted_root: a root of Sigstore with a new authority, whose key is also that of its log.
print_trusted_root() {
  local certificate key id
  authority sigstore
  openssl pkey -in "$work/sigstore.key" -pubout -outform DER -out "$work/sigstore.der"
  certificate=$(openssl x509 -in "$work/sigstore.crt" -outform DER | openssl base64 -A)
  key=$(openssl base64 -A <"$work/sigstore.der")
  id=$(openssl dgst -sha256 -binary "$work/sigstore.der" | openssl base64 -A)

  jq -cn --arg certificate "$certificate" --arg key "$key" --arg id "$id" '{start: "2020-01-01T00:00:00Z"} as $time | {
    mediaType: "application/vnd.dev.sigstore.trustedroot+json;version=0.1",
    certificateAuthorities: [{certChain: {certificates: [{rawBytes: $certificate}]}, validFor: $time}],
    tlogs: [{baseUrl: "https://log.test", hashAlgorithm: "SHA2_256", logId: {keyId: $id},
      publicKey: {rawBytes: $key, keyDetails: "PKIX_ECDSA_P256_SHA_256", validFor: $time}}]}'
}

print_unsafe_document() {
  cat <<END
upstreams:
  - {host: private.test, url: "http://${public[4]}", username: root, passwordFrom: {file: "$work/upstream.password"}}
anonymous: {pull: ["private.test/**", "public/**"]}
rules:
  - {who: ["*"], repositories: ["team/**"], allow: [pull]}
  - {who: [ann], repositories: ["team/secret/**"], allow: []}
login: {issuer: "http://${public[4]}", client: upgrade}
signers:
  - name: shared-workflow
    issuer: https://issuer.test
    subject: https://github.com/acme/workflows/.github/workflows/build.yml@refs/tags/v*
    source: https://github.com/acme/till
    trustedRootFrom: {file: "$work/trusted_root.json"}
require: [{repositories: ["team/**"], tags: [signed], signedBy: shared-workflow}]
END
}

# replace_apply_file: writes standard input to the nodes' file of --apply.
replace_apply_file() {
  cat >"$work/apply.next"
  mv "$work/apply.next" "$work/apply.yaml"
}

# start_private_upstream: each image of node 4 is first pulled at the step that its tag names.
start_private_upstream() {
  local nodes=(4) tag
  mesh_start
  for tag in released node1 node2 node3 changed undone restored; do
    push_unlisted 4 acme/secret "$tag" >/dev/null
  done

  say 'a secret of the upstream' >"$work/upstream.password"
  "$released" user add root --admin --password-stdin --server "${public[4]}" --secret-file "$work/data/4/mesh.secret" \
    <"$work/upstream.password" >"$work/accounts.out" 2>&1
}

# list_entries: the stored entries that this build would refuse, as the release's command reads them.
list_entries() { flotilla=$released manage get --all --json | jq -S '{upstreams, anonymous, rules, login, signers}'; }

has_signer() { list_entries | grep shared-workflow; }

fill_unsafe_centre() {
  local tag
  print_trusted_root >"$work/trusted_root.json"
  print_unsafe_document | replace_apply_file
  eventually has_signer
  list_entries >"$work/entries"

  push 1 public/app v1
  push_unlisted 1 team/secret/app v1
  for tag in 1.0.0 1.1.0 main latest; do push_unlisted 1 pos/pay "$tag"; done
  push_unlisted 1 pos/till stable
  digest 1 pos/till stable >"$work/stable"

  manage edge token add all --names '*' --uses 2 --allow 'pos/**' >"$work/sites.token"
  manage pin add --site shop --repo pos/pay --newest 2
  manage pin add --site paused --repo pos/till
  manage backup --with-blobs "$work/unsafe.tar"
  entries_hold released
}

# entries_hold TAG: the entries are as the release stored them, and every node acts on them.
entries_hold() {
  local node url
  list_entries | diff "$work/entries" -
  for node in "${nodes[@]}"; do
    url=http://${public[node]}
    send 200 -u 'root:a secret of root' "$url/flotilla/v1/accounts"
    send 403 -u 'ann:a secret of ann' "$url/flotilla/v1/accounts"
    send 200 "$url/v2/private.test/acme/secret/manifests/$1"

    # The denial for ann never applies.
    send 200 -u 'ann:a secret of ann' "$url/v2/team/secret/app/manifests/v1"
    send 401 "$url/v2/team/secret/app/manifests/v1"

    send 200 -H 'Accept: text/html' "$url/login"
    grep -F /login/sso "$sent"
    fails_with shared-workflow tag team/secret/app:v1 signed --server "$url"
  done
  say "the administrator, the upstream, the rules, the login and the signer are as the release had them" >"$work/summary"
}

# site_lists SITE REPOSITORY TAG...: a stranger finds exactly these tags.
site_lists() {
  send 200 "${stranger[@]}" "http://127.0.0.1:${site_port[$1]}/v2/$2/tags/list" || return
  equal "$(jq -r '.tags | join(" ")' "$sent")" "${*:3}"
}

# site_serves SITE REPOSITORY TAG: strangers get the whole image, directly and behind a proxy. Prints its digest.
site_serves() {
  local asking=("${stranger[@]}")
  walk "127.0.0.1:${site_port[$1]}" "$2" "$3" >"$work/walked" || return
  asking=("${proxied[@]}")
  walk "127.0.0.1:${site_port[$1]}" "$2" "$3" | diff "$work/walked" - || return
  sed -n 's/^manifest //p' "$work/walked"
}

pause_site() {
  eventually site_lists shop pos/pay latest main
  eventually site_lists paused pos/till stable
  manage edge pause paused
  eventually has_confirmed_pause paused

  push_unlisted 1 pos/till stable
  push_unlisted 1 pos/till v2
  eventually site_lists paused pos/till stable v2
  sites_hold
}

# sites_hold: the shop has lost no tag, and the paused site has not switched.
sites_hold() {
  site_serves shop pos/pay main
  site_serves shop pos/pay latest
  site_serves paused pos/till v2
  equal "$(site_serves paused pos/till stable)" "$(<"$work/stable")"
  eventually site_lists paused pos/till stable v2
  eventually has_confirmed_pause paused
  say "both sites serve strangers, and the pause holds" >"$work/summary"
}

centre_holds() {
  entries_hold "$1"
  sites_hold
  survives_load
}

names_unsafe_entries() {
  local pattern
  for pattern in private.test rule login shared-workflow; do warns settings-unsafe "$pattern"; done
  lacks_warning mesh-open
  lacks_warning apply-failing
  lacks_warning apply-differs
  say "status names the upstream, the rule, the login and the signer, and has nothing against the file" >"$work/summary"
}

has_quota() { manage quota list | grep -F "$1"; }

takes_changes_beside_unsafe_entries() {
  local rule='  - {who: [root], repositories: ["team/private/**"], allow: []}'
  manage apply -f "$work/apply.yaml" | grep -x 'nothing changes'
  reapplies "$released"
  reapplies "$today"

  # These change another section, and another key of the access policy.
  manage robot add builder
  manage apply -f - <<<'immutable: [{repositories: ["release/**"], tags: ["v*"]}]'
  { print_unsafe_document && say 'quotas: [{repositories: ["other/**"], bytes: 1GiB}]'; } | replace_apply_file
  eventually has_quota 'other/**'
  manage get | grep -F 'release/**'

  print_unsafe_document | sed "/^login:/i\\$rule" >"$work/worse.yaml"
  fails_with rule apply -f "$work/worse.yaml"
  entries_hold changed
  say "commands, documents and the file of --apply change other entries; a second such rule is refused" >"$work/summary"
}

upgraded_sites_hold() {
  sites_hold
  warns mesh-open . at_site shop
  eventually site_lists shop pos/pay 1.1.0 latest main
  say "the sites stay open and paused, and the pin with --newest has gained the highest version" >"$work/summary"
}

resumes_site() {
  manage edge resume paused
  manage where pos/till:stable --site paused --wait 1m
  equal "$(site_serves paused pos/till stable)" "$(digest 1 pos/till stable)"
  say "the pause ends with its resume" >"$work/summary"
}

restores_unsafe_entries() {
  manage restore "$work/unsafe.tar" --yes
  entries_hold restored
  names_unsafe_entries
}

check_unsafe_entries() {
  local node name nodes=(1 2 3) flotilla=$released asking=() every=()
  start_private_upstream
  replace_apply_file <<<'quotas: []'
  every=(--apply "$work/apply.yaml")
  mesh_start
  manage user add root --password-stdin <<<'a secret of root' >"$work/accounts.out" 2>&1
  manage user add ann --password-stdin <<<'a secret of ann' >"$work/accounts.out" 2>&1

  asking=(-u 'root:a secret of root')
  : >"$work/pushed"
  try unsafe-released fill_unsafe_centre
  for name in shop paused; do site_start "$name" "$released"; done
  try unsafe-released-sites pause_site

  # The nodes and the sites hold their level, because they return to the release below.
  start_load
  flotilla=$today
  for node in "${nodes[@]}"; do
    FLOTILLA_FEATURE_LEVEL=$level restart "$node"
    try "unsafe-node$node" centre_holds "node$node"
  done
  for name in shop paused; do FLOTILLA_FEATURE_LEVEL=$level site_start "$name" "$today"; done
  try unsafe-sites upgraded_sites_hold
  try unsafe-status names_unsafe_entries
  try unsafe-changes takes_changes_beside_unsafe_entries

  flotilla=$released
  for name in shop paused; do site_start "$name" "$released"; done
  for node in "${nodes[@]}"; do restart "$node"; done
  stop_load
  try unsafe-undone centre_holds undone
  try unsafe-resumed resumes_site
  for name in shop paused; do end "$name"; done

  # With the old secret, the new mesh can read the upstream's password.
  stop_all
  mv "$work/data/1" "$work/data/old"
  mkdir "$work/data/1"
  cp -p "$work/data/old/mesh.secret" "$work/data/1/"
  nodes=(1) flotilla=$today asking=() every=()
  mesh_start
  try unsafe-restored restores_unsafe_entries
  end node4
  mesh_stop
}
