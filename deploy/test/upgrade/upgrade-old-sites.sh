# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part "sites" for the releases before the last, with the functions of upgrade-sites.sh. This build opens the
# directories of the centre and of its sites, except that of "late", which keeps running the release.

# import_released_bundle: a new site of this build takes a bundle that the release has exported.
import_released_bundle() {
  at_site offline-new bundle trust "$(<"$work/bundle.key")" --allow 'pos/**'
  at_site offline-new bundle import "$work/released.tar"
  sites_serve offline-new
}

list_outdated_sites() { read_status | jq -e '.warnings[]? | select(.code == "sites-outdated")'; }

names_only_late() {
  list_outdated_sites >"$work/outdated" || { read_status | jq .warnings && return 1; }
  grep -w late "$work/outdated" && ! grep -wE 'linked|paused' "$work/outdated"
}

warns_of_old_site() {
  await 60 names_only_late || names_only_late
  say "the warning sites-outdated names the old site, and no upgraded one" >"$work/summary"
}

check_old_sites() {
  local nodes=(1) flotilla=$released asking=() name version=1
  mesh_start
  site_start offline "$released"
  try centre prepare_centre
  asking=(-u 'root:a secret of root')
  for name in linked late paused; do site_start "$name" "$released"; done
  try released-sites deliver_version 1 linked late paused
  if ((level >= 8)); then try released-pause stage_version $((++version)) paused linked late; fi
  manage bundle export "$work/released.tar" --site offline >"$work/export.out" 2>&1

  stop_node 1
  for name in linked paused offline offline-new; do site_start "$name" "$today"; done
  try upgraded-sites sites_serve linked offline
  try released-bundle import_released_bundle

  flotilla=$today
  restart 1
  if ((level >= 8)); then try upgraded-pause resume_site "$version" paused; fi
  try new-centre deliver_version $((++version)) linked late paused
  try sites-outdated warns_of_old_site

  stop_node 1
  try new-centre-down sites_serve linked late offline
  mesh_stop
  for name in "${!site_port[@]}"; do end "$name"; done
}
