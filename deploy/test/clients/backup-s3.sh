#!/usr/bin/env bash
# Checks backups in buckets, with "rclone serve s3", SeaweedFS and MinIO in a network of their own. The arguments select cases:
#
#   suite    the tests TestStore... of cmd/flotilla/internal/e2e, with a directory and each server; BACKUP_TESTS selects some
#   settings MinIO with lifecycle rules, versioning and encryption
#   old      a backup of 0.5.0, this command with a node of the last release, and backups between that and this build
#   memory   the command's peak memory for a blob of BACKUP_MIB (2048)
#   outage   a backup and a restore through 65 s of 503, and with a bucket that stays away
#   speed    2,000 small blobs with 30 ms for each request, beside "rclone copy --transfers 8"
#
# RELEASED names a binary of the last release, which is built otherwise. MINIO names MinIO's server, if it is not on PATH.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-s3.sh
source "$root/deploy/test/lib/lib-s3.sh"

case_suite() {
  FLOTILLA_TEST_S3="rclone=${server[rclone]} seaweedfs=${server[seaweedfs]} minio=${server[minio]}" FLOTILLA_TEST_RELEASED=$RELEASED CGO_ENABLED=0 \
    go test -C "$root" -trimpath -vet=off -count=1 -parallel 5 -run "${BACKUP_TESTS:-^TestStore[A-Z]}" ./cmd/flotilla/internal/e2e
}

# test_with_seaweedfs NAME: runs one test of cmd/flotilla/internal/e2e/backup_buckets_linux_test.go, and shows what it logs.
test_with_seaweedfs() {
  FLOTILLA_TEST_S3="seaweedfs=${server[seaweedfs]}" CGO_ENABLED=0 go test -C "$root" -trimpath -vet=off -count=1 -v -run "^$1\$" ./cmd/flotilla/internal/e2e
}

case_outage() { test_with_seaweedfs TestBucketOutage; }

case_speed() { test_with_seaweedfs TestBucketSpeed; }

# ask_minio PATH FLAGS...: sends a signed request.
ask_minio() {
  ask -sSf --aws-sigv4 aws:amz:us-east-1:s3 -u key:long-secret -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:2}" "http://${server[minio]}/$1"
}

# configure_bucket SETTING XML: changes MinIO's bucket "settings".
configure_bucket() {
  ask_minio "settings?$1=" -X PUT -H 'Content-Type: application/xml' -H "Content-MD5: $(printf %s "$2" | openssl md5 -binary | base64)" -d "$2"
}

# set_lifecycle_rule PREFIX ACTION
set_lifecycle_rule() {
  configure_bucket lifecycle "<LifecycleConfiguration><Rule><ID>monthly</ID><Status>Enabled</Status><Filter><Prefix>$1</Prefix></Filter>$2</Rule></LifecycleConfiguration>"
}

# expect_messages PATTERN FLAGS...: a backup into the bucket "settings" succeeds, and its standard error matches.
expect_messages() {
  manage backup --incremental s3://settings/registry "${@:2}" 2>"$work/messages" || die "$(<"$work/messages")"
  [[ $(<"$work/messages") =~ $1 ]] || die "want $1, got: $(<"$work/messages")"
  cat "$work/messages"
}

case_settings() {
  local -x AWS_ENDPOINT_URL=http://${server[minio]}
  local digest expiry='<Expiration><Days>30</Days></Expiration>'
  head -c 6M /dev/urandom >"$work/blob"
  digest=$(hash "$work/blob")
  ask_minio settings -X PUT
  mesh_start
  expect_messages '^$' --s3-encryption AES256
  ask -sSf -X POST -T - "http://${public[1]}/v2/model/blobs/uploads/?digest=$digest" <"$work/blob"
  expect_messages '^$' --keep 1 --s3-encryption aws:kms --s3-encryption-key-id backups
  ask_minio "settings/registry/blobs/${digest/://}" -I | grep -i 'server-side-encryption: aws:kms' || die "the blob is not encrypted"

  set_lifecycle_rule registry/locks/ "$expiry"
  expect_messages '^$'
  set_lifecycle_rule '' "$expiry"
  expect_messages 'lifecycle rule "monthly" expires'
  configure_bucket versioning '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
  set_lifecycle_rule '' '<NoncurrentVersionExpiration><NoncurrentDays>30</NoncurrentDays></NoncurrentVersionExpiration>'
  expect_messages '^$'
  expect_messages 'expires noncurrent versions' --keep 1
  mesh_stop

  mesh_start
  manage restore --yes s3://settings/registry
  ask -sSf "http://${public[1]}/v2/model/blobs/$digest" | cmp - "$work/blob"
  mesh_stop
}

