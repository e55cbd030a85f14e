#!/usr/bin/env bash
# A mesh of three behind a round-robin balancer trusts an external token server, .tools/tokenserver. docker, containerd and skopeo
# get exactly the scopes that its tokens name. A table of tokens and requests gets the same answers from the mesh as from CNCF
# distribution 2.8 and 3. An edge site, a mirroring mesh and the commands keep working, also while the token server is down.
# Distribution 2.8 is then taken over as docs/guides/access/token-server.md describes. As root on Debian: what is missing is installed. Everything else
# happens in a network and mounts of the check's own.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

tools=(containerd ctr registry)
tokenserver=$root/bin/tokenserver

if [[ -z ${TOKEN_SERVER_INSIDE:-} ]]; then
  ((EUID == 0)) || die "run as root: the check makes a network of its own, and the clients are installed here"
  for command in curl jq openssl ip/iproute2 unshare/util-linux; do need "${command%/*}" "${command#*/}"; done
  for name in skopeo docker "${tools[@]}"; do install "$name" || die "$name does not install"; done
  unpack_old_registry
  build_balanced
  go_build "$root/.tools" -o "$tokenserver" ./tokenserver
  TOKEN_SERVER_INSIDE=1 unshare --net --mount --pid --fork --mount-proc "$0" # whatever a failed check leaves running ends with it
  exit
fi

# make_keys: "server" signs the tokens of clients, with RSA as GitLab does. "leaf" has a certificate from it. "listed" is in the
# JWKS. "stranger" has a certificate from another authority.
make_keys() {
  local name
  openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=server -keyout "$work/server.key" -out "$work/server.crt" 2>"$work/openssl.log"
  authority listed
  authority others
  certificate server leaf clientAuth
  certificate others stranger clientAuth
  cat "$work/others.crt" >>"$work/stranger.crt"
  for name in server listed leaf stranger; do # libtrust does not read PKCS #8
    openssl pkey -traditional -in "$work/$name.key" -out "$work/traditional.key"
    mv "$work/traditional.key" "$work/$name.key"
  done
  mint -key "$work/listed" -form jwk | jq -R '{keys: [split(".")[0] | gsub("-"; "+") | gsub("_"; "/") | @base64d | fromjson | .jwk]}' >"$work/keys.json"
  cat "$work/server.crt" "$work/listed.crt" >"$work/both.crt" # distribution 2 has no jwks
}

# mint FLAGS... SCOPE...: prints a token. By default it carries its certificate, which both versions of distribution accept.
mint() { "$tokenserver" -key "$work/server" -form x5c "$@"; }

# start_token_server [KEY]
start_token_server() {
  cat >"$work/rules.json" <<'END'
{
  "": {"public/app": ["pull"]},
  "ann:ann-password": {
    "team/app": ["*"], "public/app": ["*"], "private/app": ["*"], "catalog": ["*"],
    "team/docker": ["pull", "push"], "team/containerd": ["pull", "push"], "team/skopeo": ["pull", "push"]
  },
  "root:root-password": {"team/app": ["pull"]}
}
END
  spawn tokenserver "$tokenserver" -key "$work/${1:-server}" -listen "$auth" -rules "$work/rules.json"
  await 30 curl -s "http://$auth/auth"
}

# trust FIELDS...: applies the section, with these fields for its keys.
trust() {
  printf '%s\n' tokenServer: "  realm: http://$auth/auth" '  service: Docker registry' '  issuer: Acme auth server' "${@/#/  }" >"$work/mesh.yaml"
  manage apply -f "$work/mesh.yaml"
}

# start_distribution NAME PROGRAM ADDRESS KEYS
start_distribution() {
  cat >"$work/$1.yml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: $work/$1}, delete: {enabled: true}}
http: {addr: "$3", secret: check}
auth:
  token: {realm: "http://$auth/auth", service: Docker registry, issuer: Acme auth server, $4}
END
  OTEL_TRACES_EXPORTER=none spawn "$1" "$2" serve "$work/$1.yml"
  await 60 curl -s "http://$3/v2/"
}

