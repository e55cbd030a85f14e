#!/usr/bin/env bash
# An upstream, the reference registry, overwrites two tags and gets a new chart. With a minimum age, pulls at three nodes, a
# sync, a site, a bundle and a Helm range keep the old images, which the upstream has deleted, and then get the new ones.
# Nothing leaves loopback. HELM names a program to use instead of building one.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

min_age=${MIN_AGE:-25} # seconds; check_during must take less

prepare() {
  local program
  for program in curl jq; do need "$program"; done
  for program in crane registry; do install_tool "$program"; done
  [[ -n ${HELM:-} ]] || install_tool helm
  [[ -n ${FLOTILLA:-} ]] || build_all
}

start_upstream() {
  free_port && upstream=127.0.0.1:$port
  mirrored=${upstream/:/_}
  printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: %s}, delete: {enabled: true}}\nhttp: {addr: "%s"}\n' \
    "$work/registry" "$upstream" >"$work/registry.yml"
  OTEL_TRACES_EXPORTER=none spawn registry registry serve "$work/registry.yml"
  await 30 curl -sf "http://$upstream/v2/" || die "the upstream does not start; $(tail -n 5 "$work/registry.log")"
}

start_site() {
  manage edge add shop --allow "$mirrored/**" >"$work/token"
  free_port && site=127.0.0.1:$port
  spawn site "$flotilla" serve --name shop --data "$work/site" --listen "$site" \
    --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0 --advertise 127.0.0.1 \
    --edge-of "http://${public[1]}" --edge-token-file "$work/token"
  await 60 curl -sf "http://$site/readyz?write"
}

# publish VERSION CHART: gives the tags pulled:v1 and synced:v1 new images, whose layouts are $work/pulled.VERSION and so on.
publish() {
  local repo
  for repo in pulled synced; do
    layout "$work/$repo.$1" 1 1 amd64
    crane push "$work/$repo.$1" "$upstream/$repo:v1"
  done

  mkdir -p "$work/chart"
  printf 'apiVersion: v2\nname: till\nversion: %s\n' "$2" >"$work/chart/Chart.yaml"
  "${HELM:-helm}" package -d "$work" "$work/chart"
  "${HELM:-helm}" push --plain-http "$work/till-$2.tgz" "oci://$upstream"
}

top() { jq -r '.manifests[0].digest' "$work/$1/index.json"; }

# delete_at_upstream REPOSITORY VERSION: deletes an image's manifest and blobs.
delete_at_upstream() {
  local digest
  crane delete "$upstream/$1@$(top "$1.$2")"
  for digest in $(held "$work/$1.$2" | grep -v "$(top "$1.$2")"); do curl -sf -X DELETE "http://$upstream/v2/$1/blobs/$digest"; done
}

selects() { "${HELM:-helm}" show chart --plain-http --version '^1' "oci://${public[2]}/$mirrored/till" | grep -x "version: $1"; }

is_synced() { manage sync status --json | jq -e ".syncs[0] | .state == \"current\" and (.waiting // 0) == $1"; }

# everyone_gets VERSION CHART
everyone_gets() {
  local node repo bundle
  for node in "${nodes[@]}"; do
    for repo in pulled synced; do serves "${public[node]}" "$mirrored/$repo" "$work/$repo.$1" v1; done
  done
  serves "$site" "$mirrored/synced" "$work/synced.$1" v1
  selects "$2"

  bundle=$(mktemp -u "$work/bundle.XXXXXX")
  manage bundle export "$bundle" --repo "$mirrored/synced"
  equal "$(jq -r '.manifests[].digest' "$bundle/index.json")" "$(top "synced.$1")"
}

check_before() {
  publish old 1.0.0
  manage sync add "$mirrored/synced"
  manage pin add --site shop --repo "$mirrored/synced"
  manage where "$mirrored/synced:v1" --site shop --wait 1m
  await 30 is_synced 0
  everyone_gets old 1.0.0
  say "without a minimum age, everyone gets the old images" >"$work/summary"
}

check_during() {
  local repo
  manage upstream set "$upstream" --min-age "${min_age}s"
  publish new 1.1.0
  for repo in pulled synced; do delete_at_upstream "$repo" old; done
  manage sync run "$mirrored/synced"
  await 10 is_synced 1

  # A first pull is served, and changes nothing for the range.
  crane manifest "${public[3]}/$mirrored/till:1.1.0"
  everyone_gets old 1.0.0
  manage upstream list | tee "$work/waiting"
  equal "$(grep -c "^$mirrored/" "$work/waiting")" 3
  say "three nodes, a sync, a site, a bundle and a range keep the old images, which the upstream has deleted" >"$work/summary"
}

nothing_waits() { manage upstream list --json | jq -e '.upstreams[0].waiting == null'; }

check_after() {
  await $((min_age + 30)) nothing_waits
  await 30 serves "$site" "$mirrored/synced" "$work/synced.new" v1
  everyone_gets new 1.1.0
  say "all get the new images after $min_age s" >"$work/summary"
}

# pulls VERSION
pulls() { serves "${public[3]}" "$mirrored/pulled" "$work/pulled.$1" v1; }

fix_waits() { pulls new && manage upstream list | grep -F "$(top pulled.fix | cut -c 1-19)"; }

check_admission() {
  manage upstream set "$upstream" --min-age 3d
  publish fix 1.1.1
  await 10 fix_waits

  manage upstream list
  manage upstream admit "$upstream/pulled@$(top pulled.fix | cut -c 1-19)"
  await 5 pulls fix
  manage audit | grep admitImage
  say "an admitted image is served at once, and the audit trail names it" >"$work/summary"
}

enter_own_network prepare
isolate
start_upstream
mesh_start
manage user add root --admin --password-stdin <<<'a secret of root' >/dev/null 2>&1
manage policy apply -f - <<<'anonymous: {pull: ["**"]}' >/dev/null
manage upstream add "$upstream" --url "http://$upstream" --check-after 1s >/dev/null
start_site >"$work/setup.out" 2>&1 || die "no site; $(tail -n 5 "$work/setup.out" "$work/site.log")"
for check in before during after admission; do try "$check" "check_$check"; done
say "minimum age: $passed passed, $failed failed"
((failed == 0))
