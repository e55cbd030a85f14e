#!/usr/bin/env bash
# Upgrades real processes from released builds to the build of this tree.
#
#   the last release   one node at a time, with clients at work, and back (check_last_release)
#   earlier releases   all nodes stop, and this build opens their directories, backups and bundles (check_old_release)
#
# The check runs for the last release and for one release of each earlier feature level, side by side, built from the
# git history. RELEASES names other commits, or is "oldest-and-newest". UPGRADE_PARTS selects some of the parts
# commands, sites, init, bucket, defaults and mesh.
# RELEASED names a binary to use instead of building one. RELEASES then says which release it is (default: the last).
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-layers.sh
source "$root/deploy/test/lib/lib-layers.sh"
for part in "$root"/deploy/test/upgrade/upgrade-*.sh; do
  # shellcheck source=/dev/null
  source "$part"
done
unset FLOTILLA_OPEN # the releases do not know it, and an upgraded mesh must not need it

# has_part NAME: UPGRADE_PARTS selects this part of the check.
has_part() { [[ " ${UPGRADE_PARTS:-commands sites init bucket defaults mesh} " == *" $1 "* ]]; }

check_last_release() {
  check_offers
  if has_part commands; then check_commands; fi
  if has_part sites; then check_sites; fi
  if has_part init; then check_init restart_machines; fi
  if has_part bucket; then check_bucket upgrade_bucket_rolling; fi
  if has_part defaults; then check_defaults; fi
  has_part mesh || return 0

  check_rolling_upgrade
  check_restore
  check_way_back
  check_held_refusal
}

check_old_release() {
  if has_part sites && ((level >= 7)); then check_old_sites; fi
  if has_part init && ((level >= 12)); then check_init restart_machines_together; fi
  if has_part bucket && ((level >= 11)); then check_bucket upgrade_bucket_stopped; fi
  has_part mesh || return 0

  check_stopped_upgrade
  check_restore
}

# probe_level BINARY VARIABLE: sets the variable to the feature level of a new mesh of that build.
probe_level() {
  local nodes=(1) flotilla=$1
  mesh_start
  printf -v "$2" %d "$(list_levels)"
  mesh_stop
}

# upgrade_each_release runs this script again for each release, with the binaries that all runs share. The runs mostly
# wait, so they run side by side, each with ports of its own.
upgrade_each_release() {
  local release first_port=$((10000 + RANDOM % 8000)) # below the ports of other checks
  for release in "${releases[@]}"; do
    build_commit "$release" "$work/$release"
    spawn "$release" env RELEASES="$release" RELEASED="$work/$release" FLOTILLA="$flotilla" UPGRADE_HASTY="$hasty" \
      UPGRADE_UPSTREAMS="$fake_registry" UPGRADE_S3="$fake_s3" UPGRADE_FIRST_PORT=$((first_port += 200)) \
      UPGRADE_PASSED="$work/$release.passed" "$0"
  done
  for release in "${releases[@]}"; do
    # A file has the result, because bash can forget the status of a run that ended while the later releases were built.
    wait "${pid[$release]}" 2>/dev/null || true
    unset "pid[$release]"
    [[ -e $work/$release.passed ]] || failed=$((failed + 1))

    say "== from $release"
    cat "$work/$release.log"
  done
  say "upgrade: $failed of the upgrades from ${releases[*]} failed"
  ((failed == 0))
}

passed_file=${UPGRADE_PASSED:-$work/passed}
unset UPGRADE_PASSED # the runs that this one starts must not report for it
last_release=${releases[-1]}
[[ ${RELEASES:-} != oldest-and-newest ]] || RELEASES="${releases[0]} $last_release"
read -ra releases <<<"${RELEASES:-${releases[*]/d33b5de/}}" # 0.5.0 has the level of 0.6.0

for command in curl jq git openssl; do need "$command"; done
[[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla
hasty=${UPGRADE_HASTY:-$work/hasty} fake_registry=${UPGRADE_UPSTREAMS:-$root/bin/upstreams}
if has_part mesh; then
  [[ -e $hasty ]] || build_hasty "$hasty"
  [[ -n ${UPGRADE_UPSTREAMS:-} ]] || go_build "$root" -buildvcs=auto -o "$fake_registry" ./deploy/test/upstreams
fi
fake_s3=${UPGRADE_S3:-$work/s3proxy}
if has_part bucket && [[ ! -e $fake_s3 ]]; then go_build "$root" -o "$fake_s3" ./deploy/test/s3proxy; fi

if [[ -z ${RELEASED:-} ]]; then
  upgrade_each_release
  exit
fi

# shellcheck disable=SC2034 # today_level is read by the parts
level=${UPGRADE_LEVEL:-} today_level=''
today=$(realpath "$flotilla") released=$(realpath "$RELEASED") next_port=${UPGRADE_FIRST_PORT:-$next_port}
if [[ -n ${UPGRADE_STATES:-} ]]; then
  check_states "$UPGRADE_STATES"
else
  probe_level "$released" level
  probe_level "$today" today_level
  if [[ ${releases[-1]} == "$last_release" ]]; then check_last_release; else check_old_release; fi
fi

say "upgrade: $passed passed, $failed failed in $SECONDS s"
((failed == 0)) && touch "$passed_file"
