# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# The steps of bucket.sh's cases. An IMAGE is NAME:vNUMBER, and has one layer. Steps without a NODE use the first of $nodes.

every=(--min-free 1GiB) # makes evict work at once, while --cache-size applies only ten minutes after a start

# retry SECONDS COMMAND...: like await, but shows the last output, and leaves more CPU to the nodes.
retry() {
  local deadline=$((SECONDS + $1))
  until ("${@:2}") >"$work/attempt" 2>&1; do
    ((SECONDS < deadline)) || die "$(<"$work/attempt")"$'\n'"not within $1 s: ${*:2}"
    sleep 1
  done
  cat "$work/attempt"
}

# expect STATUS PATTERN COMMAND...: checks the exit status, which may be "any", and the output, which stays in $work/output.
expect() {
  local status=0
  "${@:3}" >"$work/output" 2>&1 || status=$?
  say "\$ ${*:3}"$'\n'"$(<"$work/output")"
  [[ $1 == any || $1 == "$status" ]] || die "want the status $1, got $status"
  grep -qE -- "$2" "$work/output" || die "want an output with: $2"
}

reject_output() { ! grep -E -- "$1" "$work/output" || die "want an output without: $1"; }

# ask_server PATH FLAGS...: sends a signed request, past the proxy.
ask_server() {
  curl -sSf --aws-sigv4 aws:amz:us-east-1:s3 -u "$root_key:$root_secret" -H "x-amz-content-sha256: ${payload_hash:-UNSIGNED-PAYLOAD}" \
    -H 'Content-Type: application/octet-stream' "${@:2}" "http://${server[$store]}/$1"
}

# ask_s3 PATH FLAGS...: the same for a path in the case's folder.
ask_s3() { ask_server "$folder/$1" "${@:2}"; }

# use_own_bucket [NAME]: later steps use a new bucket, whose settings affect no other case.
use_own_bucket() {
  local name=${1:-case-$BASHPID}
  if [[ $store == garage ]]; then create_garage_bucket "$name"; else ask_server "$name" -X PUT; fi
  folder=$name/registry
}

# configure_bucket SETTING XML
configure_bucket() { ask_server "${folder%%/*}?$1=" -X PUT -H "Content-MD5: $(printf %s "$2" | openssl md5 -binary | base64)" -d "$2"; }

# use_own_server [SIZE]: later steps use a new server, with a disk of that size.
use_own_server() {
  RCLONE_CONFIG=$work/rclone.conf
  mkdir "$work/$store"
  mount -t tmpfs -o "size=${1:-1G}" tmpfs "$work/$store"
  unset "${!AWS_@}" # SeaweedFS would add this key
  WEED_MASTER_VOLUME_GROWTH_COPY_1=1 "start_$store" # each further volume would add half a minute to a vacuum
  export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=long-secret AWS_EC2_METADATA_DISABLED=true
  create_key reader_key reader
  start_proxy
}

# print_policy NAME: a "reader" may read every bucket. The others are for s3://layers/registry, as the guide to buckets has
# them. An "earlier-saver" has the policy of 0.8.0, with which it cannot read lifecycle rules.
print_policy() {
  local bucket=layers objects='layers/registry/*' on_bucket=ListBucket on_objects=GetObject
  [[ $1 != reader ]] || bucket='*' objects='*'
  [[ $1 != *saver ]] || on_bucket+=' ListBucketMultipartUploads' on_objects+=' PutObject DeleteObject AbortMultipartUpload'
  [[ $1 != saver ]] || on_bucket+=' GetLifecycleConfiguration'
  jq -cn '{Version: "2012-10-17", Statement: [$ARGS.positional[] / " " |
    {Effect: "Allow", Resource: "arn:aws:s3:::\(.[0])", Action: ["s3:" + .[1:][]]}]}' --args "$bucket $on_bucket" "$objects $on_objects"
}

