# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part of upgrade.sh for edge sites and bundles. Node 1 is the centre. The sites "linked" and "late" follow it, and
# "offline" imports its bundles. Each is a mesh of one node.

declare -A site_port=() site_build=()

# site_start NAME BINARY: starts the site, or restarts it with its data.
site_start() {
  local flags=() host=127.0.0.1
  end "$1" || die "the site $1 ended with status $?; $(tail -n 5 "$work/$1.log")"
  [[ -n ${site_port[$1]:-} ]] || { free_port && site_port[$1]=$port; }
  [[ $1 == offline* ]] || flags=(--edge-of "http://${public[1]}" --edge-token-file "$work/sites.token" --edge-name "$1")
  site_build[$1]=$2
  spawn "$1" "$2" serve --name "$1" --data "$work/sites/$1" --listen "$host:${site_port[$1]}" \
    --peer-listen "$host:0" --gossip-listen "$host:0" --advertise "$host" "${flags[@]}"
  await 30 curl -sf "http://$host:${site_port[$1]}/readyz?write" || die "the site $1 is not ready; $(tail -n 5 "$work/$1.log")"
}

# at_site NAME COMMAND...: one of flotilla's commands, with the site's own build and secret.
at_site() { "${site_build[$1]}" "${@:2}" --server "127.0.0.1:${site_port[$1]}" --secret-file "$work/sites/$1/mesh.secret"; }

# prepare_centre pins pos/** for all sites, and lets the offline site trust the centre's bundles.
prepare_centre() {
  local grace=()
  if ((level >= 8)); then grace=(--grace 0); fi # else the sites keep a removed tag for a week
  say 'a secret of root' | manage user add root --admin --password-stdin
  manage edge token add all --names '*' --uses 3 --allow 'pos/**' "${grace[@]}" >"$work/sites.token"
  manage edge add offline --allow 'pos/**' "${grace[@]}"
  manage pin add --site '*' --repo 'pos/**'
  manage bundle key | grep -o 'ed25519:[^ ]*' >"$work/bundle.key"
  at_site offline bundle trust "$(<"$work/bundle.key")" --allow 'pos/**'
  say "the release has a token, a pin for sites and a key for bundles" >"$work/summary"
}

# deliver_version N SITE...: the centre moves pos/till:stable to a new image with both forms of signatures, and replaces the tag
# of the previous version. These sites report that they have it, and the offline site imports what it lacks.
deliver_version() {
  local one referrer reference name
  one=$(push_unlisted 1 pos/till -)
  referrer=$(push_unlisted 1 pos/till - '' ',"artifactType":"application/vnd.example.signature","subject":'"$one")
  one=$(digest_in "$one")
  push_unlisted 1 pos/till "${one/:/-}.sig"
  (($1 == 1)) || manage rm --yes "pos/till:v$(($1 - 1))"
  manage tag "pos/till@$one" "v$1"
  manage tag "pos/till@$one" stable
  printf '%s\n' stable "v$1" "${one/:/-}.sig" "$(digest_in "$referrer")" >"$work/sites.references"
  while read -r reference; do walk "${public[1]}" pos/till "$reference"; done <"$work/sites.references" >"$work/sites.digests"

  at_site offline bundle inventory >"$work/inventory.json"
  manage bundle export "$work/bundle$1.tar" --site offline --have "$work/inventory.json"
  at_site offline bundle import "$work/bundle$1.tar"
  for name in "${@:2}"; do
    await 60 manage where pos/till:stable --site "$name" || manage where pos/till:stable --site "$name"
  done
  for name in offline "${@:2}"; do await 30 has_only_version "$name" "v$1" || has_only_version "$name" "v$1"; done
  say "version $1 replaced the previous one by bundle, and at: ${*:2}" >"$work/summary"
}
has_only_version() { equal "$(at_site "$1" tags pos/till --json | jq -r '.tags[].tag' | grep '^v')" "$2"; }

