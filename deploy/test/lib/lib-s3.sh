# shellcheck shell=bash disable=SC2154,SC2034 # what lib.sh sets, and what the checks read
# Real S3 servers, for checks that have called enter_own_network. Each has the bucket "backups", and the key "key" with the
# secret "long-secret". Garage demands another form, which use_root_key sets. MINIO names MinIO's server, if it is not on PATH.

declare -A server=()       # HOST:PORT by name
declare -A server_files=() # the folder with its data, by name

# use_root_key NAME: sets $root_key and $root_secret for that server.
use_root_key() {
  root_key=key
  root_secret=long-secret
  [[ $1 == garage ]] || return 0
  root_key=$(print_garage_key key)
  root_secret=$(print_garage_secret long-secret)
}

print_garage_key() { say "GK$(sha256sum <<<"$1" | cut -c -24)"; }

print_garage_secret() { sha256sum <<<"$1" | cut -c -64; }

# add_server NAME: makes the server at $port a remote of rclone, and waits until its bucket takes objects.
add_server() {
  local root_key root_secret
  use_root_key "$1"
  server[$1]=127.0.0.1:$port
  server_files[$1]=$work/$1
  printf '[%s]\ntype = s3\nprovider = Other\nendpoint = http://%s\naccess_key_id = %s\nsecret_access_key = %s\n' \
    "$1" "${server[$1]}" "$root_key" "$root_secret" >>"$RCLONE_CONFIG"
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

# start_garage: it also has the key "reader" with the secret "other-secret", both in Garage's form.
start_garage() {
  local rpc_port
  free_port
  rpc_port=$port
  free_port
  garage_config=$work/garage.toml
  cat >"$garage_config" <<END
metadata_dir = "$work/garage/meta"
data_dir = "$work/garage/data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:$rpc_port"
rpc_public_addr = "127.0.0.1:$rpc_port"
rpc_secret = "$(openssl rand -hex 32)"
[s3_api]
s3_region = "us-east-1"
api_bind_addr = "127.0.0.1:$port"
END
  spawn garage garage -c "$garage_config" server
  await 120 tell_garage status || die "garage does not answer; $(tail -n 5 "$work/garage.log")"

  tell_garage layout assign -z test -c 10G "$(garage -c "$garage_config" node id -q | cut -d @ -f 1)"
  tell_garage layout apply --version 1
  tell_garage key import --yes -n key "$(print_garage_key key)" "$(print_garage_secret long-secret)"
  tell_garage key import --yes -n reader "$(print_garage_key reader)" "$(print_garage_secret other-secret)"
  create_garage_bucket backups
  add_server garage
}

tell_garage() { RUST_LOG=error garage -c "$garage_config" "$@" >/dev/null; }

create_garage_bucket() {
  tell_garage bucket create "$1"
  tell_garage bucket allow --read --write --owner --key "$(print_garage_key key)" "$1"
  tell_garage bucket allow --read --key "$(print_garage_key reader)" "$1"
}

install_garage() {
  PATH=$PATH:$cache/garage/bin
  if ! command -v garage >/dev/null; then
    command -v micromamba >/dev/null || die "install Garage 2.2, or micromamba"
    micromamba create -q -y -p "$cache/garage" -c conda-forge garage
  fi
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
  unset "${!AWS_@}" "${!RCLONE_@}" "${!MINIO_@}" "${!GARAGE_@}" # the user's own keys and servers
  export RCLONE_CONFIG=$work/rclone.conf AWS_EC2_METADATA_DISABLED=true
}
