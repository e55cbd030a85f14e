#!/usr/bin/env bash
# Unmodified clients pull a blocked image through a mesh and through its site, as "flotilla mirror config" sets them up,
# while the upstream would serve it. The clients are Debian's containerd 1, containerd 2 and podman. Everything runs in a
# network of its own. As root on Debian: what is missing is installed.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

prepare() {
  local program
  ((EUID == 0)) || die "run as root: the check starts containerd, and the clients are installed here"
  for program in curl jq skopeo podman containerd; do need "$program"; done
  # The subshell keeps these out of PATH, which has Debian's containerd.
  for program in containerd ctr registry; do (install_tool "$program"); done
  [[ -n ${FLOTILLA:-} ]] || build_all
}

start_upstream() {
  free_port && upstream=127.0.0.1:$port
  mirrored=${upstream/:/_}
  printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: %s}}\nhttp: {addr: "%s"}\n' \
    "$work/registry" "$upstream" >"$work/registry.yml"
  OTEL_TRACES_EXPORTER=none spawn registry "$(tool registry)" serve "$work/registry.yml"
  await 30 curl -sf "http://$upstream/v2/" || die "the upstream does not start; $(tail -n 5 "$work/registry.log")"
}

# start_containerd NAME PROGRAM
start_containerd() {
  spawn "$1" "$2" --config "$work/containerd.toml" --root "$work/$1" --state "$work/$1.state" --address "$work/$1.sock"
  await 60 "${ctr_of[$1]}" -a "$work/$1.sock" version || die "$1 does not start; $(tail -n 5 "$work/$1.log")"
}

start_site() {
  manage user add root --admin --password-stdin <<<'a secret of root'
  manage edge add shop --allow "$mirrored/**" >"$work/token"

  free_port && site=127.0.0.1:$port
  spawn site "$flotilla" serve --name shop --data "$work/site" --listen "$site" \
    --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0 --advertise 127.0.0.1 \
    --edge-of "http://${public[1]}" --edge-token-file "$work/token"
  await 60 curl -sf "http://$site/readyz?write"
}

# publish REPOSITORY: pushes a new image of two platforms to the upstream as v1. Sets $index, and $platform for amd64.
publish() {
  local folder
  folder=$(mktemp -d "$work/image.XXXXXX")
  layout "$folder" 1 1 amd64 arm64
  skopeo copy --quiet --all --preserve-digests --dest-tls-verify=false "oci:$folder:v1" "docker://$upstream/$1:v1"
  index=$(jq -r '.manifests[0].digest' "$folder/index.json")
  platform=$(jq -r '.manifests[0].digest' "$folder/blobs/sha256/${index#sha256:}")
}

# configure CLIENT FLAGS...: has the client ask $mirror first.
configure() {
  rm -rf "$work/machine"
  mkdir "$work/machine"
  "$flotilla" mirror config "$@" --write --root "$work/machine" --registry "$upstream" \
    --server "http://$mirror" --node "http://$mirror"
}

# pull IMAGE: $client pulls an image of the upstream for amd64.
pull() {
  if [[ $client == podman ]]; then
    CONTAINERS_REGISTRIES_CONF=$(find "$work/machine/etc/containers/registries.conf.d" -name '*.conf') \
      timeout 60 podman --events-backend none pull --tls-verify=false --arch amd64 "$upstream/$1"
  else
    timeout 60 "${ctr_of[$client]}" -a "$work/$client.sock" content fetch --plain-http --platform linux/amd64 \
      --hosts-dir "$work/machine/etc/containerd/certs.d" "$upstream/$1"
  fi
}

# count_bypasses: how many requests the upstream has had from the clients themselves.
count_bypasses() { grep -E '"(GET|HEAD) /v2/' "$work/registry.log" | grep -cE '"(containerd|containers|libpod)/'; }

# is_stopped IMAGE TEXT: the pull fails with the text, and the client does not ask the upstream.
is_stopped() {
  local before
  before=$(count_bypasses)
  if pull "$1" >"$work/refusal" 2>&1; then say "$client has pulled $1" && return 1; fi
  tail -n 3 "$work/refusal"
  grep -qE "$2" "$work/refusal"
  equal "$(count_bypasses)" "$before"
}

# answers STATUS REPOSITORY DIGEST: $mirror answers a plain request for the manifest with that status.
answers() {
  equal "$(curl -s -o /dev/null -w '%{http_code}' "http://$mirror/v2/$mirrored/$2/manifests/$3")" "$1"
}

# block REPOSITORY DIGEST
block() {
  await 30 answers 200 "$1" "$2"
  manage block add "$mirrored/$1@$2" --reason 'wrong prices' 2>&1 | tee "$work/blocked"
  await 30 answers 403 "$1" "$2"
}

# falls_back: the client gets an image from the upstream that the mesh does not mirror. Otherwise, no refusal counts.
falls_back() {
  local before
  before=$(count_bypasses) || true
  publish "denied/$place-$client"
  pull "denied/$place-$client:v1"
  (($(count_bypasses) > before))
}

check_containerd() {
  local repo=$place/$client
  configure containerd
  falls_back

  publish "$repo"
  block "$repo" "$index"
  is_stopped "$repo:v1" '300 Multiple Choices'
  is_stopped "$repo@$index" '300 Multiple Choices'
  is_stopped "$repo@$platform" '300 Multiple Choices'

  # The mesh serves the index of this image, so containerd is past its resolver when it meets the block.
  publish "$repo"-platform
  block "$repo"-platform "$platform"
  is_stopped "$repo-platform:v1" 'short read|unexpected commit size|unexpected EOF'
  is_stopped "$repo-platform@$index" 'short read|unexpected commit size|unexpected EOF'

  manage block remove "$platform"
  await 30 answers 200 "$repo"-platform "$platform"
  pull "$repo-platform:v1"

  say "$("${ctr_of[$client]}" --version | cut -d ' ' -f 3) stops by tag, by digest and at a blocked platform," \
    "and pulls once the block is lifted" >"$work/summary"
}

check_podman() {
  local repo=$place/$client
  configure podman
  falls_back

  # containers/image asks its next source after every error.
  publish "$repo"
  block "$repo" "$index"
  grep 'cannot stop podman.*--only' "$work/blocked"
  pull "$repo:v1"
  podman --events-backend none rmi --all --force
  pull "$repo@$index"
  podman --events-backend none rmi --all --force

  configure podman --only
  is_stopped "$repo:v1" 'wrong prices'
  is_stopped "$repo@$index" 'wrong prices'

  say "$(podman --version) falls back, as block add says, and stops with --only, by tag and by digest" >"$work/summary"
}

# check_clients PLACE ADDRESS
check_clients() {
  place=$1
  mirror=$2
  for client in containerd1 containerd2; do try "$place-$client" check_containerd; done
  client=podman
  try "$place-$client" check_podman
}

with_own_mounts=1 enter_own_network prepare
isolate
declare -A ctr_of=([containerd1]=ctr [containerd2]=$(tool ctr))
cat >"$work/containerd.toml" <<'END'
version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
END
start_containerd containerd1 containerd
start_containerd containerd2 "$(tool containerd)"
start_upstream

nodes=(1)
mesh_start
manage upstream add "$upstream" --url "http://$upstream" --deny 'denied/**' >"$work/setup.out" 2>&1 ||
  die "no upstream; $(tail -n 5 "$work/setup.out")"
check_clients mesh "${public[1]}"

start_site >"$work/setup.out" 2>&1 || die "no site; $(tail -n 5 "$work/setup.out" "$work/site.log")"
check_clients site "$site"

say "blocks: $passed passed, $failed failed"
((failed == 0))