# stock ADDRESS: pushes the images that the checks read.
stock() {
  local repo token
  for repo in team/app public/app private/app; do
    token=$(mint "repository:$repo:*")
    skopeo copy -q --preserve-digests --dest-tls-verify=false --dest-registry-token "$token" "oci:$work/image:v1" "docker://$1/$repo:v1"
  done
}

# Each client pulls a repository as a user, who is empty for an anonymous client, and pushes what it last pulled from team/app.

docker_as() { if [[ -n $1 ]]; then docker login -u "$1" --password-stdin "$host" <<<"$1-password"; else docker logout "$host"; fi; }
docker_pull() { docker_as "$1" && docker pull "$host/$2:v1" | grep -F "$image"; }
docker_push() { docker_as "$1" && docker tag "$host/team/app:v1" "$host/$2:v2" && docker push "$host/$2:v2"; }

own_ctr() { ctr -a "$work/containerd.sock" "$@"; }
containerd_pull() {
  own_ctr content fetch --plain-http ${1:+--user "$1:$1-password"} "$host/$2:v1" >/dev/null && own_ctr images list "name==$host/$2:v1" | grep -F "$image"
}
containerd_push() { own_ctr images push --local --plain-http ${1:+--user "$1:$1-password"} "$host/$2:v2" "$host/team/app:v1" >/dev/null; }

skopeo_pull() {
  skopeo copy -q --src-tls-verify=false ${1:+--src-creds "$1:$1-password"} "docker://$host/$2:v1" "oci:$work/pulled:v1" && grep -F "$image" "$work/pulled/index.json"
}
skopeo_push() { skopeo copy -q --dest-tls-verify=false ${1:+--dest-creds "$1:$1-password"} "oci:$work/pulled:v1" "docker://$host/$2:v2"; }

# refused PATTERN COMMAND...: the command fails, and says why in such words.
refused() {
  if "${@:2}" >"$work/refused" 2>&1; then say "was not refused: ${*:2}" && return 1; fi
  grep -qiE "$1" "$work/refused" || { say "not refused with $1: ${*:2}: $(<"$work/refused")" && return 1; }
}

# check_client CLIENT: the token server's root may only pull, although the mesh's root is an administrator.
check_client() {
  local denied='has not granted|insufficient_scope|denied|unauthorized|authentication required'
  "$1_pull" ann team/app
  "$1_push" ann "team/$1"
  walk "${public[2]}" "team/$1" v2 | grep -F "blob $layer_digest"
  manage history "team/$1" | grep -F token:ann
  refused "$denied" "$1_push" ann other/app
  "$1_pull" root team/app
  refused "$denied" "$1_push" root team/app
  refused "$denied" "$1_pull" root private/app
  "$1_pull" '' public/app
  refused "$denied" "$1_push" '' public/app
  refused "$denied" "$1_pull" '' private/app
  refused '401|unauthorized|invalid username' "$1_pull" nobody team/app
  say "3 pulls and a push granted; 3 pushes, 2 pulls and an unknown user refused" >"$work/summary"
}

check_delete() {
  refused 'has not granted|401' skopeo delete --tls-verify=false --creds root:root-password "docker://$host/team/app:v1"
  skopeo copy -q --dest-tls-verify=false --dest-creds ann:ann-password "oci:$work/doomed:v1" "docker://$host/team/app:doomed"
  skopeo delete --tls-verify=false --creds ann:ann-password "docker://$host/team/app:doomed"
  equal "$(ask -s -o /dev/null -w '%{http_code}' "http://$host/v2/team/app/manifests/doomed")" 404
  say "skopeo deletes with the scope, and not without" >"$work/summary"
}

# verdict STATUS REGISTRIES METHOD PATH MINT-ARGUMENTS...: the mesh and the named versions of distribution answer one token with the status.
verdict() {
  local token name got
  token=$(mint "${@:5}")
  for name in mesh $2; do
    got=$(curl -sS -o "$work/answer" -w '%{http_code}' -X "$3" -H "Accept: $accept" -H "Authorization: Bearer $token" "http://${registries[$name]}/v2/$4")
    [[ $got == "$1" ]] || say "$name: $3 $4 with ${*:5}: $got, want $1: $(head -c 200 "$work/answer")" >>"$work/differences"
  done
  rows=$((rows + 1))
}