case_old() {
  restore_backup_with_keys
  exchange_backups
}

# restore_backup_with_keys: this build restores a backup that has the keys of tokens, and its own backups lack them.
restore_backup_with_keys() {
  local bucket=s3://backups/with-keys
  flotilla=$RELEASED_WITH_KEYS mesh_start
  flotilla=$RELEASED_WITH_KEYS add_account
  flotilla=$RELEASED_WITH_KEYS manage backup --incremental "$bucket"
  mesh_stop

  restore_and_back_up "$bucket"
}

exchange_backups() {
  local bucket=s3://backups/released level
  flotilla=$RELEASED mesh_start
  level=$(manage status --json | jq '[.members[].level] | max')
  add_account
  manage backup --incremental "$bucket" 2>"$work/messages" || die "$(<"$work/messages")"
  [[ ! -s $work/messages ]] || die "with an old node: $(<"$work/messages")"
  ask -sSf -u ann:a-long-password "http://${public[1]}/metrics" | grep ^flotilla_backup_last_timestamp_seconds ||
    die "an old node has not counted the backup"
  mesh_stop

  # A release refuses backups of a higher level than its own.
  FLOTILLA_FEATURE_LEVEL=$level restore_and_back_up "$bucket"

  flotilla=$RELEASED mesh_start
  flotilla=$RELEASED manage restore --yes "$work/new.tar"
  log_in
  mesh_stop
}

# restore_and_back_up BUCKET: restores it into a mesh of this build, and backs that up to $work/new.tar.
restore_and_back_up() {
  rm -f "$work/new.tar"
  mesh_start
  manage restore --yes "$1"
  log_in
  manage backup "$work/new.tar" 2>"$work/messages"
  [[ ! -s $work/messages ]] || die "with a new node: $(<"$work/messages")"
  ! grep -aq '"key":"[^"]*","made"' "$work/new.tar" || die "the backup has token keys"
  mesh_stop
}

add_account() {
  manage user add ann --admin --password-stdin <<<a-long-password
  log_in
}

# log_in: the account of add_account gets a token, which the node accepts.
log_in() {
  local token
  token=$(ask -sSf -u ann:a-long-password "http://${public[1]}/v2/token" | sed -E 's/.*"token":"([^"]+)".*/\1/')
  ask -sSf -o /dev/null -H "Authorization: Bearer $token" "http://${public[1]}/v2/"
}

# measure COMMAND...: like manage, and fails unless the peak memory stays under the goal.
measure() {
  local program=$flotilla mib verdict
  flotilla=/usr/bin/time manage -f %M -o "$work/peak" "$program" "$@"
  mib=$(($(<"$work/peak") / 1024))
  verdict=$(judge_limit "$mib" '<' 100) || die "$1 took $mib MiB of memory, and the goal is under 100"
  say "$1: peak memory $mib MiB, goal under 100: $verdict"
}

case_memory() {
  local digest
  head -c "${BACKUP_MIB:-2048}M" /dev/urandom >"$work/blob"
  digest=$(hash "$work/blob")
  mesh_start
  ask -sSf -X POST -T - "http://${public[1]}/v2/model/blobs/uploads/?digest=$digest" <"$work/blob"
  measure backup --incremental s3://backups/memory
  mesh_stop
  mesh_start
  measure restore --yes s3://backups/memory
  ask -sSf "http://${public[1]}/v2/model/blobs/$digest" | cmp - "$work/blob"
  mesh_stop
}

install_programs() {
  install_s3_servers
  [[ -n ${FLOTILLA:-} ]] || build_all
  need /usr/bin/time time
  need jq
  need openssl
  go -C "$root" mod download
  [[ $cases =~ suite|old ]] || return 0
  export RELEASED=${RELEASED:-$work/released}
  [[ -x $RELEASED ]] || build_commit "${releases[-1]}" "$RELEASED"
  [[ $cases =~ old ]] || return 0
  export RELEASED_WITH_KEYS=$work/released-with-keys
  build_commit d33b5de "$RELEASED_WITH_KEYS" # the last release whose backups have the token keys
}

(($# > 0)) || set -- suite settings old memory outage speed
cases=$*
enter_own_network install_programs "$@"
nodes=(1)

isolate_s3_clients
start_rclone
start_seaweedfs
start_minio
export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=long-secret AWS_ENDPOINT_URL=http://${server[seaweedfs]}

for name; do "case_$name"; done
say "backup-s3: passed: $*"
