#!/usr/bin/env bash
# Uses the web pages of a mesh of three nodes in two zones with Chromium: the stories below, with and without scripts and
# accounts, and the artifacts of web-artifacts.sh; then each page at the widths of a desk, a laptop and a telephone.
# .tools/webcheck says what fails a page. The pictures stay in .cache/web. As root on Debian: what is missing is installed,
# and everything else happens in a network namespace without a route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

if [[ -z ${WEBCHECK:-} ]]; then
  ((EUID == 0)) || die "run as root: the check makes a network of its own, and the clients are installed here"
  for command in chromium skopeo jq runc ss/iproute2 script/bsdutils; do need "${command%/*}" "${command#*/}"; done
  for command in cosign oras helm; do install_tool "$command"; done
  for command in buildkitd buildctl; do build_alone "$command"; done
  [[ -n ${FLOTILLA:-} ]] || build_all
  go_build "$root/.tools" -o "$work/webcheck" ./webcheck
  WEBCHECK=$work/webcheck unshare --net --mount "$0"
  exit
fi
ip link set lo up
isolate
pictures=$cache/web
rm -rf "$pictures"
mkdir -p "$pictures"/{open,account,viewer,plain,artifacts,policies}

# The ship stores only what is pulled there.
printf 'zone: ship\nweight: 0\n' >"$work/ship.yaml"
own[3]=--config=$work/ship.yaml
mesh_start --replicas 2
layout "$work/image" 2 1 amd64 arm64
layout "$work/small" 2 1 amd64

# What a story runs while its page is open.
cat >"$work/push" <<END
exec skopeo copy --quiet --all --dest-tls-verify=false "oci:$work/\$1:v1" "docker://${public[1]}/\$2"
END
cat >"$work/pull-layer" <<END
digest=\$(curl -sf -H 'Accept: */*' "http://${public[3]}/v2/\$1/manifests/\$2" | grep -oE 'sha256:[0-9a-f]{64}' | tail -n 1)
curl -sf -o "$work/layer" "http://${public[3]}/v2/\$1/blobs/\$digest"
END

# check FOLDER FLAGS... -- PATH...: opens the pages and keeps their pictures. Without a path, tells the story on its input.
check() {
  local folder=$pictures/$1 flags=()
  shift
  while [[ $1 != -- ]]; do flags+=("$1") && shift; done
  shift
  "$WEBCHECK" -out "$folder" "${flags[@]}" "http://${public[1]}" "$@"
}

bash "$work/push" image team-a/api:v1
manage pin add --zone ship --repo 'team-a/**'

say "web: a push appears by itself; its image is found, copied, deleted and put back"
# shellcheck disable=SC1111 # the quotation marks are the page's
check open -- <<END
open /images
see team-a/api
miss team-b/till
run bash $work/push small team-b/till:2.8
see team-b/till
stay
type Find an image, or paste a reference=till
press Find
see Repositories with
press team-b/till
press 2.8
see not stored yet; the first pull in this zone downloads it
run bash $work/pull-layer team-b/till 2.8
see MiB missing
see complete
stay
picture partial
press Copy ${public[1]}/team-b/till:2.8
see Copied
open /
paste Find an image, or paste a reference
press Find
see Contents
press Delete the tag…
press Delete the tag
see The tag 2.8 was deleted.
picture deleted
press Restore 2.8
see Contents
open /
see Stored in zones
see Zones and traffic
open /activity
see team-b/till:2.8 pushed
END

# carried: the bytes that node 1's connections to the ship's node have carried so far, both ways.
carried() {
  ss -OHtinp "dport = :${peer[3]##*:}" | grep "pid=${pid[node1]}," | grep -oE 'bytes_(sent|received):[0-9]+' |
    awk -F : '{ n += $2 } END { print n + 0 }'
}

# look PATH TIMES: asks for a page so often, a little more than a second apart, since a node asks others once a second at most.
look() {
  local i
  for ((i = 0; i < $2; i++)); do
    [[ $1 == - ]] || ask -sf -H 'Accept: text/html' -o "$work/page" "http://${public[1]}$1"
    sleep 1.1
  done
}

say "web: what an open page costs the link to another site"
before=$(carried)
look - 10
idle=$(($(carried) - before)) dear=''
for path in / /images/team-a/api:v1 /pins /upstreams; do
  look "$path" 1 # the first look at the latest images has more to ask
  before=$(carried)
  look "$path" 10
  bytes=$(((($(carried) - before) - idle) / 10))
  pause=$(sed -n 's/.* data-every="\([0-9]*\)".*/\1/p' "$work/page")
  say "  $path: $bytes bytes every $pause s, $((bytes * 8 / pause)) bit/s"
  ((bytes * 8 / pause <= 1000)) || dear+=" $path"
done
[[ -z $dear ]] || die "an open page costs more than 1 kbit/s:$dear"

# Text that people wrote into an image stays text.
type=application/vnd.oci.image.manifest.v1+json
ask -sf -H "Accept: $type" "http://${public[1]}/v2/team-b/till/manifests/2.8" |
  sed 's|^{|{"annotations":{"<img src=x onerror=alert(1)>":"<script>alert(2)</script>"},|' >"$work/hostile.json"
ask -sf -X PUT -H "Content-Type: $type" --data-binary "@$work/hostile.json" "http://${public[1]}/v2/team-b/till/manifests/2.9"