check_verdicts() {
  local rows=0 both='v2 v3' manifest=team/app/manifests/v1 pull=repository:team/app:pull absent scope
  local mount="team/mounted/blobs/uploads/?mount=$layer_digest&from=private/app" push=repository:team/mounted:pull,push
  absent=team/app/manifests/$(hash /dev/null)
  : >"$work/differences"

  verdict 200 "$both" GET $manifest $pull
  verdict 200 v2 GET $manifest -form libtrust $pull
  verdict 200 v3 GET $manifest -form thumbprint $pull
  verdict 200 "$both" GET $manifest -key "$work/listed" -form libtrust $pull
  verdict 200 "$both" GET $manifest -key "$work/listed" -form jwk $pull
  verdict 200 "$both" GET $manifest -key "$work/leaf" $pull
  verdict 200 v3 GET $manifest -audience 'other,Docker registry' $pull
  verdict 200 "$both" GET $manifest -ttl -5s -delay -1h $pull
  verdict 200 "$both" GET $manifest -delay 50s $pull
  verdict 200 "$both" GET $manifest -subject '' $pull

  verdict 401 "$both" GET $manifest -audience other $pull
  verdict 401 "$both" GET $manifest -audience one,other $pull
  verdict 401 "$both" GET $manifest -issuer other $pull
  verdict 401 "$both" GET $manifest -ttl -70s -delay -1h $pull
  verdict 401 "$both" GET $manifest -delay 5m $pull
  verdict 401 "$both" GET $manifest -key "$work/leaf" -form libtrust $pull
  for form in none hmac; do verdict 401 "$both" GET $manifest -form "$form" $pull; done
  for form in libtrust thumbprint jwk x5c; do verdict 401 "$both" GET $manifest -key "$work/stranger" -form "$form" $pull; done

  verdict 200 "$both" GET ''
  for scope in 'repository:team/app:*' 'repository(plugin):team/app:pull'; do verdict 200 "$both" GET $manifest "$scope"; done
  for scope in '' repository:team/app:{,push,delete} repository:{team,'team/*','*',team/app/x}:pull 'registry:catalog:*' registry:team/app:pull; do
    verdict 401 "$both" GET $manifest -subject root "$scope"
  done
  for path in team/app/tags/list "team/app/blobs/$layer_digest"; do
    verdict 200 "$both" GET "$path" $pull
    verdict 401 "$both" GET "$path" repository:private/app:pull
  done
  for scope in repository:team/app:{'pull,push','*'} "$pull repository:team/app:push"; do verdict 202 "$both" POST team/app/blobs/uploads/ "$scope"; done
  for scope in repository:team/app:{pull,push,'pull,delete'}; do verdict 401 "$both" POST team/app/blobs/uploads/ "$scope"; done
  verdict 401 "$both" PUT $manifest $pull
  verdict 401 "$both" POST "$mount" $push
  verdict 401 "$both" POST "$mount" repository:private/app:pull
  verdict 201 "$both" POST "$mount" $push repository:private/app:pull
  for scope in repository:team/app:{delete,'*'}; do verdict 404 "$both" DELETE "$absent" "$scope"; done
  verdict 401 "$both" DELETE "$absent" repository:team/app:pull,push
  verdict 202 "$both" DELETE "team/mounted/blobs/$layer_digest" repository:team/mounted:delete
  verdict 200 "$both" GET _catalog 'registry:catalog:*'
  for scope in registry:catalog:{,pull} 'repository:catalog:*'; do verdict 401 "$both" GET _catalog "$scope"; done

  diff /dev/null "$work/differences"
  say "$rows requests get the answers of distribution; 3 of them use what only one of its versions supports" >"$work/summary"
}

