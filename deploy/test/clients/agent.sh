#!/usr/bin/env bash
# agent.sh [CASE...]: for each configuration of containerd 1.6 and 2, the verdict of "flotilla mirror agent" must agree with real
# pulls through the CRI, as the logs of the mesh show them. The mesh has three nodes behind a round-robin proxy. Everything runs in
# a network and on mounts of its own. As root on Debian 12. CONTAINERD_1 and CONTAINERD_2 name programs to use instead of Debian's
# and that of versions.env.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

# Each case, with the verdicts that it must have with containerd 1.6 and 2.
table='
plain                 yes yes
eks                   yes yes
two_directories       yes no
ipv6                  yes yes
import_runtime        no  yes
import_directories    yes no
empty_and_appended    no  no
new_section           no  yes
new_section_only      no  yes
unset                 no  no
restarted             yes yes
gke                   no  no
talos                 no  no
k3s                   yes yes
rke2                  yes yes
foreign_file          no  no
team_account          no  no
only                  yes yes
no_socket             unknown unknown
k3s_wildcard          yes yes'

outside() {
  ((EUID == 0)) || die "run as root: the check makes a network of its own, and starts containerd"
  need curl
  need jq
  need ip iproute2
  build_balanced
  if [[ -z ${CONTAINERD_1:-} ]]; then
    CONTAINERD_1=$CHECK_CACHE/tools/debian-containerd
    if [[ ! -x $CONTAINERD_1 ]]; then # installing the package would start a service
      apt-get update -qq
      (cd "$work" && apt-get download -qq containerd && dpkg-deb -x containerd_*.deb package)
      mkdir -p "$CHECK_CACHE/tools"
      mv "$work/package/usr/bin/containerd" "$CONTAINERD_1"
    fi
  fi
  if [[ -z ${CONTAINERD_2:-} ]]; then
    install_tool containerd
    CONTAINERD_2=$(tool containerd)
  fi
  [[ $("$CONTAINERD_1" --version) =~ \ v?1\.6\. ]] || die "$CONTAINERD_1 is not containerd 1.6: name one with CONTAINERD_1"
  AGENT_INSIDE=1 CONTAINERD_1=$CONTAINERD_1 CONTAINERD_2=$CONTAINERD_2 unshare --net --mount "$0" "$@"
}

v2='[plugins."io.containerd.grpc.v1.cri"' v3='[plugins."io.containerd.cri.v1.images"'
one='config_path = "/etc/containerd/certs.d"' two='config_path = "/etc/containerd/certs.d:/etc/docker/certs.d"'
imports='imports = ["/etc/containerd/conf.d/*.toml"]'
socket=/run/containerd/containerd.sock

# put FILE LINE...
put() { mkdir -p "${1%/*}" && printf '%s\n' "${@:2}" >"$1"; }
configure() { put "$config" "$@"; }
configure_well() { configure 'version = 2' "$v2.registry]" "$one"; }

