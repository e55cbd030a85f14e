#!/usr/bin/env bash
# Real proxies that end TLS before a mesh of three processes, on loopback: nginx and haproxy as docs/guides/operate/proxies.md shows them,
# and set up otherwise. Through each, an upload by curl follows every Location as it is given, and a login the realm that the
# node names: without accounts, open, with accounts, and with --public-url. As root on Debian: what is missing is installed.
# An nginx with a cache must store public layers, and nothing that needed a login.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
PATH=$PATH:/usr/sbin

declare -A origin=() # https://HOST:PORT of each proxy, by name
passed=0 failed=0
host=registry.example # which curl is told to look for on loopback

# example LANGUAGE: the proxy's configuration in docs/guides/operate/proxies.md, for this mesh and $port.
example() {
  proxy_example "$1" |
    sed -e "s/a\.example:5000/${public[1]}/; s/b\.example:5000/${public[2]}/; s/c\.example:5000/${public[3]}/" \
      -e "s/listen 443 /listen 127.0.0.1:$port /; s/bind :443 /bind 127.0.0.1:$port /; s|/etc/ssl/|$work/|"
}

# nginx_start NAME EDIT, haproxy_start NAME EDIT: start the proxy as sed's EDIT changes the example.
nginx_start() {
  example nginx | sed "$2" | nginx_config "$1" >"$work/$1.conf"
  spawn "$1" nginx -e stderr -c "$work/$1.conf"
}
haproxy_start() {
  example haproxy | sed "$2" >"$work/$1.conf"
  spawn "$1" haproxy -db -f "$work/$1.conf"
}

# proxy NAME [EDIT]: starts the proxy that the name begins with.
proxy() {
  free_port
  origin[$1]=https://$host:$port
  "${1%%-*}_start" "$1" "${2:-}"
  await 10 through "${origin[$1]}/readyz" -f || die "$1 does not answer; $(tail -n 5 "$work/$1.log")"
}

# through URL FLAGS...: curl, which finds every host on loopback.
through() {
  local url=$1
  shift
  curl -sS --noproxy '*' --connect-to ::127.0.0.1: --cacert "$work/registry.crt" --max-time 20 "$@" "$url"
}

# sent NAME STATUS URL FLAGS...: asks, wants the status, and sets $next to where Location leads, which must be the proxy.
sent() {
  local name=$1 want=$2 url=$3 code
  shift 3
  code=$(through "$url" -D "$work/header" -o "$work/body" -w '%{http_code}' "${who[@]}" "$@") || return
  [[ $code == "$want" ]] || { say "$url: $code, want $want: $(head -c 300 "$work/body")" && return 1; }
  next=$(sed -n 's/\r$//; s/^[Ll]ocation: //p' "$work/header")
  case $next in
    /v2/*) next=${origin[$name]}$next ;;
    "${origin[$name]}"/v2/*) ;;
    *) say "$url: Location is '$next'" && return 1 ;;
  esac
}

# upload NAME: POST, two PATCHes and a PUT, and the blob is there.
upload() {
  local digest next
  head -c 100K /dev/urandom >"$work/content"
  digest=$(hash "$work/content")
  sent "$1" 202 "${origin[$1]}/v2/proxied/$1/blobs/uploads/" -X POST || return
  sent "$1" 202 "$next" -X PATCH -H 'Content-Type: application/octet-stream' --data-binary "@$work/content" || return
  sent "$1" 201 "$next$([[ $next == *\?* ]] && echo '&' || echo '?')digest=$digest" -X PUT || return
  through "$next" "${who[@]}" -o "$work/pulled" || return
  cmp "$work/content" "$work/pulled"
}

# login NAME ORIGIN: a client without credentials is sent to that origin, and the token that it gets there is good.
login() {
  local realm token
  realm=$(through "${origin[$1]}/v2/" -D - -o /dev/null | sed -n 's/^[Ww][Ww][Ww]-[Aa]uthenticate: Bearer realm="\([^"]*\)".*/\1/p')
  [[ $realm == "$2/v2/token" ]] || { say "$1: the realm is '$realm', want $2/v2/token" && return 1; }
  token=$(through "$realm?service=flotilla" -f "${who[@]}" | jq -er .token) || return
  through "${origin[$1]}/v2/" -f -H "Authorization: Bearer $token"
}

# stays_private PATH: after an account has read the path through the cache, a client without one is still refused.
stays_private() {
  local url=${origin[nginx-caching]}$1 code
  through "$url" -f "${who[@]}" -o /dev/null || return
  code=$(through "$url" -o /dev/null -w '%{http_code}') || return
  [[ $code == 401 ]] || { say "without a login: $code, want 401" && return 1; }
}

