#!/usr/bin/env bash
# People log in with Chromium through a real OpenID provider (sso-provider.mjs), behind a balancer that gives every request to
# the next of three nodes. Docker then pushes with a password from the pages: while the provider runs, after it has stopped and
# a node has restarted, and not after a revocation. A node without a quorum takes it for pulls. The pictures stay in
# .cache/sso. As root on Debian: what is missing is installed, and everything else happens in a network namespace
# without a route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

library=$CHECK_CACHE/tools/$oidc_provider
if [[ ${1:-} != apart ]]; then
  ((EUID == 0)) || die "run as root: clients are installed, a Docker engine is started and a network is made"
  for command in chromium curl jq openssl node/nodejs npm ip/iproute2 unshare/util-linux; do need "${command%/*}" "${command#*/}"; done
  install docker
  [[ -d $library/node_modules/oidc-provider ]] || npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$library" "$oidc_provider"
  build_balanced
  go_build "$root/.tools" -o "$root/bin/" ./webcheck
  trap - EXIT
  rmdir "$work"
  exec unshare --net --mount "$0" apart
fi

unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY all_proxy
ip link set lo up
ip address add 192.0.2.1/32 dev lo # docker would skip TLS verification on loopback
printf '127.0.0.1 localhost\n192.0.2.1 registry.test id.test\n' >"$work/hosts"
mount --bind "$work/hosts" /etc/hosts
isolate
pictures=$cache/sso
rm -rf "$pictures"
mkdir -p "$pictures"
free_port && host=registry.test:$port
free_port && issuer=https://id.test:$port

# Nodes know the provider's authority only from the section "login".
authority registries
authority company
certificate registries registry.test serverAuth DNS:registry.test
certificate company id.test serverAuth DNS:id.test
openssl rand -hex 24 >"$work/client.secret"
cat >"$work/people.json" <<END
{
  "ann": {"email": "Ann.Andersen@example.com", "email_verified": true, "groups": ["staff", "team-a"]},
  "pat": {"email": "pat@example.com", "email_verified": true, "groups": ["staff", "platform"]},
  "eve": {"email": "pat@example.com", "email_verified": false, "groups": ["staff"]},
  "guest": {"email": "guest@example.org", "email_verified": true, "groups": []}
}
END
ann=ann.andersen@example.com
cp "$root/deploy/test/web/sso-provider.mjs" "$work"
ln -s "$library/node_modules" "$work/node_modules"

start_provider() {
  spawn provider node "$work/sso-provider.mjs" "$work" 192.0.2.1 "$issuer" "https://$host/login/sso/callback"
  await 60 curl -sf --cacert "$work/company.crt" "$issuer/.well-known/openid-configuration" || die "the provider does not answer; $(<"$work/provider.log")"
}

# browse FLAGS...: tells the story on its input in a new browser.
browse() { "$root/bin/webcheck" -out "$pictures" -provider "${issuer#https://}" "$@" "https://$host"; }

# sign_in EMPLOYEE: the steps of a story from the login page through the provider's.
sign_in() { printf 'press Log in with id.test\ntype Employee=%s\npress Sign in\n' "$1"; }

docker_login() { docker login -u "$ann" --password-stdin "$host" <"$work/$1.secret"; }
docker_push() { docker tag made "$host/$1" && docker push --quiet "$host/$1"; }

# refused TEXT COMMAND...: the command must fail, and say the text.
refused() {
  ! "${@:2}" >"$work/refusal" 2>&1 || die "not refused: ${*:2}"
  grep -qi "$1" "$work/refusal" || die "${*:2} does not say \"$1\": $(<"$work/refusal")"
}

await_writes() {
  local node
  for node in "${nodes[@]}"; do await 60 ask -sf "http://${public[node]}/readyz?write" || die "node $node takes no writes"; done
}