check_limits() {
  manage apply -f - <<<'{immutable: [{repositories: [team/app], tags: [v1]}], quotas: [{repositories: [team/skopeo], bytes: 1KiB}]}'
  local copy=(skopeo copy -q --dest-tls-verify=false --dest-creds ann:ann-password "oci:$work/doomed:v1")
  refused immutable "${copy[@]}" "docker://$host/team/app:v1"
  refused quota "${copy[@]}" "docker://$host/team/skopeo:large"
  say "immutable tags and quotas hold against tokens" >"$work/summary"
}

# start_other NAME ADDRESS FLAGS...: starts a mesh of one node.
start_other() {
  local peer_port
  free_port && peer_port=$port && free_port
  spawn "$1" "$flotilla" serve --name "$1" --data "$work/data/$1" --listen "$2" --peer-listen "127.0.0.1:$peer_port" \
    --gossip-listen "127.0.0.1:$port" --advertise 127.0.0.1 "${@:3}"
  await 60 curl -sf "http://$2/readyz?write" || die "$1 is not ready; $(tail -n 5 "$work/$1.log")"
}

check_mirror() {
  FLOTILLA_SERVER=http://$mirror FLOTILLA_SECRET_FILE=$work/data/mirror/mesh.secret \
    "$flotilla" upstream add '*' --url "http://$host" --allow '**' --username root --password-stdin <<<root-password
  serves "$mirror" team/app "$work/image" v1
  refused ': 40[134] ' walk "$mirror" private/app v1
  say "another mesh mirrors what its account at the token server may pull" >"$work/summary"
}

is_sync_current() { manage sync status --json | jq -e '.syncs[0].state == "current"'; }

check_copy() {
  rm -r "$work/v2/docker/registry/v2/repositories/team/mounted" # listed in the catalog, although it has no manifests
  manage upstream add "$old" --url "http://$old" --username ann --password-stdin <<<ann-password
  manage sync add --all "$old"
  await 120 is_sync_current || { manage sync status && return 1; }
  manage upstream take-over "$old"
  trust 'rootCertBundleFrom: {file: server.crt}' "repositoryPrefix: ${old/:/_}"
  say "distribution 2.8 is copied with an account of its token server, and taken over" >"$work/summary"
}

# check_old_name CLIENT: the mesh answers at the address of the old registry.
check_old_name() {
  local mesh_host=$host host=$old
  "$1_pull" ann team/app
  "$1_push" ann "team/$1"
  manage history "${old/:/_}/team/$1" | grep -F token:ann
  refused 'denied|insufficient_scope|not granted' "$1_pull" root private/app
  host=$mesh_host
  refused 'denied|insufficient_scope|do not cover' "$1_pull" ann team/app
  say "pulls and pushes under the old name; the mesh's own repository of that name is refused" >"$work/summary"
}

check_cut_off() {
  local token
  token=$(mint -key "$work/listed" repository:team/app:pull)
  asking=(-H "Authorization: Bearer $token")
  await 120 serves "${public[1]}" team/app "$work/image" v1
  refused ': 401 ' walk "${public[1]}" private/app v1
  say "a node that restarts without a quorum grants the scope of a new token, and no other" >"$work/summary"
}

check_rotation() {
  trust 'rootCertBundleFrom: {file: listed.crt}'
  skopeo_pull ann team/app
  refused 'unknown key' skopeo inspect --tls-verify=false --registry-token "$(mint -form libtrust repository:team/app:pull)" "docker://$host/team/app:v1"
  say "after flotilla apply, the new key is accepted and the old one refused" >"$work/summary"
}

