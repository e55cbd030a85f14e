#!/usr/bin/env bash
# Unmodified clients pull images of other registries through a mesh of three, as "flotilla mirror config" sets them up. The
# registries are fakes on loopback that count what they are asked. Everything runs in a network of its own: a client that
# turned to a real registry would reach nothing, and fail. As root on Debian: what is missing is installed. MIRROR_SKIP names
# checks to leave out: docker29, buildkit.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/clients/builders.sh
source "$(dirname "$0")/builders.sh"

# Each check has an image of its own at every registry.
checks=(named path prefix all docker docker29 skopeo buildkit crane)
declare -A needs=([docker29]=dockerd [buildkit]='buildkitd buildctl') # programs that take long to build, or do not build everywhere
arch=$(go env GOARCH)

# outside installs the clients, then runs this script again where there is no way out.
outside() {
  local tool check build
  ((EUID == 0)) || die "run as root: the check makes a network of its own, and the clients are installed here"
  need curl
  need jq
  need ip iproute2
  need runc
  for tool in skopeo docker containerd ctr crane registry; do
    install "$tool" >"$work/$tool.out" 2>&1 || die "$tool does not install: $(tail -n 1 "$work/$tool.out")"
  done
  for check in "${!needs[@]}"; do
    [[ " ${MIRROR_SKIP:-} " != *" $check "* ]] || continue
    build=install_tool
    [[ $check != buildkit ]] || build=build_alone
    for tool in ${needs[$check]}; do
      "$build" "$tool" >"$work/$tool.out" 2>&1 || say "$tool does not build: $(tail -n 1 "$work/$tool.out")"
    done
  done
  build_all
  MIRROR_INSIDE=1 unshare --net --mount --pid --fork --mount-proc "$0" # whatever a failed check leaves running ends with it
}

