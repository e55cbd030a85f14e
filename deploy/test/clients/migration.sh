#!/usr/bin/env bash
# Follows docs/guides/mirror/mirror-migration.md from CNCF distribution 2.8 and 3 to the end, with TLS and accounts: sync, take over, stop
# the old registry, and point its name at a mesh of three. Then containerd, docker and skopeo pull and push under the old
# names, and cosign verifies what was signed before. As root on Debian: what is missing is installed. Everything else happens
# in a network and mounts of the check's own.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

tools=(containerd ctr crane cosign registry)
mesh_address=192.0.2.1 old_address=192.0.2.2
arch=$(go env GOARCH)

if [[ -z ${MIGRATION_INSIDE:-} ]]; then
  ((EUID == 0)) || die "run as root: the check makes a network of its own, and the clients are installed here"
  for command in curl jq openssl ip/iproute2 unshare/util-linux; do need "${command%/*}" "${command#*/}"; done
  for name in skopeo docker "${tools[@]}"; do install "$name" || die "$name does not install"; done
  unpack_old_registry
  build_balanced
  MIGRATION_INSIDE=1 unshare --net --mount --pid --fork --mount-proc "$0" # whatever a failed check leaves running ends with it
  exit
fi

# point_name ADDRESS: the change of DNS for $host.
point_name() { printf '127.0.0.1 localhost\n%s mesh.test\n%s %s\n' "$mesh_address" "$1" "$host" >/etc/hosts; }

# start_old PROGRAM: serves an empty registry as $host. Its catalog has pages of two.
start_old() {
  cat >"$work/$host.yml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: $work/$host.data}}
http: {addr: "$old_address:443", tls: {certificate: $work/server.crt, key: $work/server.key}}
catalog: {maxentries: 2}
compatibility: {schema1: {enabled: true}}
END
  point_name "$old_address"
  OTEL_TRACES_EXPORTER=none spawn old "$1" serve "$work/$host.yml"
  await 30 curl -sf "https://$host/v2/" || die "$host does not start; $(tail -n 5 "$work/old.log")"
}

# top FOLDER: the digest of what an OCI layout is tagged with.
top() { jq -r '.manifests[0].digest' "$1/index.json"; }

sign() { cosign sign --yes --key "$work/cosign.key" --tlog-upload=false --use-signing-config=false "$@"; }
verify() { cosign verify --key "$work/cosign.pub" --insecure-ignore-tlog --private-infrastructure "$@"; }

# fill: an index and an image without a folder, signed in one form each, an untagged image, and more than a page of repositories.
fill() {
  local name
  layout "$at/index" 2 1 amd64 arm64
  for name in single untagged; do layout "$at/$name" 1 1 "$arch"; done
  skopeo copy --all --preserve-digests "oci:$at/index:v1" "docker://$host/team/app:v1"
  skopeo copy --preserve-digests "oci:$at/untagged:v1" "docker://$host/team/app@$(top "$at/untagged")"
  for name in base hr/pay zoo/a zoo/b; do skopeo copy --preserve-digests "oci:$at/single:v1" "docker://$host/$name:v1"; done
  sign "$host/team/app@$(top "$at/index")"
  sign --new-bundle-format=false "$host/base@$(top "$at/single")"
  if [[ $host == two.test ]]; then # schema 1 needs a history, which crane writes
    layer "$at/ancient" 1
    crane append -f "$at/ancient" -t "$host/hr/pay:ancient"
    skopeo copy --format v2s1 "docker://$host/hr/pay:ancient" "docker://$host/hr/pay:ancient"
  fi
  say "5 repositories and 2 signatures in $host" >"$work/summary"
}

sync_is() { { manage sync status --json || true; } | jq -e --arg state "$1" '.syncs[0].state == $state'; }
is_taken_over() { manage upstream list --json | jq -e --arg host "$upstream" 'any(.upstreams[]; .host == $host and .takenOver and (.adopting | not))'; }