# A case writes the machine's files. It may change $config, $flags, $server, $account and $images, and set $cause to a part of
# what the agent must say unless its verdict is yes. A function after_CASE runs once the agent has its first verdict.
case_plain() { configure 'version = 2' "$v2]" "sandbox_image = \"${images[0]}\"" "$v2.registry]" "$one"; }
case_eks() {
  if ((major == 1)); then
    configure 'version = 2' "$v2.containerd]" 'discard_unpacked_layers = true' "$v2.registry]" "$two"
  else
    configure 'version = 3' "$v3]" 'discard_unpacked_layers = true' "$v3.registry]" "$two"
  fi
}
case_two_directories() { configure 'version = 2' "$v2.registry]" "$two" && cause='lists two directories'; }
case_ipv6() { configure_well && server=$proxy6; }
case_import_runtime() {
  configure 'version = 2' "$imports" "$v2.registry]" "$one"
  put /etc/containerd/conf.d/runtime.toml 'version = 2' "$v2.containerd.runtimes.runc]" 'runtime_type = "io.containerd.runc.v2"'
  cause='replaces the whole section'
}
case_import_directories() {
  configure 'version = 2' "$imports" "$v2.registry]" "$one"
  put /etc/containerd/conf.d/hosts.toml 'version = 2' "$v2.registry]" "$two"
  cause='conf.d/hosts.toml lists two directories'
}
case_empty_and_appended() { configure 'version = 2' "$v2.registry]" 'config_path = ""' "$v3.registry]" "$one" && cause='is not set'; }
case_new_section() { configure 'version = 2' "$v3.registry]" "$one" && cause='containerd 1 ignores'; }
case_new_section_only() { configure "$v3.registry]" "$one" && cause='version = 2'; }
case_unset() { configure 'version = 2' && cause='is not set'; }
case_restarted() { configure 'version = 2'; }
after_restarted() {
  has_verdict no
  configure_well
  await 30 says 'make sure that config_path'
  has_verdict no
  end containerd
  start_containerd
  await 30 has_verdict yes
}
case_gke() { configure 'version = 2' "$v2.registry.mirrors.\"docker.io\"]" 'endpoint = ["https://mirror.test"]' && cause=registryHosts; }
case_talos() { configure 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri"]' && cause='mirror config talos'; }

# rancher NAME: the files that K3s and RKE2 generate for mirrors: {"*": }, with an embedded mirror that is down.
rancher() {
  local folder=/var/lib/rancher/$1/agent/etc/containerd
  config=$folder/config.toml
  configure 'version = 2' "$v2.registry]" "config_path = \"$folder/certs.d\""
  put "$folder/certs.d/_default/hosts.toml" 'server = ""' 'capabilities = ["pull", "resolve", "push"]' "${@:2}" \
    '[host."https://127.0.0.1:6443/v2"]' '  capabilities = ["pull", "resolve"]'
}
case_k3s() { rancher k3s; }
case_rke2() { rancher rke2 '[host]'; }
case_k3s_wildcard() {
  rancher k3s '[host]'
  manage upstream add '*' --url "http://$upstream"
  images+=("other.test/team/app:$tag")
}
case_foreign_file() {
  configure_well
  put "/etc/containerd/certs.d/$upstream_host/hosts.toml" '[host."https://mirror.test"]' 'capabilities = ["unheard-of"]'
  cause="pulls from $upstream_host do not" may_ask_upstream=yes
}
case_team_account() { configure_well && account=team cause="may pull no image of $upstream_host"; }
case_only() { configure_well && flags+=(--only "$upstream_host"); }
after_only() { grep -x "server = \"http://$proxy\"" "/etc/containerd/certs.d/$upstream_host/hosts.toml"; }
case_no_socket() { case_eks && flags=() cause='lists two directories'; }

start_containerd() {
  spawn containerd "$program" --config "$config" --root /run/containerd-root
  await 60 test -S $socket
  [[ $name == talos ]] || await 60 cri RuntimeService/Version ''
}

# cri METHOD MESSAGE: one call without the agent's code. The message has printf's escapes, and fewer than 256 bytes.
cri() {
  printf '%b' "$2" >"$work/message"
  { printf '\0\0\0\0%b' "$(byte "$(stat -c %s "$work/message")")" && cat "$work/message"; } |
    curl -sS --max-time 60 --http2-prior-knowledge --unix-socket $socket -H 'Content-Type: application/grpc' -H 'TE: trailers' \
      --data-binary @- -D "$work/headers" -o "$work/response" "http://localhost/runtime.v1.$1" || return
  grep -a '^grpc-' "$work/headers" && grep -aq '^grpc-status: 0' "$work/headers"
}
byte() { printf '\\x%02x' "$1"; }

# pull IMAGE: prints "mesh" if the pull succeeds and a node has served its tag, and otherwise "bypass" or "fails".
pull() {
  local before
  before=$(count_served)
  if ! cri ImageService/PullImage "\\x0a$(byte $((${#1} + 2)))\\x0a$(byte ${#1})$1" >&2; then
    say fails
  elif await 2 has_served_more "$before"; then
    say mesh
  else
    say bypass
  fi
}
count_served() { cat "$work"/node[123].log | grep -F "/v2/team/app/manifests/$tag" | grep -cE 'status"?[=:]200' || true; }
has_served_more() { (($(count_served) > $1)); }

readiness() { curl -sS --max-time 5 "http://$ready/readyz"; }
says() { readiness | grep -F "$1"; }
verdict() {
  local text
  text=$(readiness) || return
  case $text in
    *'is starting'*) return 1 ;;
    ready) say yes ;;
    ready*) say unknown ;;
    *) say no ;;
  esac
}
has_verdict() { [[ $(verdict) == "$1" ]]; }
count_probes() { cat "$@" | grep -c flotilla/probe || true; }

# push HOST REPOSITORY CURL_FLAG...: pushes the image of $work/image with the case's tag.
push() {
  local blob manifest url=http://$1/v2/$2
  manifest=$(jq -r '.manifests[0].digest' "$work/image/index.json")
  for blob in "$work"/image/blobs/sha256/*; do
    curl -sSf "${@:3}" -H 'Content-Type: application/octet-stream' --data-binary "@$blob" "$url/blobs/uploads/?digest=sha256:${blob##*/}"
  done
  curl -sSf "${@:3}" -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' \
    --data-binary "@$work/image/blobs/sha256/${manifest#sha256:}" "$url/manifests/$tag"
}