start_provider
every=(--public-url "https://$host" --audit-log -)
mesh_start --replicas 3
balance "192.0.2.1:${host#*:}" -tls-cert "$work/registry.test.crt" -tls-key "$work/registry.test.key"
await 10 curl -sf --cacert "$work/registries.crt" "https://$host/readyz" || die "the balancer does not answer"
cat >"$work/mesh.yaml" <<END
login:
  issuer: $issuer
  client: flotilla
  secretFrom: {file: client.secret}
  caFrom: {file: company.crt}
  groups: groups
  who: ["group:staff"]
  admins: [platform]
rules:
  - {who: ["group:team-a"], repositories: ["team-a/**"], allow: [pull, push, list]}
END
manage apply -f "$work/mesh.yaml"
equal "$(curl -s -o /dev/null -w '%{http_code}' "http://${public[2]}/v2/_catalog")" 401

say "sso: the first user logs in, is no administrator, and makes two passwords"
browse <<END
open /account
look login
$(sign_in ann)
see Passwords for docker
see team-a
miss Upstreams
type Name of the new password=laptop
press Create a password
see shown only once
save $work/laptop.secret
look password
press Continue
type Name of the new password=build server in the basement
press Create a password
see shown only once
save $work/server.secret
press Continue
see laptop
miss flp_
look account
END

say "sso: docker pushes what the group may"
SSL_CERT_FILE=$work/registries.crt own_engine
recipe "$work/image"
DOCKER_BUILDKIT=0 docker build --quiet -t made "$work/image" >/dev/null
docker_login laptop
docker_push team-a/app:v1
refused denied docker_push team-b/app:v1

say "sso: an administrator by group, an unverified address, and a guest"
browse <<END
open /login?to=/access
$(sign_in pat)
see $ann
END
for story in 'eve/has not verified' 'guest/may not use this registry'; do
  browse -refusals <<END
open /login
$(sign_in "${story%/*}")
see ${story#*/}
picture refused-${story%/*}
END
done

say "sso: the password works without the provider, also at a node that starts meanwhile"
end provider || true
end node2
node_start 2
await_writes
docker logout "$host"
docker_login laptop
docker_push team-a/app:v2
refused 'identity provider' curl -sS --fail-with-body -H 'Accept: text/html' "http://${public[2]}/login/sso"
manage status --server "http://${public[2]}" >"$work/status" || true
grep 'identity provider' "$work/status" || die "the status does not mention the provider"

say "sso: the provider is back with new keys; a login keeps the passwords, and the page revokes one"
start_provider
await 60 curl -sf -H 'Accept: text/html' "http://${public[2]}/login/sso" || die "node 2 does not find the provider again"
browse <<END
open /account
$(sign_in ann)
see laptop
run docker push --quiet $host/team-a/app:v2
press Revoke laptop
miss laptop
see build server
END
refused unauthorized docker_push team-a/app:v3
docker_login server
docker_push team-a/app:v3

say "sso: a node that is cut off takes the password for pulls, and refuses logins through the provider"
end node2
end node3
asking=(--user "$ann:$(<"$work/server.secret")")
walk "${public[1]}" team-a/app v3 >/dev/null
asking=()
cookie=$(curl -sf -D - -H 'Accept: text/html' "http://${public[1]}/login/sso" | grep -oE 'flotilla-login-[^;]+')
state=${cookie%%=*}
refused 'needs a quorum' curl -sS --fail-with-body -H 'Accept: text/html' -H "Cookie: $cookie" "http://${public[1]}/login/sso/callback?code=x&state=${state##*-}"
node_start 2
node_start 3
await_writes

say "sso: an administrator revokes the other, and removes the account"
manage user revoke "$ann"
refused unauthorized docker_push team-a/app:v4
manage user remove "$ann" --yes
equal "$(manage user list --json | jq -c '[.accounts[] | [.name, .admin]]')" '[["pat@example.com",true]]'

manage get --all >"$work/export.log"
! grep -F -f <(grep -h . "$work"/{client,laptop,server}.secret) "$work"/{node?,export}.log || die "a log or the export has a secret"
grep -h '"action":"login"' "$work"/node?.log | grep -F "\"account\":\"$ann\"" | grep -q '"issuer"' || die "the audit log lacks the login"
say "sso: ok; the pictures are in $pictures"
