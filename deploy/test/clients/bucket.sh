#!/usr/bin/env bash
# Checks a mesh that keeps its layers in a bucket, with SeaweedFS, MinIO and Garage in a network of their own. The arguments select
# cases, which are the functions case_NAME of these files:
#
#   bucket-dangers.sh    faults with which a layer could be lost, or status be false
#   bucket-damage.sh     damage to the server's own files, and failures that only look like it
#   bucket-expiry.sh     lifecycle rules, and keys with the guide's policies
#   bucket-mirrors.sh    layers that only a mirrored image needs
#   bucket-moves.sh      moves to another bucket or server
#   bucket-upkeep.sh     full servers, quotas, and saves beside --verify
#   bucket-lifecycle.sh  zones, drains, leaving, take-overs, restores and older versions
#   bucket-reports.sh    what users of other registries have reported
#   bucket-speed.sh      "speed", with the delay and bandwidth of a hosted bucket
#
# BUCKET_SERVERS ("seaweedfs minio garage") selects servers, of which Garage runs only $garage_cases. BUCKET_JOBS (4) cases run at once.
# RELEASED names a binary of 0.7.0, and BASELINE one of 0.8.0; both are built otherwise.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-s3.sh
source "$root/deploy/test/lib/lib-s3.sh"
# shellcheck source=deploy/test/lib/lib-layers.sh
source "$root/deploy/test/lib/lib-layers.sh"
for part in steps dangers damage expiry mirrors moves upkeep lifecycle reports speed; do
  # shellcheck source=/dev/null
  source "$root/deploy/test/clients/bucket-$part.sh"
done

garage_cases='expiry_rule expiry_at_google expiring lasting_expiry rule_forms unknown_rules announced_noncurrent'
read -ra stores <<<"${BUCKET_SERVERS:-seaweedfs minio garage}"

is_selected() { [[ " ${cases[*]} " == *" $1 "* ]]; }

install_programs() {
  install_s3_servers
  [[ ${stores[*]} != *garage* ]] || install_garage
  need openssl
  [[ -n ${FLOTILLA:-} ]] || build_all
  go_build "$root" -o bin/ ./deploy/test/{balancer,puller,s3proxy}
  if is_selected old_directories || is_selected old_backup; then
    export RELEASED=${RELEASED:-$work/released}
    [[ -x $RELEASED ]] || build_commit a3c29e2 "$RELEASED" # the last release without buckets
  fi
  if is_selected speed; then
    export BASELINE=${BASELINE:-$work/baseline}
    [[ -x $BASELINE ]] || build_commit 30795c2 "$BASELINE"
  fi
}

# run_case NAME STORE: runs in a subshell, with its own folder, processes and proxy.
run_case() {
  store=$2
  folder=backups/$1
  work=$work/$1.$store
  pid=()
  trap cleanup EXIT
  set -E
  trap 'say "failed at ${BASH_SOURCE[0]##*/}:$LINENO in ${FUNCNAME[*]}" >&2' ERR
  mkdir "$work"
  use_root_key "$store"
  export AWS_ACCESS_KEY_ID=$root_key AWS_SECRET_ACCESS_KEY=$root_secret
  create_key reader_key reader
  start_proxy
  "case_$1"
}

# report_case NAME STORE: runs the case, and prints its result.
report_case() {
  local began=$SECONDS output=$work/$1.$2.out
  run_case "$@" >"$output" 2>&1 &
  if wait $!; then
    [[ $1 != speed ]] || cat "$output"
    say "ok $1 with $2 ($((SECONDS - began)) s)"
  else
    say "FAIL $1 with $2"$'\n'"$(tail -n 30 "$output" | sed 's/^/  /')"
    say "$1 with $2" >>"$work/failures"
  fi
}

# await_cases COUNT: waits until at most so many cases run.
await_cases() {
  local finished
  while ((${#running[@]} > $1)); do
    for finished in "${!running[@]}"; do
      kill -0 "$finished" 2>/dev/null || unset "running[$finished]"
    done
    sleep 0.5
  done
}

# start_case NAME LIMIT: starts the case with each server, as soon as fewer than LIMIT others run.
start_case() {
  for store in "${stores[@]}"; do
    [[ $store != garage || " $garage_cases " == *" $1 "* ]] || continue
    await_cases $(($2 - 1))
    next_port=$((next_port + 100))
    report_case "$1" "$store" &
    running[$!]=$1
  done
}

cases=("$@")
(($# > 0)) || mapfile -t cases < <(compgen -A function case_ | cut -d _ -f 2-)
for name in "${cases[@]}"; do
  declare -F "case_$name" >/dev/null || die "there is no case $name"
done
with_own_mounts=yes
enter_own_network install_programs "$@"

next_port=10000
running=() # names of cases, by process ID
isolate_s3_clients
for store in "${stores[@]}"; do "start_$store"; done

for name in "${cases[@]}"; do
  [[ $name == speed ]] || start_case "$name" "${BUCKET_JOBS:-4}"
done
if is_selected speed; then start_case speed 1; fi
await_cases 0
[[ ! -e $work/failures ]] || die "failed: $(paste -sd , "$work/failures")"
say "bucket: the cases above passed with ${stores[*]}"