# check NAME VERDICT: runs in a shell of its own, which ends the processes that it starts.
check() {
  local name=$1 want=$2 config=/etc/containerd/config.toml server=$proxy account=machines cause='' may_ask_upstream=''
  local tag=$1-$major flags=(--runtime-socket "$socket") images image got results=() probes asked
  pid=()
  trap 'end agent || true; end containerd || true; cat "$work/agent.log"; tail -n 5 "$work/containerd.log"' EXIT
  rm -rf /etc/containerd /etc/docker/certs.d /var/lib/rancher /run/containerd{,-root} "$work"/{agent,containerd}.log
  images=("registry.test/team/app:$tag" "$upstream_host/team/app:$tag")
  push "$proxy" team/app -u "admin:$password"
  push "$upstream" team/app
  push "$upstream" other.test/team/app
  asked=$(count_probes "$work/upstream.log")
  "case_$name"
  start_containerd
  spawn agent "$flotilla" mirror agent --server "http://$server" --username "$account" --password-file "$work/password" \
    --containerd-config "$config" --interval 200ms --ready-listen "$ready" --log-level debug "${flags[@]}"
  await 60 verdict
  ! declare -F "after_$name" || "after_$name"
  got=$(verdict) probes=$(count_probes "$work/containerd.log")
  for image in "${images[@]}"; do results+=("$(pull "$image")"); done
  say "verdict $got; pulls: ${results[*]}" | tee "$work/summary"

  equal "$got" "$want"
  if [[ ${results[*]} =~ ^(mesh ?)+$ ]]; then [[ $got != no ]]; else equal "$got" no; fi
  [[ $got == yes ]] || says "$cause"
  [[ $name != plain ]] || await 30 grep "pause image.*${images[0]}" "$work/agent.log"
  [[ $got != yes ]] || equal "$(count_probes "$work/containerd.log")" "$probes"
  [[ -n $may_ask_upstream ]] || equal "$(count_probes "$work/upstream.log")" "$asked"
  equal "$(count_probes "$work"/node[123].log)" 0
  [[ $name == talos ]] || { cri ImageService/ListImages '' && equal "$(grep -ac probe "$work/response")" 0; }
  [[ $name != k3s_wildcard ]] || manage upstream remove '*'
}

if [[ -z ${AGENT_INSIDE:-} ]]; then
  for name; do grep -q "^$name " <<<"$table" || die "there is no case $name"; done
  outside "$@"
  exit
fi

ip link set lo up
mount -t tmpfs tmpfs /run
for folder in /etc /opt /var/lib; do # containerd writes there
  mkdir -p "/run/upper$folder" "/run/work$folder"
  mount -t overlay overlay -o "lowerdir=$folder,upperdir=/run/upper$folder,workdir=/run/work$folder" "$folder"
done
rm -f /etc/resolv.conf && say 'nameserver 127.0.0.1' >/etc/resolv.conf # no name resolves
unset {HTTP,HTTPS,ALL}_PROXY {http,https,all}_proxy
layout "$work/image" 1 1 "$(go env GOARCH)"

# containerd speaks plain HTTP to localhost, so it can fall back to this upstream. That is a mesh too, and would answer a probe.
free_port && upstream=127.0.0.1:$port upstream_host=localhost:$port
free_port && upstream_peer=127.0.0.1:$port
free_port
spawn upstream "$flotilla" serve --name upstream --data "$work/upstream" --listen "$upstream" --peer-listen "$upstream_peer" \
  --gossip-listen "127.0.0.1:$port" --advertise 127.0.0.1 --log-level debug
every=(--registry-name registry.test)
mesh_start
await 30 curl -sf "http://$upstream/readyz?write" || die "the upstream is not ready; $(tail -n 5 "$work/upstream.log")"
password='a password for this check'
say "$password" >"$work/password"
cat >"$work/mesh.yaml" <<END
accounts: [{name: admin, admin: true, password: $password}, {name: machines, password: $password}, {name: team, password: $password}]
rules:
  - {who: [machines], repositories: ["**"], allow: [pull]}
  - {who: [team], repositories: ["team/**"], allow: [pull]}
upstreams: [{host: "$upstream_host", url: "http://$upstream"}]
END
manage apply -f "$work/mesh.yaml" >"$work/notes" 2>&1 || die "$(cat "$work/notes")"
free_port && ready=127.0.0.1:$port
free_port && proxy=127.0.0.1:$port proxy6="[::1]:$port"
balance "$proxy"
await 30 curl -sf "http://$proxy/readyz" || die "the proxy does not start"
if ip -6 address show dev lo | grep -q ::1; then
  spawn balancer6 "$root/bin/balancer" -listen "$proxy6" -backends "$(IFS=, && echo "${public[*]}")"
  await 30 curl -gsf "http://$proxy6/readyz" || die "the proxy for IPv6 does not start"
fi

incomplete=''
while read -r name verdicts; do
  [[ -n $name && ($# == 0 || " $* " == *" $name "*) ]] || continue
  if [[ $name == ipv6 && -z ${pid[balancer6]:-} ]]; then
    incomplete='; INCOMPLETE: this kernel has no IPv6'
    continue
  fi
  read -r -a want <<<"$verdicts"
  for major in 1 2; do
    program=CONTAINERD_$major program=${!program}
    try "$name-containerd-$major" check "$name" "${want[major - 1]}"
  done
done <<<"$table"
say "$passed passed, $failed failed$incomplete"
((failed == 0))