migrate() {
  local force=() state=current
  if [[ $host == two.test ]]; then force=(--force) state=behind; fi
  manage upstream add "$upstream" --url "https://$host"
  manage sync add --all "$upstream"
  await 60 sync_is "$state" || { manage sync status && return 1; }
  if [[ $state == behind ]]; then
    if manage sync status | tee "$at/status"; then return 1; fi
    grep 'hr/pay:ancient: skipped: .*schema 1' "$at/status"
    if manage upstream take-over "$upstream"; then return 1; fi
  fi
  skopeo copy --preserve-digests "docker://mesh.test/${prefix}team/app@$(top "$at/untagged")" "dir:$at/scratch"
  manage upstream take-over "$upstream" "${force[@]}"
  await 60 is_taken_over
  say "synced ($state) and taken over as the upstream $upstream" >"$work/summary"
}

# has REPOSITORY:TAG DIGEST: the mesh has this under its own name for the repository.
has() { equal "$(skopeo inspect --raw "docker://mesh.test/$prefix$1" >"$at/manifest" && hash "$at/manifest")" "$2"; }

client_skopeo() {
  skopeo login -u ci --password-stdin "$host" <"$work/ci.secret"
  skopeo copy --all --preserve-digests "docker://$host/team/app:v1" "oci:$at/pulled:v1"
  equal "$(held "$at/pulled")" "$(held "$at/index")"
  skopeo copy --preserve-digests "docker://$host/team/app@$(top "$at/untagged")" "oci:$at/pulled-untagged:v1"
  layout "$at/skopeo" 1 1 amd64 arm64
  skopeo copy --all --preserve-digests "oci:$at/skopeo:v1" "docker://$host/team/app:skopeo"
  has team/app:skopeo "$(top "$at/skopeo")"
  equal "$(skopeo list-tags "docker://$host/base" | jq -r '.Tags[-1]')" v1
  if skopeo inspect "docker://$host/hr/pay:v1" 2>"$at/refused"; then return 1; fi
  grep -i 'may not pull' "$at/refused"
  say "pulled by tag and by digest, pushed, listed; refused where no rule allows" >"$work/summary"
}

client_docker() {
  docker login -u ci --password-stdin "$host" <"$work/ci.secret"
  docker pull "$host/team/app:v1"
  equal "$(docker image inspect -f '{{index .RepoDigests 0}}' "$host/team/app:v1")" "$host/team/app@$(top "$at/index")"
  docker tag "$host/team/app:v1" "$host/team/copy:docker"
  docker push "$host/team/copy:docker" | tee "$at/pushed"
  grep -q 'Mounted from team/app' "$at/pushed"
  has team/copy:docker "$(grep -oE 'sha256:[0-9a-f]{64}' "$at/pushed")"
  recipe "$at/recipe"
  DOCKER_BUILDKIT=0 docker build -t "$host/team/app:docker" "$at/recipe"
  docker push "$host/team/app:docker" | tee "$at/pushed"
  has team/app:docker "$(grep -oE 'sha256:[0-9a-f]{64}' "$at/pushed")"
  say "logged in, pulled, pushed, and mounted layers" >"$work/summary"
}

# by_containerd TAG FLAGS...: containerd fetches an index, and pushes it to a new repository.
by_containerd() {
  local ctr=(ctr -a "$work/containerd.sock" -n "$1") flags=(--user "ci:$(<"$work/ci.secret")" "${@:2}")
  "${ctr[@]}" content fetch "${flags[@]}" --all-platforms "$host/team/app:v1" >/dev/null
  "${ctr[@]}" images list | grep -F "$(top "$at/index")"
  "${ctr[@]}" images push --local "${flags[@]}" "$host/team/$1:v1" "$host/team/app:v1" >/dev/null
  has "team/$1:v1" "$(top "$at/index")"
  say "pulled and pushed an index" >"$work/summary"
}

# client_configured: before the change of DNS, containerd reaches the mesh through the files of mirror config.
client_configured() {
  manage mirror config containerd --registry "$host" --node https://mesh.test --write
  by_containerd configured --hosts-dir /etc/containerd/certs.d
  "$flotilla" mirror config containerd --remove
}

client_cosign() {
  export DOCKER_CONFIG=$at/cosign
  cosign login -u ci --password-stdin "$host" <"$work/ci.secret"
  verify "$host/team/app:v1"
  verify --new-bundle-format=false "$host/base:v1"
  sign "$host/team/app@$(top "$at/skopeo")"
  verify "$host/team/app:skopeo"
  say "verified both forms of signature, and signed again" >"$work/summary"
}

list_catalog() {
  local url="/v2/_catalog?n=2" names=''
  while [[ -n $url ]]; do
    names+=$(curl -sf -D "$at/headers" -u "root:$(<"$work/root.secret")" "https://$host$url" | jq -j '.repositories[] + " "')
    url=$(sed -n 's/^link: <\(.*\)>.*/\1/Ip' "$at/headers")
  done
  if [[ -n $prefix ]]; then
    equal "$names" "base hr/pay team/app team/configured team/copy team/direct zoo/a zoo/b "
  else
    [[ $names == "base hr/pay team/app "*" zoo/a zoo/b " ]]
  fi
  say "the old names, in pages" >"$work/summary"
}

# check_migration HOST UPSTREAM PROGRAM
check_migration() {
  host=$1 upstream=$2 prefix=$1/ at=$work/$1
  [[ $upstream != '*' ]] || prefix=
  mkdir "$at"
  start_old "$3"
  try "$host-fill" fill
  try "$host-migrate" migrate
  end old || true
  [[ -z $prefix ]] || try "$host-mirror-config" client_configured
  point_name "$mesh_address"
  try "$host-skopeo" client_skopeo
  try "$host-docker" client_docker
  try "$host-containerd" by_containerd direct
  try "$host-cosign" client_cosign
  try "$host-catalog" list_catalog
}

unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY all_proxy
ip link set lo up
for address in "$mesh_address" "$old_address"; do ip address add "$address/32" dev lo; done
isolate
for name in "${tools[@]}"; do install_tool "$name"; done
cp -a /etc "$work/etc"
mount --bind "$work/etc" /etc
rm -rf /etc/containerd /etc/docker/certs.d /etc/hosts
host=two.test
point_name "$old_address"

authority registries
certificate registries server serverAuth IP:127.0.0.1,DNS:mesh.test,DNS:two.test,DNS:three.test,DNS:all.test
export SSL_CERT_FILE=$work/registries.crt CURL_CA_BUNDLE=$work/registries.crt FLOTILLA_CA=$work/registries.crt
scheme=https
every=(--tls-cert "$work/server.crt" --tls-key "$work/server.key" --public-url https://mesh.test)
mesh_start --replicas 2
balance "$mesh_address:443" -tls-cert "$work/server.crt" -tls-key "$work/server.key" -ca "$work/registries.crt"
await 10 curl -sf https://mesh.test/readyz || die "the balancer does not answer"

openssl rand -hex 16 >"$work/root.secret"
cat >"$work/policy.yaml" <<'END'
rules:
  - {who: [ci], repositories: ["*.test/team/**", "*.test/base", "team/**", base], allow: [pull, push, list]}
END
{
  manage user add root --admin --password-stdin <"$work/root.secret"
  manage robot add ci >"$work/ci.secret"
  manage policy apply -f "$work/policy.yaml"
  skopeo login -u ci --password-stdin mesh.test <"$work/ci.secret"
  (cd "$work" && cosign generate-key-pair)
} >"$work/setup.log" 2>&1 || die "$(tail -n 5 "$work/setup.log")"

own_engine || die "dockerd does not start"
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >"$work/containerd.toml"
spawn containerd containerd --config "$work/containerd.toml" --root "$work/containerd" --state "$work/containerd-state" --address "$work/containerd.sock"
await 30 ctr -a "$work/containerd.sock" version || die "containerd does not start; $(tail -n 5 "$work/containerd.log")"

check_migration two.test two.test "$old_registry"
check_migration three.test three.test registry
check_migration all.test '*' registry
mesh_stop
say "$passed passed, $failed failed"
((failed == 0))