# create_key ARRAY POLICY: sets the array to the variables of a key with a policy of print_policy.
create_key() {
  local -n variables=$1
  local answer
  variables=("AWS_ACCESS_KEY_ID=$2" AWS_SECRET_ACCESS_KEY=other-secret)
  if [[ $store == garage ]]; then
    variables=("AWS_ACCESS_KEY_ID=$(print_garage_key "$2")" "AWS_SECRET_ACCESS_KEY=$(print_garage_secret other-secret)")
  fi
  [[ $store == minio ]] || return 0 # SeaweedFS has keys of these names, with its own kind of rights
  answer=$(curl -sSf --aws-sigv4 aws:amz:us-east-1:sts -u key:long-secret -d 'Action=AssumeRole&Version=2011-06-15' \
    --data-urlencode "Policy=$(print_policy "$2")" "http://${server[minio]}/")
  [[ $answer =~ AccessKeyId\>([^<]+).*SecretAccessKey\>([^<]+).*SessionToken\>([^<]+) ]] || die "MinIO issues no key: $answer"
  variables=("AWS_ACCESS_KEY_ID=${BASH_REMATCH[1]}" "AWS_SECRET_ACCESS_KEY=${BASH_REMATCH[2]}" "AWS_SESSION_TOKEN=${BASH_REMATCH[3]}")
}

as_reader() {
  local -x "${reader_key[@]}"
  "$@"
}

# start_proxy gives the server a new address, and ends the previous one.
start_proxy() {
  end proxy || true
  free_port
  endpoint=http://127.0.0.1:$port
  spawn proxy "$root/bin/s3proxy" -listen "127.0.0.1:$port" -backend "${server[$store]}" -fault-file "$work/fault"
  await 30 curl -s "$endpoint"
}

# set_fault FAULT [IMAGE]: a fault of s3proxy, or "none", for the image's layer or for all requests.
set_fault() {
  say "$1 ${2:+$(object_of "$2")}" >"$work/fault.new"
  mv "$work/fault.new" "$work/fault"
}

# count_gets IMAGE: how often the proxy has been asked for the layer, apart from probes of its last byte.
count_gets() {
  local last=$(($(stat -c %s "$(layer_of "$1")") - 1))
  grep "GET .*$(object_of "$1")" "$work/proxy.log" | grep -vc "bytes=$last-" || true
}

# start_nodes NODE...: starts a mesh, which later steps use. Each node has a disk that resize_disks can change.
start_nodes() {
  local i
  nodes=("$@")
  for i; do
    mkdir -p "$work/data/$i"
    mount -t tmpfs -o size=2G,mode=700 tmpfs "$work/data/$i"
  done
  as_reader mesh_launch
  [[ ${own[*]} != *--zone* ]] || retry 30 run settings set survive zone
  await_voters
}

kill_nodes() { for i; do end "node$i" KILL || true; done; }

# restart_nodes: all are killed at once, so that no memory of a process lasts.
restart_nodes() {
  local i
  kill_nodes "${nodes[@]}"
  for i in "${nodes[@]}"; do as_reader node_start "$i"; done
  await_voters
}

resize_disks() { for i in "${nodes[@]}"; do mount -o "remount,size=$1" "$work/data/$i"; done; }

# run_at NODE COMMAND...: like manage, for a node of the current mesh.
run_at() {
  FLOTILLA_SERVER=http://${public[$1]} FLOTILLA_SECRET_FILE=${secret_file:-$work/data/${nodes[0]}/mesh.secret} \
    timeout "${command_timeout:-120}" "$flotilla" "${@:2}"
}

run() { run_at "${nodes[0]}" "$@"; }

# start_saver NAME FLAGS...: runs "bucket save" in the background.
start_saver() {
  spawn "$1" "$flotilla" bucket save --server "http://${public[nodes[0]]}" --secret-file "$work/data/${nodes[0]}/mesh.secret" "${@:2}"
}

is_all_saved() { run bucket status --json | jq -e '.savedBlobs > 0 and .unsavedBlobs == 0'; }