# is_cached PATH: the cache serves the second request.
is_cached() {
  through "${origin[nginx-caching]}$1" -f "${who[@]}" -o /dev/null || return
  through "${origin[nginx-caching]}$1" -f -o /dev/null -D "$work/header" || return
  grep -i '^x-cache: HIT' "$work/header"
}

# is_fresh PATH: the cache passes the second request on.
is_fresh() {
  through "${origin[nginx-caching]}$1" -o /dev/null || return
  through "${origin[nginx-caching]}$1" -o /dev/null -D "$work/header" || return
  grep -i '^x-cache: MISS' "$work/header"
}

# check_cache: nginx, unlike a cache that follows RFC 9111, also stores the responses to requests with credentials.
check_cache() {
  local repo path manifest blob
  proxy nginx-caching "1i proxy_cache_path $work/cache keys_zone=all:1m;
    s/proxy_buffering off;/proxy_cache all; proxy_cache_valid any 1h; add_header X-Cache \$upstream_cache_status;/"
  manage apply -f - <<<'anonymous: {pull: ["public/**"]}' >/dev/null
  layout "$work/layout" 1 1 amd64
  for repo in public/app secret/app; do manage bundle import --unsigned "$work/layout" --repo "$repo" >/dev/null; done
  manifest=$(jq -r '.manifests[0].digest' "$work/layout/index.json")
  blob=$(jq -r '.layers[0].digest' "$work/layout/blobs/${manifest/://}")
  for path in /v2/ /v2/secret/app/{"blobs/$blob","manifests/$manifest",manifests/v1,"referrers/$manifest",tags/list} /flotilla/v1/{accounts,policy,status}; do
    check "nginx-caching, $path" stays_private "$path"
  done
  check "nginx-caching, a public layer" is_cached "/v2/public/app/blobs/$blob"
  for path in /v2/public/app/{manifests/v1,"referrers/$manifest",tags/list}; do
    check "nginx-caching, $path" is_fresh "$path"
  done
}

# is_refused NAME: a client without a login cannot begin an upload through this proxy.
is_refused() {
  equal "$(through "${origin[$1]}/v2/app/blobs/uploads/" -X POST -o /dev/null -w '%{http_code}')" 401
}

# check WHAT COMMAND...: counts how it went.
check() {
  local what=$1
  shift
  if "$@" >"$work/said" 2>&1; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    say "FAILED: $what: $(tail -n 3 "$work/said")"
  fi
}

for command in curl jq openssl nginx haproxy; do need "$command" || die "$command does not install"; done
[[ -n ${FLOTILLA:-} ]] || build_all
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj "/CN=$host" -addext "subjectAltName=DNS:$host" \
  -keyout "$work/registry.key" -out "$work/registry.crt" 2>"$work/openssl.log"
cat "$work/registry.crt" "$work/registry.key" >"$work/registry.pem"
FLOTILLA_OPEN=false mesh_start --replicas 3

proxy nginx
# shellcheck disable=SC2016 # these are nginx' variables
proxy nginx-forwarded 's/X-Forwarded-Proto .*/Forwarded "proto=$scheme;host=\\"$http_host\\"";/'
proxy nginx-silent '/proxy_set_header \(Host\|X-\)/d' # its default: the Host is that of the upstream
proxy haproxy
proxy haproxy-forwarded 's/X-Forwarded-Proto .*/Forwarded proto=https/'
proxy haproxy-silent '/set-header/d'

# A silent proxy on a node's machine looks like a local client.
who=()
for name in "${!origin[@]}"; do
  [[ $name == *-silent ]] || check "$name, without accounts" is_refused "$name"
done

manage settings set open true >/dev/null
for name in "${!origin[@]}"; do check "$name, open" upload "$name"; done

openssl rand -hex 16 >"$work/secret"
manage user add ann --admin --password-stdin <"$work/secret" >/dev/null
who=(-u "ann:$(<"$work/secret")")
for name in "${!origin[@]}"; do
  check "$name, with accounts" upload "$name"
  [[ $name == *-silent ]] || check "$name, login" login "$name" "${origin[$name]}" # a silent one needs --public-url
done
check_cache

every=(--public-url "${origin[haproxy-silent]}")
for i in "${nodes[@]}"; do
  end "node$i"
  node_start "$i"
  node_ready "$i"
done
for name in "${!origin[@]}"; do
  check "$name, with --public-url" upload "$name"
  check "$name, login with --public-url" login "$name" "${origin[haproxy-silent]}"
done

for name in "${!origin[@]}"; do end "$name" || true; done
mesh_stop
say "proxies: $passed passed, $failed failed"
((failed == 0))