say "web: the same without scripts"
check plain -scripts=false -- <<END
open /images
see team-b/till
type Find an image, or paste a reference=${public[1]}/team-b/till:2.9
press Find
see MiB missing
see <script>alert(2)</script>
press Prefetch now to ship
see The download to this zone was requested.
press Delete the tag…
press Delete the tag
see The tag 2.9 was deleted.
press Restore 2.9
see Contents
see Tag history
picture image
open /
see Stored in zones
press Activity
see team-b/till:2.8 pushed
press Pins
see team-a/**
press Integrations
see flotilla upstream add
press Access
see flotilla user add
END

say "web: an open page shows that the zone has fetched it"
check open -- <<END
open /images/team-b/till:2.9
see Attachments
miss missing
miss not stored
END

check open -- / /images /images/team-b/till /images/team-a/api:v1 /images/team-b/till:2.9 /activity /pins /upstreams /access

# shellcheck source=deploy/test/web/web-artifacts.sh
source "$root/deploy/test/web/web-artifacts.sh"

say "web: space, quotas, retention and webhooks"
free_port # nobody listens there, so a webhook with events fails
manage apply -f - <<END
quotas:
  - {repositories: ["platform-engineering/**", "charts/**"], bytes: 10GiB}
  - {repositories: ["team-a/**"], bytes: 4400KiB}
retention:
  - {repositories: ["platform-engineering/**"], tags: ["pr-*"], newest: 1}
  - {repositories: ["platform-engineering/**", "team-a/**"], newest: 10, for: 90d, untagged: 7d}
webhooks:
  - {name: deploy-production, url: "http://127.0.0.1:$port/hook/token", repositories: ["platform-engineering/**"], events: [tagged, untagged]}
  - {name: scan, url: "http://127.0.0.1:$port", repositories: ["models/**"], format: distribution}
END
bash "$work/push" small "$app:pr-$commit"
manage tag "$app:1.9.0" pr-2
manage rm "$app:cache-index" --yes
check policies -- <<END
open /space
see platform-engineering/**
press $app
see flotilla rm --untagged $app
open /retention
see $app:pr-$commit
open /webhooks
see deploy-production
see refused
miss token
END
check policies -- /space "/space/$app" "/images/$app" /retention /webhooks

say "web: an open page says when its node does not answer"
check open -- <<END
open /images
see team-b/till
run kill -STOP ${pid[node1]}
see The node does not answer
run kill -CONT ${pid[node1]}
miss The node does not answer
see team-b/till
END
await 30 voters 1 || die "node 1 does not take writes again; $(tail -n 5 "$work/node1.log")"

manage upstream add registry.example --offline
manage user add ann --admin --password-stdin <<<'a password of ann'
manage user add bob --password-stdin <<<'a password of bob'
printf 'rules: [{who: [bob], repositories: ["team-b/**"], allow: [pull, list]}]\n' >"$work/policy.yaml"
manage apply -f "$work/policy.yaml"

say "web: logins, and what a viewer sees"
for scripts in true false; do
  check viewer -scripts=$scripts -- <<END
open /images/team-b/till:2.8
see Password
type Name=bob
type Password=a password of bob
enter
see Contents
miss Delete the tag
press Images
see team-b/till
miss team-a
miss Access
picture images-$scripts
press Log out
see Log in to see the nodes
END
done
say "web: an open page follows the end of its login"
cat >"$work/log-out" <<END
FLOTILLA_SERVER=http://${public[1]} FLOTILLA_SECRET_FILE=$work/data/1/mesh.secret exec "$flotilla" token revoke-all
END
check viewer -- <<END
open /login?to=/images
type Name=bob
type Password=a password of bob
enter
see team-b/till
run bash $work/log-out
see Password
END

say "web: sites, of which one runs and one has not enrolled"
manage edge add shop-1 --label ring=1 --allow 'team-b/**' >"$work/token"
manage edge add shop-2 --label ring=2 --allow 'team-b/**' --window 22:00-06:00 --budget 2GiB >/dev/null
manage pin add --site 'shop-*' --repo 'team-b/**' --tag 2.8
spawn shop "$flotilla" serve --name till --data "$work/data/shop" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
  --gossip-listen 127.0.0.1:0 --edge-of "http://${public[1]}" --edge-token-file "$work/token"
manage where team-b/till:2.8 --site shop-1 --wait 2m
check account -scripts=false -- <<END
open /login?to=/images
type Name=ann
type Password=a password of ann
enter
press Fleet
see shop-2
press 1 complete
miss shop-2
press shop-1
see team-b/till:2.8
open /sites
type Labels=ring=2
press Show
see shop-2
miss shop-1
END
check account -login 'ann:a password of ann' -- /sites /sites/shop-1 /sites/shop-2

say "web: the header with all of its links, and long names of host and account"
manage user add maximiliane.mustermann-operations --admin --password-stdin <<<'a password of max'
"$WEBCHECK" -out "$pictures/account" -login 'maximiliane.mustermann-operations:a password of max' \
  "http://registry.production.example.localhost:${public[1]##*:}" /images

check open -- /login
check account -login 'ann:a password of ann' -- / '/images?q=api' /images/team-a/api /images/team-a/api:v1 /activity /pins /upstreams '/access?who=bob&what=team-b/till'
say "web: the pictures are in $pictures"