# apply_bucket [FIELDS [FLAGS...]]
apply_bucket() { run apply -f - "${@:2}" <<<"bucket: {url: 's3://$folder', endpoint: '$endpoint', ${1:-}}"; }

# restore_at NODE FLAGS...
restore_at() { AWS_ENDPOINT_URL=$endpoint run_at "$1" restore "s3://$folder" "${@:2}"; }

layer_of() { say "$work/${1%:*}/layer.${1#*:v}"; }

object_of() { say "blobs/$(hash "$(layer_of "$1")" | tr : /)"; }

# url_of NODE IMAGE
url_of() { say "http://${public[$1]}/v2/${2%:*}/blobs/$(hash "$(layer_of "$2")")"; }

# make_layer IMAGE SIZE: random bytes, which no server compresses, around a label that a search can find in its files.
make_layer() {
  local layer label=label-$SRANDOM-$SRANDOM
  layer=$(layer_of "$1")
  mkdir -p "${layer%/*}"
  head -c "$2" /dev/urandom >"$layer"
  say "$label" | tee "$layer.label" | dd of="$layer" bs=1 seek=$(($(stat -c %s "$layer") / 2 + 1000)) conv=notrunc status=none
}

has_sound_object() { ask_s3 "$(object_of "$1")" --max-time 20 | cmp - "$(layer_of "$1")"; }

# push IMAGE...: makes the layers that do not exist yet. Smaller ones would be evicted only after ten seconds.
push() {
  local image
  for image; do
    [[ -e $(layer_of "$image") ]] || make_layer "$image" 1100K
    push_version "${nodes[0]}" "${image%:*}" "${image#*:v}"
  done
}

# pull IMAGE...: every node serves each image, with the layer that was pushed.
pull() {
  local image i url
  for image; do
    for i in "${nodes[@]}"; do
      url=http://${public[i]}/v2/${image%:*}
      get "$url/manifests/${image#*:}" "$work/pulled"
      [[ $(<"$work/pulled") =~ (sha256:[0-9a-f]+).*(sha256:[0-9a-f]+) ]] # the config and the layer
      get "$url/blobs/${BASH_REMATCH[1]}" "$work/pulled"
      get "$url/blobs/${BASH_REMATCH[2]}" "$work/pulled"
      cmp "$work/pulled" "$(layer_of "$image")"
    done
  done
}

# request_layer IMAGE FLAGS...: prints the status, and the body of an error.
request_layer() {
  local code
  code=$(ask -sS --max-time 60 -o "$work/body" -w '%{http_code}' "${@:2}" "$(url_of "${nodes[0]}" "$1")") || return
  if ((code < 400)); then say "$code"; else say "$code $(<"$work/body")"; fi
}

# has_copies COUNT IMAGE...: so many disks of $nodes have each layer.
has_copies() {
  local image object
  for image in "${@:2}"; do
    object=$(object_of "$image")
    equal "$(find "${nodes[@]/#/$work/data/}" -path '*/blobs/*' -name "${object##*/}" | wc -l) of $image" "$1 of $image" || return
  done
}

# evict IMAGE...: takes the disks below --min-free until these layers have gone. Other layers go too, if they may.
evict() {
  resize_disks 1G
  retry 60 has_copies 0 "$@"
  resize_disks 2G
}

# try_evicting: takes the disks below --min-free until the first node reports that it can evict no more.
try_evicting() {
  retry 60 is_above_floor
  resize_disks 1G
  retry 60 expect any 'than --min-free' run status
  resize_disks 2G
}

is_above_floor() { [[ $(run status 2>&1) != *--min-free* ]]; }

# fill_bucket IMAGE...: gives the mesh its bucket, and pushes and saves the images.
fill_bucket() {
  apply_bucket
  push "$@"
  run bucket save
}

await_health() { retry 90 expect 0 'health +ok' run status; }

delete_repository() {
  run rm --all "$1" --yes
  run gc --deleted --yes
}