# stage_version N SITE OTHER...: the site confirms a pause, and downloads the version that the other sites switch to.
stage_version() {
  manage edge pause "$2"
  await 60 has_confirmed_pause "$2" || has_confirmed_pause "$2"
  deliver_version "$1" "${@:3}"
  is_staged "$1" "$2"
  say "the paused site $2 has downloaded version $1, and serves the previous one" >"$work/summary"
}
has_confirmed_pause() { equal "$(manage edge show "$1" --json | jq -r .pause)" confirmed; }

# is_staged N SITE: the site is ready to switch to this version, and its tag stable still names the previous one.
is_staged() {
  manage where pos/till:stable --site "$2" --staged --wait 1m || return
  at_site "$2" tags pos/till --json |
    jq -e --arg previous "v$(($1 - 1))" 'INDEX(.tags[]; .tag) | .stable.digest != null and .stable.digest == .[$previous].digest'
}

# resume_site N SITE: the site is still paused, and switches to this version when the centre resumes it.
resume_site() {
  await 60 has_confirmed_pause "$2" || has_confirmed_pause "$2"
  is_staged "$1" "$2"
  manage edge resume "$2"
  manage where pos/till:stable --site "$2" --wait 1m
  await 30 has_only_version "$2" "v$1" || has_only_version "$2" "v$1"
  say "the site $2 stayed paused until the centre resumed it" >"$work/summary"
}

# block_image SITE...: the centre blocks pos/till:stable. These sites refuse it, and so does the offline site after a bundle.
block_image() {
  local name blocked
  blocked=$(digest 1 pos/till stable)
  manage block add "pos/till@$blocked" --reason 'corrupts receipts'
  manage bundle export "$work/blocks.tar" --site offline
  at_site offline bundle import "$work/blocks.tar"
  for name in offline "$@"; do
    await 60 send 403 "http://127.0.0.1:${site_port[$name]}/v2/pos/till/manifests/$blocked" || { cat "$sent" && return 1; }
    grep -F 'corrupts receipts' "$sent"
  done
  say "a block took effect by bundle, and at: $*" >"$work/summary"
}

# sites_serve SITE...: they serve the latest version bit by bit. The centre must be down, or they would fetch what they lack.
sites_serve() {
  local name reference asking=()
  for name; do
    while read -r reference; do walk "127.0.0.1:${site_port[$name]}" pos/till "$reference"; done <"$work/sites.references" |
      diff "$work/sites.digests" -
  done
  say "without the centre, the image and its signatures are served by: $*" >"$work/summary"
}

warns_of_no_site() {
  read_status | jq -e 'any(.warnings[]?; .code == "sites-outdated") | not'
  say "a site of the last release is not outdated" >"$work/summary"
}

# check_sites pairs the builds in both directions. Every process that changes its build keeps its data.
check_sites() {
  local nodes=(1) flotilla=$released asking=() name
  mesh_start
  site_start offline "$released"
  try centre prepare_centre
  asking=(-u 'root:a secret of root')
  site_start linked "$released"
  try released-sites deliver_version 1 linked

  # The sites hold their level, because they return to the release below.
  end node1
  for name in linked offline; do FLOTILLA_FEATURE_LEVEL=$level site_start "$name" "$today"; done
  try upgraded-sites sites_serve linked offline

  restart 1
  try old-centre deliver_version 2 linked
  end node1
  try old-centre-down sites_serve linked offline

  # The release pauses and stages, and both ends are upgraded before the site resumes.
  restart 1
  site_start linked "$released"
  try released-pause stage_version 3 linked
  site_start linked "$today"
  flotilla=$today
  restart 1
  try upgraded-pause resume_site 3 linked

  site_start late "$released"
  site_start offline "$released"
  try new-centre deliver_version 4 linked late
  try sites-supported warns_of_no_site
  try old-site-paused stage_version 5 late linked
  try old-site-resumed resume_site 5 late
  end node1
  try new-centre-down sites_serve linked late offline

  restart 1
  try sites-blocked block_image linked late
  mesh_stop
  for name in "${!site_port[@]}"; do end "$name"; done
}