# check_outage: the commands use the mesh's account, whose password the token server does not know.
check_outage() {
  local as_root=(env "FLOTILLA_SERVER=http://root:mesh-password@$host" "$flotilla") token
  token=$(mint -key "$work/listed" repository:team/app:pull)
  refused 'connection refused' skopeo_pull ann team/app
  skopeo inspect --tls-verify=false --registry-token "$token" "docker://$host/team/app:v1" | grep -F "$image"
  tar -C "$work/doomed" -cf "$work/doomed.tar" .
  "${as_root[@]}" bundle import --unsigned --repo imported/app "$work/doomed.tar"
  "${as_root[@]}" tag imported/app:v1 stable
  "${as_root[@]}" inspect imported/app:stable
  "${as_root[@]}" backup "$work/backup.tar"
  "${as_root[@]}" rm --yes imported/app:stable
  "${as_root[@]}" restore --yes --repo imported/app "$work/backup.tar"
  serves "$host" imported/app "$work/doomed" stable
  say "without the token server, an issued token pulls; bundle import, tag, inspect, backup, rm and restore work" >"$work/summary"
}

check_site() {
  await 120 serves "$site" private/app "$work/image" v1
  refused ': 40[134] ' walk "$site" team/app v1
  equal "$(grep -c _site "$work/tokenserver.log" || true)" 0
  say "an edge site pulls what it may, and never contacts the token server" >"$work/summary"
}

isolate
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY all_proxy
for name in "${tools[@]}"; do install_tool "$name"; done
ip link set lo up
mount -t tmpfs run /run # hides the sockets of this machine's containerd and Docker
declare -A registries
for name in mesh v2 v3; do free_port && registries[$name]=127.0.0.1:$port; done
free_port && auth=127.0.0.1:$port
free_port && mirror=127.0.0.1:$port
free_port && site=127.0.0.1:$port
host=${registries[mesh]}

mesh_start --replicas 3
balance "$host"
await 10 curl -sf "http://$host/readyz" || die "the balancer does not answer"
layout "$work/image" 1 1 "$(go env GOARCH)"
layout "$work/doomed" 1 1 "$(go env GOARCH)"
image=$(jq -r '.manifests[0].digest' "$work/image/index.json")
layer_digest=$(jq -r '.layers[0].digest' "$work/image/blobs/sha256/${image#*:}")

{
  make_keys
  start_token_server
  manage user add root --admin --password-stdin <<<mesh-password
  trust 'rootCertBundleFrom: {file: server.crt}' 'jwksFrom: {file: keys.json}'
  start_distribution v2 "$old_registry" "${registries[v2]}" "rootcertbundle: $work/both.crt"
  start_distribution v3 registry "${registries[v3]}" "rootcertbundle: $work/server.crt, jwks: $work/keys.json"
  for name in mesh v2 v3; do stock "${registries[$name]}"; done
  manage edge add site --allow 'private/**' >"$work/site.token"
} >"$work/setup.log"

asking=(--user root:mesh-password)
try verdicts check_verdicts
end v3 || true

own_engine || die "dockerd does not start"
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >"$work/containerd.toml"
spawn containerd containerd --config "$work/containerd.toml" --root "$work/containerd" --state "$work/containerd-state" --address "$work/containerd.sock"
await 60 own_ctr version || die "containerd does not start; $(tail -n 5 "$work/containerd.log")"
for name in docker containerd skopeo; do try "$name" check_client "$name"; done
try delete check_delete
try limits check_limits

start_other mirror "$mirror"
try mirror check_mirror
end mirror
start_other site "$site" --edge-of "http://$host" --edge-token-file "$work/site.token"
try site check_site
end site

old=${registries[v2]} # distribution 3 refuses the key IDs that the token server gives to clients
try copy check_copy
end v2 || true
spawn old-name "$root/bin/balancer" -listen "$old" -backends "$(IFS=, && echo "${public[*]}")"
await 10 curl -sf "http://$old/readyz" || die "the balancer does not answer at the old address"
for name in docker containerd skopeo; do try "old-name-$name" check_old_name "$name"; done
for name in dockerd containerd old-name; do end "$name" || true; done

end tokenserver || true
start_token_server listed
try rotation check_rotation
end tokenserver || true
try outage check_outage
end balancer
for name in node3 node2 node1; do end "$name" KILL || true; done
node_start 1
try cut-off check_cut_off
mesh_stop
say "token-server: $passed passed, $failed failed"
((failed == 0))
