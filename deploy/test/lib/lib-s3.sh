# shellcheck shell=bash disable=SC2154,SC2034 # what lib.sh sets, and what the checks read
# Real S3 servers, for checks that have called enter_own_network. Each has the bucket "backups", and the key "key" with the
# secret "long-secret". MINIO names MinIO's server, if it is not on PATH.

declare -A server=()       # HOST:PORT by name
declare -A server_files=() # the folder with its data, by name

# add_server NAME: makes the server at $port a remote of rclone, and waits until its bucket takes objects.
add_server() {
  server[$1]=127.0.0.1:$port
  server_files[$1]=$work/$1
  printf '[%s]\ntype = s3\nprovider = Other\nendpoint = http://%s\naccess_key_id = key\nsecret_access_key = long-secret\n' \
    "$1" "${server[$1]}" >>"$RCLONE_CONFIG"
  await 120 curl -s "http://${server[$1]}" || die "$1 does not answer; $(tail -n 5 "$work/$1.log")"
  await 120 rclone copyto "$root/LICENSE" "$1:backups/probe" || die "$1 stores nothing; $(tail -n 5 "$work/$1.log")"
}

start_rclone() {
  mkdir "$work/rclone"
  free_port
  spawn rclone rclone serve s3 --addr "127.0.0.1:$port" --auth-key key,long-secret "$work/rclone"
  add_server rclone
}

start_seaweedfs() {
  local flag ports=()
  mkdir -p "$work/seaweedfs"
  jq -n 'def key($name; $secret; $actions): {$name, credentials: [{accessKey: $name, secretKey: $secret}], $actions};
    {identities: [
      key("key"; "long-secret"; ["Admin"]),
      key("reader"; "other-secret"; ["Read", "List"]),
      key("node"; "other-secret"; ["Read:layers", "List:layers"]),
      key("saver", "earlier-saver"; "other-secret"; ["Read:layers", "List:layers", "Write:layers"])]}' >"$work/keys.json"
  for flag in {master,volume,filer,s3}.port{.grpc,}; do free_port && ports+=("-$flag=$port"); done
  seaweedfs_master=127.0.0.1:${ports[1]#*=}.${ports[0]#*=}
  spawn seaweedfs weed -logtostderr server -dir="$work/seaweedfs" -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false "${ports[@]}" \
    -volume.max=200 -volume.preStopSeconds=0 -filer -filer.localSocket="$work/filer.sock" \
    -s3 -s3.config="$work/keys.json" -s3.localSocket="$work/s3.sock" -s3.port.iceberg=0
  add_server seaweedfs
}

# tell_seaweedfs COMMAND...: runs lines of its shell.
tell_seaweedfs() { printf '%s\n' lock "$@" unlock | weed shell -master="$seaweedfs_master"; }

start_minio() {
  free_port
  spawn minio env MINIO_ROOT_USER=key MINIO_ROOT_PASSWORD=long-secret MINIO_BROWSER=off MINIO_UPDATE=off \
    MINIO_KMS_SECRET_KEY="backups:$(head -c 32 /dev/urandom | base64)" \
    "$MINIO" server --address "127.0.0.1:$port" --certs-dir "$work/minio-certs" "$work/minio"
  add_server minio
}

install_minio() {
  if [[ -z ${MINIO:-} ]]; then
    PATH=$PATH:$cache/minio/bin
    if ! command -v minio >/dev/null; then
      command -v micromamba >/dev/null || die "install MinIO's server, name it in MINIO, or install micromamba"
      micromamba create -q -y -p "$cache/minio" -c conda-forge minio-server
    fi
  fi
  export MINIO=${MINIO:-minio}
  command -v "$MINIO" >/dev/null || die "MINIO names no program: $MINIO"
}

install_s3_servers() {
  need jq
  PATH=$cache/s3/bin:$PATH
  if ! command -v weed >/dev/null || ! rclone serve s3 --help 2>&1 | grep -- --auth-key >/dev/null; then
    command -v micromamba >/dev/null || die "install SeaweedFS 4.18 and rclone 1.65 or later, or micromamba"
    micromamba create -q -y -p "$cache/s3" -c conda-forge rclone seaweedfs
  fi
  install_minio
}

isolate_s3_clients() {
  unset "${!AWS_@}" "${!RCLONE_@}" "${!MINIO_@}" # the user's own keys and servers
  export RCLONE_CONFIG=$work/rclone.conf AWS_EC2_METADATA_DISABLED=true
}
