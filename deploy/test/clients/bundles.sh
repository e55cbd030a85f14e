#!/usr/bin/env bash
# Bundles between real processes: a centre of one node, and sites of one node each. Other programs read a bundle, and their
# archives are imported. As root on Debian: what is missing is installed.
#
#   bundles.sh [CHECK...]   runs only these checks
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

checks=("$@")
((${#checks[@]} > 0)) || checks=(folder progress incremental refused killed full enrolled skopeo ctr podman docker)
declare -A address=() # of each mesh's public port

# at MESH COMMAND...: one of flotilla's commands, with the secret of that mesh.
at() { FLOTILLA_SERVER=http://${address[$1]} FLOTILLA_SECRET_FILE=$work/data/$1/mesh.secret "$flotilla" "${@:2}"; }

declare -A ports=()
# mesh NAME FLAGS...: starts a mesh of one node, or starts it again.
mesh() {
  local name=$1 flag
  if [[ -z ${ports[$name]:-} ]]; then
    for flag in peer-listen gossip-listen listen; do free_port && ports[$name]+=" --$flag=127.0.0.1:$port"; done
    address[$name]=127.0.0.1:$port
  fi
  # shellcheck disable=SC2086 # one word for each flag
  spawn "$name" "$flotilla" serve --name "$name" --data "$work/data/$name" --advertise 127.0.0.1 ${ports[$name]} "${@:2}"
  await 60 curl -sf "http://${address[$name]}/readyz?write" || die "$name is not ready; $(tail -n 5 "$work/$name.log")"
}

# publish REPOSITORY FOLDER: gives the centre the image of a layout, as REPOSITORY:v1.
publish() { at centre bundle import --unsigned "$2" --repo "$1"; }

# refuses TEXT COMMAND...: the command fails with status 1, and says TEXT.
refuses() {
  local status=0
  "${@:2}" >"$work/refusal" 2>&1 || status=$?
  cat "$work/refusal"
  equal "$status" 1
  grep -q -- "$1" "$work/refusal"
}

# lacks_tag MESH REPOSITORY
lacks_tag() { equal "$(curl -s -o /dev/null -w '%{http_code}' "http://${address[$1]}/v2/$2/manifests/v1")" 404; }

top() { jq -r '.manifests[0].digest' "$1/index.json"; }

check_folder() {
  at centre bundle export "$work/b1" --repo 'pos/**' --max-file 1MiB
  [[ -z $(find "$work/b1" -type f -size +1024k) ]]
  "$flotilla" bundle inspect "$work/b1" --key "$key"
  at site bundle import "$work/b1" --dry-run
  lacks_tag site pos/till
  at site bundle import "$work/b1"
  serves "${address[site]}" pos/till "$work/till" v1
  equal "$(at centre bundle export - --repo 'pos/**' | at site bundle import - --json | jq .bytes)" 0
  say "a folder with split files is imported and served bit by bit; the same through a pipe sends no blob" >"$work/summary"
}

prepare_progress() { need script bsdutils; }

# on_terminal MESH ARGUMENTS: prints what a command draws on a terminal.
on_terminal() {
  TERM=xterm FLOTILLA_SERVER=http://${address[$1]} FLOTILLA_SECRET_FILE=$work/data/$1/mesh.secret script -qec "'$flotilla' $2" /dev/null
}

check_progress() {
  layout "$work/shown" 2 1 amd64
  publish shown/app "$work/shown"
  on_terminal centre "bundle export '$work/shown.tgz' --repo shown/app" | grep -a 'exported .* of '
  on_terminal site "bundle import '$work/shown.tgz'" | grep -a 'imported .* of '
  serves "${address[site]}" shown/app "$work/shown" v1
  say "the export and the import of a compressed bundle draw progress bars on a terminal" >"$work/summary"
}

check_incremental() {
  local repo have missing=0 manifests size
  for repo in 1 2 3 4; do
    layout "$work/fleet$repo" 2 1 amd64
    publish "fleet/app$repo" "$work/fleet$repo"
  done
  at centre bundle export "$work/first.tar" --repo 'fleet/**'
  at site bundle import "$work/first.tar"
  at site bundle inventory >"$work/inventory.json"
  # The next version keeps the old layers, and adds a platform.
  layout "$work/next" 2 2 arm64
  cp "$work/fleet1/blobs/sha256/"* "$work/next/blobs/sha256"
  jq -cs '{schemaVersion: 2, mediaType: "application/vnd.oci.image.index.v1+json", manifests: [.[].manifests[0] | del(.annotations)]}' \
    "$work/fleet1/index.json" "$work/next/index.json" >"$work/next/index"
  missing=$(jq '[.config.size, .layers[].size] | add' "$work/next/blobs/sha256/$(top "$work/next" | cut -d : -f 2)")
  # shellcheck disable=SC2046 # a digest and a size
  printf '{"manifests":[%s]}' "$(descriptor application/vnd.oci.image.index.v1+json $(keep "$work/next" "$work/next/index"))" >"$work/next/index.json"
  at centre bundle import --unsigned "$work/next" --repo fleet/app1 --tag v1
  for have in first.tar inventory.json; do
    rm -f "$work/second.tar"
    at centre bundle export "$work/second.tar" --repo 'fleet/**' --have "$work/$have"
    manifests=$(tar -xOf "$work/second.tar" flotilla/bundle.json | jq '[.manifests[].size] | add')
    size=$(stat -c %s "$work/second.tar")
    ((100 * size <= 102 * missing + 100 * manifests)) || { say "$size bytes for $missing missing and $manifests of manifests" && return 1; }
  done
  at site bundle import "$work/second.tar"
  serves "${address[site]}" fleet/app1 "$work/next" v1
  refuses outdated at site bundle import "$work/first.tar"
  serves "${address[site]}" fleet/app1 "$work/next" v1
  say "$size bytes for $missing bytes of missing blobs and $manifests of manifests; the earlier bundle is then refused" >"$work/summary"
}

check_refused() {
  local size
  layout "$work/other" 1 1 amd64
  publish other/app "$work/other"
  at centre bundle export "$work/other.tar" --repo other/app
  size=$(stat -c %s "$work/other.tar")
  cp "$work/other.tar" "$work/flipped.tar"
  printf damage | dd of="$work/flipped.tar" bs=1 seek=$((size / 2)) conv=notrunc status=none
  refuses damaged at site bundle import "$work/flipped.tar"
  refuses damaged "$flotilla" bundle inspect "$work/flipped.tar"
  head -c $((size - 1024)) "$work/other.tar" >"$work/cut.tar"
  refuses truncated at site bundle import "$work/cut.tar"
  refuses truncated at site bundle import - <"$work/cut.tar"
  refuses 'add --unsigned' at site bundle import "$work/other"
  openssl genpkey -algorithm ed25519 | sed '1s/^/\xef\xbb\xbf/; s/$/\r/' >"$work/own.pem" # as Notepad saves it
  at centre bundle export "$work/own.tar" --repo other/app --key-file "$work/own.pem"
  refuses 'does not trust' at site bundle import "$work/own.tar"
  at site bundle trust "$("$flotilla" bundle key --key-file "$work/own.pem")" --allow 'pos/**'
  refuses 'trusted only for' at site bundle import "$work/own.tar"
  lacks_tag site other/app
  at site bundle trust "$("$flotilla" bundle key --key-file "$work/own.pem")" --allow 'other/*'
  at site bundle import "$work/own.tar"
  say "damaged, truncated, unsigned, an unknown key and other repositories set no tag; a key of openssl signs" >"$work/summary"
}

# has_linked_blob: the victim has stored a part of the bundle.
has_linked_blob() { (($(at victim bundle import "$work/till.tar" --dry-run --json | jq .bytes) < whole - 1000000)); }

# prepare_killed runs outside the check's subshell, which cannot wait for the node.
prepare_killed() {
  mesh victim
  at victim bundle trust "$key" --allow '**'
  whole=$(at victim bundle import "$work/till.tar" --dry-run --json | jq .bytes)
  mkfifo "$work/pipe"
  exec 7<>"$work/pipe"
  spawn importer env FLOTILLA_SECRET_FILE="$work/data/victim/mesh.secret" "$flotilla" bundle import "$work/pipe" --server "${address[victim]}"
  timeout 60 head -c $((whole * 5 / 8)) "$work/till.tar" >&7
  await 60 has_linked_blob
  end victim KILL || true
  end importer KILL || true
  exec 7>&-
  mesh victim
}

check_killed() {
  local rest
  lacks_tag victim pos/till
  rest=$(at victim bundle import "$work/till.tar" --json | jq .bytes)
  ((rest > 0 && rest < whole))
  serves "${address[victim]}" pos/till "$work/till" v1
  say "after kill -9 of the node in mid-import, the next import sends $rest of $whole bytes" >"$work/summary"
}

prepare_full() { mesh small --capacity 64MiB; }

check_full() {
  layout "$work/large" 1 65 amd64
  publish large/app "$work/large"
  at centre bundle export "$work/large.tar" --repo large/app
  at small bundle trust "$key" --allow '**'
  refuses 'the bundle needs' at small bundle import "$work/large.tar"
  printf damage | dd of="$work/large.tar" bs=1 seek=1000000 conv=notrunc status=none
  refuses 'damaged.*nothing was changed' at small bundle import "$work/large.tar" # before the node makes room
  lacks_tag small large/app
  at small bundle import "$work/till.tar"
  rm -r "$work/large" "$work/large.tar"
  say "a bundle that does not fit is refused before its blobs move, and the next one is imported" >"$work/summary"
}

has_trusted_key() { at ship bundle trust | grep -qF -- "$(at office bundle key)"; }

# prepare_enrolled: a site enrols, and then loses its centre.
prepare_enrolled() {
  mesh office
  say 'a long password' | at office user add admin --admin --password-stdin
  FLOTILLA_SECRET_FILE=/nonexistent "$flotilla" bundle import --unsigned "$work/till" --repo pos/till --server "http://admin:a%20long%20password@${address[office]}"
  at office edge add ship-3 --allow 'pos/**' --json | jq -r .token >"$work/token"
  mesh ship --edge-of "http://${address[office]}" --edge-token-file "$work/token"
  await 60 has_trusted_key
  end ship
  at office pin add --site ship-3 --repo 'pos/**' --tag v1
  at office bundle export "$work/ship.tar" --site ship-3
  end office
  mesh ship --edge-of "http://${address[office]}" --edge-token-file "$work/token"
}

check_enrolled() {
  at ship bundle import "$work/ship.tar"
  serves "${address[ship]}" pos/till "$work/till" v1
  say "an enrolled site trusts its centre's key, and serves a bundle of its pins while the centre is down" >"$work/summary"
}

prepare_skopeo() { need skopeo; }

check_skopeo() {
  local source
  at centre bundle export "$work/whole" --repo 'pos/**'
  for source in "oci:$work/whole" "oci-archive:$work/till.tar"; do
    rm -rf "$work/copy"
    skopeo copy --all --preserve-digests "$source:pos/till:v1" "oci:$work/copy:v1"
    diff <(held "$work/copy") <(held "$work/till")
  done
  skopeo copy "oci:$work/single:v1" "docker-archive:$work/skopeo.tar:skopeo/app:v1"
  at site bundle import --unsigned "$work/skopeo.tar"
  skopeo copy --src-tls-verify=false "docker://${address[site]}/skopeo/app:v1" "dir:$work/pulled"
  say "$(skopeo --version) reads the folder and the tar archive; its docker-archive is imported" >"$work/summary"
}

own_ctr() { ctr -a "$work/containerd.sock" "$@"; }

prepare_ctr() {
  need ctr containerd
  printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >"$work/containerd.toml"
  spawn containerd containerd --config "$work/containerd.toml" --root "$work/containerd" --state "$work/containerd-state" --address "$work/containerd.sock"
  await 60 own_ctr version
}

check_ctr() {
  local name=${address[centre]}/pos/till:v1
  own_ctr image import --all-platforms --no-unpack "$work/till.tar"
  own_ctr image list | grep -F "$name" | grep -F "$(top "$work/till")"
  own_ctr image export --platform linux/arm64 "$work/ctr-one.tar" "$name"
  at site bundle import --unsigned "$work/ctr-one.tar" --repo ctr/one | grep 'without linux/amd64'
  own_ctr image export --all-platforms "$work/ctr.tar" "$name"
  at site bundle import --unsigned "$work/ctr.tar" --repo ctr/all
  serves "${address[site]}" ctr/all "$work/till" v1
  say "$(ctr --version) imports the bundle; its exports of one platform and of all are imported with their digests" >"$work/summary"
}

prepare_podman() { need podman; }

check_podman() {
  local id format
  id=$(cd "$work" && podman pull -q oci:single:v1) # podman makes a name of the path, which must have no capitals
  podman tag "$id" registry.example/podman/app:v1
  for format in docker-archive oci-archive; do
    podman save --format "$format" -o "$work/$format.tar" registry.example/podman/app:v1
    at site bundle import --unsigned "$work/$format.tar"
    walk "${address[site]}" podman/app v1
  done
  say "both archives of $(podman --version) are imported" >"$work/summary"
}

prepare_docker() { install docker && engine; }

check_docker() {
  local id image=${address[site]}/docker/app:v1
  recipe "$work/docker"
  DOCKER_BUILDKIT=0 docker build --no-cache -t docker/app:v1 "$work/docker"
  id=$(docker image inspect -f '{{.Id}}' docker/app:v1)
  docker save docker/app:v1 | gzip -1 >"$work/docker.tar.gz"
  docker image rm -f docker/app:v1
  at site bundle import --unsigned "$work/docker.tar.gz"
  equal "$(gzip -dc "$work/docker.tar.gz" | at site bundle import --unsigned - --json | jq .blobs)" 0
  docker pull "$image"
  equal "$(docker image inspect -f '{{.Id}}' "$image")" "$id"
  docker image rm -f "$image"
  say "docker save of $(docker version -f '{{.Server.Version}}') is imported from gzip and from a pipe, and pulled with the same ID" >"$work/summary"
}

# run_check NAME: a preparation starts processes, so it runs in this shell, and ends the script if it fails.
run_check() {
  if declare -F "prepare_$1" >/dev/null; then "prepare_$1" >>"$work/$1.out"; fi
  try "$1" "check_$1"
}

need jq && need curl && need openssl
[[ -n ${FLOTILLA:-} ]] || build_all
isolate
mesh centre
mesh site
layout "$work/till" 2 2 amd64 arm64
layout "$work/single" 2 1 amd64
publish pos/till "$work/till" >/dev/null
key=$(at centre bundle key)
at site bundle trust "$key" --allow '**' >/dev/null
at centre bundle export "$work/till.tar" --repo 'pos/**' >/dev/null
for name in "${checks[@]}"; do run_check "$name"; done
say "$passed passed, $failed failed"
((failed == 0))
