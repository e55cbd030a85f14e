#!/usr/bin/env bash
# Unmodified helm resolves the version range ^1 at a site of one node and at a site of three, through a release, a recall, a
# pause, and a resume. A list of images with --strict is checked on the way. Nothing leaves loopback.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

at_centre() { "$flotilla" "$@" --server "http://$centre" --secret-file "$work/centre/mesh.secret"; }

start_centre() {
  free_port && centre=127.0.0.1:$port
  spawn centre "$flotilla" serve --name centre --data "$work/centre" --listen "$centre" \
    --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0 --advertise 127.0.0.1
  await 30 curl -sf "http://$centre/readyz?write" || die "the centre is not ready; $(tail -n 5 "$work/centre.log")"

  at_centre user add root --admin --password-stdin <<<'a secret of root'
  helm registry login --plain-http "$centre" --username root --password-stdin <<<'a secret of root'
}

# push_chart VERSION
push_chart() {
  mkdir -p "$work/chart"
  printf 'apiVersion: v2\nname: till\nversion: %s\ndescription: for %s\n' "$1" "$site" >"$work/chart/Chart.yaml"
  helm package -d "$work" "$work/chart"
  helm push --plain-http "$work/till-$1.tgz" "oci://$centre/$site"
}

# release_chart VERSION: returns once the site has the chart.
release_chart() {
  push_chart "$1"
  at_centre where "$site/till:$1" --site "$site" --wait 1m
}

# selects VERSION: helm takes that version for ^1, at every node of the site.
selects() {
  local node
  for node in "${nodes[@]}"; do
    helm show chart --plain-http --version '^1' "oci://${public[node]}/$site/till" | grep -x "version: $1" || return
  done
}

follow_range() {
  at_centre pin add --site "$site" --repo "$site/**" --tag '1.*' --newest 3 --together
  release_chart 1.0.0
  release_chart 1.1.0
  await 30 selects 1.1.0

  at_centre block add "$site/till@$(at_centre inspect "$site/till:1.1.0" --json | jq -r .digest)" --reason 'wrong prices' --rollback --yes
  await 30 selects 1.0.0

  at_centre edge pause "$site"
  release_chart 1.2.0
  selects 1.0.0

  at_centre edge resume "$site"
  await 30 selects 1.2.0
  say "helm followed a release, a recall, a pause and a resume at ${#nodes[@]} nodes" >"$work/summary"
}

refuse_incomplete_list() {
  printf '%s\n' "$site/till:"{1.0.0,1.1.0,2.0.0} >"$work/images.txt"
  if at_centre pin add --site "$site" --images "$work/images.txt" --together --strict 2>"$work/refusal"; then return 1; fi
  grep -F "till:1.1.0: " "$work/refusal" | grep -F 'wrong prices'
  grep -F "till:2.0.0: " "$work/refusal"
  if at_centre pin list | grep -F images; then return 1; fi

  push_chart 2.0.0
  sed -i /1.1.0/d "$work/images.txt"
  at_centre pin add --site "$site" --images "$work/images.txt" --together --strict
  at_centre pin list | grep -F images
  say "a list with an absent and a blocked image was not saved, and the complete one was" >"$work/summary"
}

need curl
need jq
install_tool helm
[[ -n ${FLOTILLA:-} ]] || build_all
isolate
start_centre >"$work/centre.out" 2>&1 || die "no centre; $(tail -n 5 "$work/centre.out")"

for site in kiosk store; do
  nodes=(1)
  [[ $site == kiosk ]] || nodes=(1 2 3)
  at_centre edge add "$site" --allow "$site/**" >"$work/token" 2>/dev/null
  every=(--edge-of "http://$centre" --edge-token-file "$work/token")
  mesh_start
  try "$site" follow_range
  [[ $site == kiosk ]] || try strict refuse_incomplete_list
  mesh_stop
done
say "ranges: $passed passed, $failed failed"
((failed == 0))