# whole STORE DIGEST: the folder of blobs has a manifest and all below it for this machine, each with the bytes that it names.
whole() {
  local file=$1/${2#sha256:} digest children blobs
  equal "$(hash "$file")" "$2" || return
  children=$(jq -r --arg a "$arch" '.manifests[]? | select(.platform.architecture == $a).digest' "$file") || return
  blobs=$(jq -r '.config.digest // empty, .layers[]?.digest' "$file") || return
  [[ -n $children$blobs ]] || return
  for digest in $children; do whole "$1" "$digest" || return; done
  for digest in $blobs; do equal "$(hash "$1/${digest#sha256:}")" "$digest" || return; done
}

# image HOST CHECK: sets $name and $index of the check's image at a registry.
image() { read -r name index < <(awk -v h="$1" -v c="/$2" '$1 == h && substr("/" $3, length($3) - length(c) + 2) == c { print $3, $4 }' "$work/images"); }

# configure CLIENT FLAGS...: has the client ask nodes 1 and 2, and with --only nobody else.
configure() { "$flotilla" mirror config "$@" --write --node "http://${public[1]}" --node "http://${public[2]}"; }

# fetch HOST CHECK: containerd fetches the check's image, and has all of it.
fetch() {
  image "$1" "$2"
  ctr -a "$work/containerd.sock" content fetch --hosts-dir /etc/containerd/certs.d --platform "linux/$arch" "$1/$name:v1"
  whole "$work/containerd/io.containerd.content.v1.content/blobs/sha256" "$index"
}

# own_image REPOSITORY INDEX: the manifest for this machine of an index, as node 2 has it, in $work/manifest.
own_image() {
  get "http://${public[2]}/v2/$1/manifests/$2" "$work/manifest"
  get "http://${public[2]}/v2/$1/manifests/$(jq -r --arg a "$arch" '.manifests[] | select(.platform.architecture == $a).digest' "$work/manifest")" "$work/manifest"
}

# by_hand HOST LINES: containerd's file for Docker Hub with one node, at a URL with a path.
by_hand() {
  local folder=/etc/containerd/certs.d/docker.io
  mkdir -p "$folder"
  printf 'server = "http://%s"\n%s\n[host."http://%s"]\ncapabilities = ["pull", "resolve"]\n%s\n' "$1" "$2" "$1" "$2" >"$folder/hosts.toml"
}

client_named() {
  configure containerd --only --registry docker.io
  fetch docker.io named
  # Two layers for this machine, and a config for each platform, since some versions of ctr look at all.
  equal "$(asked docker.io '.Sent | length <= 4')" true
  "$flotilla" mirror config containerd --remove
  [[ ! -e /etc/containerd/certs.d/docker.io ]]
  say "containerd with ?ns=docker.io: the image, and of one platform only" >"$work/summary"
}

client_path() {
  by_hand "${public[1]}/v2/docker.io" 'override_path = true'
  fetch docker.io path
  say "containerd with override_path: the image" >"$work/summary"
}

client_prefix() {
  by_hand "${public[1]}/docker.io" ''
  fetch docker.io prefix
  rm -r /etc/containerd/certs.d/docker.io
  say "containerd with a path before /v2/: the image" >"$work/summary"
}

client_all() {
  local host count=0
  configure containerd --only --registry '*'
  for host in $hosts; do
    fetch "$host" all
    count=$((count + 1))
  done
  say "containerd with _default: an image of each of $count registries" >"$work/summary"
}

# Debian's engine knows no mirror but one of Docker Hub at the root of a host, so it pulls by the mesh's name.
client_docker() {
  local from=${public[1]}/docker.io
  image docker.io docker
  from+=/$name
  own_engine
  docker pull "$from:v1"
  equal "$(docker image inspect -f '{{index .RepoDigests 0}}' "$from:v1")" "$from@$index"
  own_image "docker.io/$name" "$index"
  equal "$(docker image inspect -f '{{.Id}}' "$from:v1")" "$(jq -r .config.digest "$work/manifest")"
  end dockerd
  say "docker by the mesh's name: the image" >"$work/summary"
}

# The newest engine, with containerd's image store, reads a hosts.toml for any registry. Debian's client speaks an older API.
client_docker29() {
  local host
  configure docker --only --registry docker.io,ghcr.io
  export DOCKER_HOST=unix://$work/docker29.sock
  DOCKER_MIN_API_VERSION=1.24 spawn docker29 "$(tool dockerd)" --host "$DOCKER_HOST" --data-root "$work/docker29" --exec-root "$work/docker29-exec" \
    --pidfile "$work/docker29.pid" --feature containerd-snapshotter=true --userland-proxy=false --iptables=false --ip6tables=false --bridge=none
  await 30 docker info || { tail -n 20 "$work/docker29.log" && return 1; }
  for host in docker.io ghcr.io; do
    image "$host" docker29
    docker pull "$host/$name:v1"
    whole "$work/docker29/containerd/daemon/io.containerd.content.v1.content/blobs/sha256" "$index"
  done
  say "docker $(docker version -f '{{.Server.Version}}') with the containerd image store: images of Docker Hub and of another registry" >"$work/summary"
  end docker29
}

client_skopeo() {
  local host
  configure podman --only --registry docker.io,ghcr.io
  for host in docker.io ghcr.io; do
    image "$host" skopeo
    skopeo copy --all --preserve-digests "docker://$host/$name:v1" "oci:$work/skopeo.$host:v1"
    whole "$work/skopeo.$host/blobs/sha256" "$index"
  done
  say "skopeo with registries.conf.d: images of Docker Hub and of another registry" >"$work/summary"
}

# What BuildKit makes of an image without a further step has its layers as they are.
client_buildkit() {
  local host made layer ask=("$(tool buildctl)" --addr "unix://$work/buildkit.sock")
  configure buildkit --registry docker.io,ghcr.io
  spawn buildkitd "$(tool buildkitd)" --addr "unix://$work/buildkit.sock" --root "$work/buildkit" --containerd-worker=false
  await 30 "${ask[@]}" debug workers || { tail -n 20 "$work/buildkitd.log" && return 1; }
  for host in docker.io ghcr.io; do
    image "$host" buildkit
    made=$work/buildkit.$host
    mkdir "$made"
    say "FROM $host/$name:v1" >"$made/Dockerfile"
    "${ask[@]}" build --frontend dockerfile.v0 --local "context=$made" --local "dockerfile=$made" --output "type=oci,dest=$made.tar" --progress plain 2>&1 | tee "$made.log"
    grep -qF "FROM $host/$name:v1@$index" "$made.log"
    tar -C "$made" -xf "$made.tar"
    whole "$made/blobs/sha256" "$(jq -r '.manifests[0].digest' "$made/index.json")"
    own_image "$host/$name" "$index"
    for layer in $(jq -r '.layers[].digest' "$work/manifest"); do [[ -e $made/blobs/sha256/${layer#sha256:} ]]; done
  done
  PATH=$(dirname "$(tool buildctl)"):$(dirname "$(tool buildkitd)"):$PATH
  samples
  packs buildkit
  packs estargz
  end buildkitd || true # it calls a signal to stop an error
  say "BuildKit with buildkitd.toml: the layers of images of Docker Hub and of another registry, in images built from them; its own layers are as expected" >"$work/summary"
}

client_crane() {
  local child
  image docker.io crane
  equal "$(crane digest --insecure "${public[3]}/docker.io/$name:v1")" "$index"
  child=$(crane digest --insecure --platform "linux/$arch" "${public[3]}/docker.io/$name:v1")
  crane pull --insecure --format oci "${public[3]}/docker.io/$name@$child" "$work/crane"
  whole "$work/crane/blobs/sha256" "$child"
  say "crane by the mesh's name: the image" >"$work/summary"
}

# A registry that is no fake. Its log says what left it.
client_registry() {
  local address node host=registry.test
  free_port && address=127.0.0.1:$port
  printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: %s}}\nhttp: {addr: "%s"}\n' "$work/registry" "$address" >"$work/registry.yml"
  OTEL_TRACES_EXPORTER=none spawn registry "$(tool registry)" serve "$work/registry.yml"
  await 30 curl -sf "http://$address/v2/"
  layout "$work/real" 2 2 amd64 arm64
  skopeo copy --all --preserve-digests --dest-tls-verify=false "oci:$work/real:v1" "docker://$address/team/app:v1"
  manage upstream add "$host" --url "http://$address"
  configure containerd --only --registry "$host"
  ctr -a "$work/containerd.sock" content fetch --hosts-dir /etc/containerd/certs.d --platform "linux/$arch" "$host/team/app:v1"
  whole "$work/containerd/io.containerd.content.v1.content/blobs/sha256" "$(jq -r '.manifests[0].digest' "$work/real/index.json")"
  for node in "${nodes[@]}"; do serves "${public[node]}" "$host/team/app" "$work/real" v1; done
  equal "$(grep -oE '"GET /v2/team/app/(blobs|manifests)/sha256:[0-9a-f]+' "$work/registry.log" | sort | uniq -d)" ''
  end registry || true
  say "CNCF distribution as the upstream: containerd has the image, and each node all of it; each blob and manifest left once" >"$work/summary"
}

# asked HOST QUESTION: what a fake counted.
asked() { curl -sf "http://$told/$1" | jq -r "$2"; }

# pulled HOST: the images there that clients have pulled: at Docker Hub all, elsewhere some.
pulled() { awk -v h="$1" '$1 == h && (h == "docker.io" || h == "ghcr.io" && $3 ~ /(docker29|skopeo|buildkit)$/ || $3 ~ /all$/) { print $3, $4 }' "$work/images"; }

# counts: the clients cost one token a repository, and with an account a second one, which tells whether it is private.
# After two more nodes have served the images whole, for all platforms, each blob and manifest has left its registry once, and
# no credentials went where they do not belong.
counts() {
  local host each blobs=0
  for host in $hosts; do
    say "$host: $(asked "$host" '{Requests, Tokens, Strays} | tostring')"
    if [[ " $accounts " == *" $host "* ]]; then each=2; else each=1; fi
    equal "$(asked "$host" ".Tokens <= $each * $(pulled "$host" | wc -l)")" true
  done
  for host in $hosts; do
    while read -r name index; do
      walk "${public[3]}" "$host/$name" "$index" >"$work/walked"
      walk "${public[2]}" "$host/$name" "$index" | cmp - "$work/walked"
    done < <(pulled "$host")
    say "$host: $(asked "$host" tostring)"
    equal "$(asked "$host" '[.Sent[] | select(. < 0.999 or . > 1.001)] | length')" 0
    equal "$(asked "$host" '[.Pulls | to_entries[] | select(.key != "v1" and .value != 1)] | length')" 0
    equal "$(asked "$host" '.Strays | length')" 0
    blobs=$((blobs + $(asked "$host" '.Sent | length')))
  done
  say "$blobs blobs left their registries once each; one token a repository at most, two with an account; no stray credentials" >"$work/summary"
}

if [[ -z ${MIRROR_INSIDE:-} ]]; then
  outside
  exit
fi

ip link set lo up
isolate
for tool in containerd ctr crane; do
  PATH=$CHECK_CACHE/tools/${!tool//[\/@]/_}:$PATH
done
cp -a /etc "$work/etc" # the clients' settings are in /etc: here they have one of their own
mount --bind "$work/etc" /etc
rm -rf /etc/containerd /etc/docker/certs.d

free_port && told=127.0.0.1:$port
spawn upstreams "$root/bin/upstreams" -listen "$told" "${checks[@]}"
# The fakes first generate and hash half a gigabyte of layers.
await 120 curl -sf -o "$work/images" "http://$told/" || die "the fakes do not start; $(tail -n 5 "$work/upstreams.log")"
hosts=$(cut -d ' ' -f 1 "$work/images" | uniq)
mesh_start --replicas 2
accounts=
for host in $hosts; do
  account=()
  username=$(curl -sf "http://$told/$host/username")
  # Docker Hub is asked without an account, as most do. Google's ends in a line end, which --password-stdin takes off.
  [[ -z $username || $host =~ ^(docker.io|.*pkg.dev)$ ]] || account=(--username "$username" --password-stdin --allow '**')
  ((${#account[@]} == 0)) || accounts+=" $host"
  curl -sf -o "$work/password" "http://$told/$host/password"
  url=$(awk -v h="$host" '$1 == h { print $2; exit }' "$work/images")
  manage upstream add "$host" --url "$url" "${account[@]}" <"$work/password" >>"$work/notes" 2>&1 || die "$(tail -n 1 "$work/notes")"
done
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >"$work/containerd.toml"
spawn containerd containerd --config "$work/containerd.toml" --root "$work/containerd" --state "$work/containerd-state" --address "$work/containerd.sock"
await 30 ctr -a "$work/containerd.sock" version || die "containerd does not start; $(tail -n 5 "$work/containerd.log")"

# lacking CHECK: what it needs and is not here.
lacking() {
  local program
  for program in ${needs[$1]:-}; do [[ -x $(tool "$program") ]] || printf '%s ' "$program"; done
}

for check in "${checks[@]}" registry; do
  if [[ " ${MIRROR_SKIP:-} " == *" $check "* ]]; then
    say "INCOMPLETE $check: left out by MIRROR_SKIP"
  elif [[ -n $(lacking "$check") ]]; then
    say "INCOMPLETE $check: not here: $(lacking "$check")"
  else
    try "$check" "client_$check"
  fi
done
try counts counts
mesh_stop
left=$((${#checks[@]} + 2 - passed - failed)) # with registry and counts
say "$passed passed, $failed failed$( ((left == 0)) || say "; INCOMPLETE: $left not checked")"
((failed == 0))
