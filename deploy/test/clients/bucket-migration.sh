#!/usr/bin/env bash
# Checks that a mesh with a bucket takes more than its disks hold, unattended and with default settings. Three nodes have a
# tmpfs of DISK_MIB (64) each. Ten times the size of all three migrates in from distribution, skopeo pushes five times a disk's
# size, and every image is pulled. MINIO names MinIO's server, if it is not on PATH. Everything runs in a network and mounts of
# the check's own.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-s3.sh
source "$root/deploy/test/lib/lib-s3.sh"

if [[ -z ${BUCKET_MIGRATION_INSIDE:-} ]]; then
  ((EUID == 0)) || die "run as root: the check mounts small disks, and installs what is missing"
  install_minio
  for command in curl jq openssl skopeo ip/iproute2 unshare/util-linux; do need "${command%/*}" "${command#*/}"; done
  unpack_old_registry
  [[ -n ${FLOTILLA:-} ]] || build_all
  BUCKET_MIGRATION_INSIDE=1 MINIO=$MINIO unshare --net --mount "$0"
  exit
fi

disk_mib=${DISK_MIB:-64}
layer_mib=$((disk_mib / 16)) # an image has four layers, and so takes a quarter of a disk
migrated=${MIGRATED_IMAGES:-120} pushed=20
old=127.0.0.1:5000 minio=127.0.0.1:9000

# layer FILE MIB: unlike the usual one it spends no time on compression, because nothing here unpacks a layer.
layer() {
  local digest
  { gzip -n </dev/null && head -c "$(($2 << 20))" /dev/urandom; } >"$1"
  digest=$(hash "$1")
  say "$digest $digest"
}

# hash FILE: OpenSSL is several times faster than sha256sum.
hash() { say "sha256:$(openssl dgst -sha256 -r "$1" | cut -d ' ' -f 1)"; }

# push_image HOST REPOSITORY: pushes a new image without retries, and records its digest.
push_image() {
  local folder
  folder=$(mktemp -d "$work/image.XXXXXX")
  layout "$folder" 4 "$layer_mib" amd64
  skopeo copy --quiet --preserve-digests --dest-tls-verify=false "oci:$folder:v1" "docker://$1/$2:v1" || return
  say "$2 $(jq -r '.manifests[0].digest' "$folder/index.json")" >>"$work/pushed"
  rm -r "$folder"
}

start_servers() {
  mkdir -p "$work/minio/layers"
  spawn minio env MINIO_ROOT_USER=key MINIO_ROOT_PASSWORD=long-secret MINIO_BROWSER=off MINIO_UPDATE=off \
    "$MINIO" server --address "$minio" --certs-dir "$work/minio-certs" "$work/minio"
  printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: %s}}\nhttp: {addr: "%s"}\n' "$work/old" "$old" >"$work/old.yml"
  spawn old "$old_registry" serve "$work/old.yml"
  await 30 curl -sf "http://$old/v2/" || die "distribution does not start; $(tail -n 5 "$work/old.log")"
  await 120 curl -sf "http://$minio/minio/health/cluster" || die "MinIO does not start; $(tail -n 5 "$work/minio.log")"
}

start_mesh() {
  local i
  for i in "${nodes[@]}"; do
    mkdir -p "$work/data/$i"
    mount -t tmpfs -o "size=${disk_mib}m,mode=700" tmpfs "$work/data/$i"
  done
  mesh_start
  spawn saver "$flotilla" bucket save --watch --server "http://${public[1]}" --secret-file "$work/data/1/mesh.secret"
  printf 'bucket: {url: "s3://layers/registry", endpoint: "http://%s"}\n' "$minio" >"$work/bucket.yml"
  await 60 manage apply --yes -f "$work/bucket.yml" || manage apply --yes -f "$work/bucket.yml"
  await 60 grep snapshot "$work/saver.log" || die "nothing is saved; $(tail -n 5 "$work/saver.log")"
}

# summarize IMAGES TEXT: the line of a case that began at SECONDS=0.
summarize() { say "$1 images ($(($1 * 4 * layer_mib)) MiB) $2 in $SECONDS s" >"$work/summary"; }

read_sync_state() { { manage sync status --json || true; } | jq -r '.syncs[0].state'; }

check_migration() {
  SECONDS=0
  manage upstream add old.test --url "http://$old"
  manage sync add --all old.test
  until [[ $(read_sync_state) =~ current|behind ]] || ((SECONDS > 1800)); do sleep 3; done
  manage sync status
  equal "$(read_sync_state)" current
  summarize "$migrated" "onto three disks of $disk_mib MiB, with $(grep -c snapshot "$work/saver.log") saves,"
  manage upstream take-over old.test
}

check_pushes() {
  local i
  SECONDS=0
  for ((i = 0; i < pushed; i++)); do push_image "${public[i % 3 + 1]}" "new/app$i"; done
  summarize "$pushed" "made and pushed"
}

check_pulls() {
  local repo digest count=0
  SECONDS=0
  while read -r repo digest; do
    skopeo copy --quiet --src-tls-verify=false "docker://${public[count++ % 3 + 1]}/${repo/#team/old.test/team}:v1" "dir:$work/pulled"
    equal "$(hash "$work/pulled/manifest.json")" "$digest"
  done <"$work/pushed"
  equal "$count" "$((migrated + pushed))"
  manage bucket status
  summarize "$count" "pulled without the old registry"
}

check_refusal() {
  local i
  for ((i = 0; i < 5; i++)); do push_image "${public[1]}" "late/app$i" 2>"$work/refusal" || break; done
  grep 507 "$work/refusal" # skopeo does not show the message of such a response
  layer "$work/late" "$((disk_mib / 2))"
  ask -sS -X POST -T "$work/late" "http://${public[1]}/v2/late/app/blobs/uploads?digest=$(hash "$work/late")" | tee "$work/refusal"
  grep -o 'nothing saves into its bucket' "$work/refusal" >"$work/summary"
}

ip link set lo up
isolate
unset "${!AWS_@}" {HTTP,HTTPS}_PROXY {http,https}_proxy
export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=long-secret
start_servers
for ((image = 0; image < migrated; image++)); do push_image "$old" "team/app$image"; done
start_mesh
try migration check_migration
end old || true # distribution has no handler for the signal
try pushes check_pushes
try pulls check_pulls
end saver || die "the saver ended with status $?; $(tail -n 5 "$work/saver.log")"
try no-saver check_refusal
((failed == 0))
