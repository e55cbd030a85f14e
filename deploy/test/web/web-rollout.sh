#!/usr/bin/env bash
# Follows one release through 40 sites with Chromium, at the widths of a desk and a telephone. Each site is a real node. It takes
# eight minutes, because a site counts as offline only after six. The pictures stay in .cache/web/rollout. As root on Debian: what
# is missing is installed, and everything else happens in a network namespace without a route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/web/browser.sh
source "$(dirname "$0")/browser.sh"

prepare_browser rollout
mkdir -p "$pictures"

# browse: follows the story on its input as the administrator.
browse() { "$WEBCHECK" -out "$pictures" -login 'ann:a password of ann' "http://registry.localhost:${public[1]##*:}"; }

# start_shop NUMBER: enrols a shop. Ring 1 has the first four, and ring 2 the next twelve.
start_shop() {
  local name ring=$((1 + ($1 > 4) + ($1 > 16)))
  printf -v name 'shop-%02d' "$1"
  manage edge add "$name" --label "ring=$ring" --allow 'pos/**' >"$work/$name.token" 2>>"$work/enrol.log"
  spawn "$name" "$flotilla" serve --name till --data "$work/data/$name" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
    --gossip-listen 127.0.0.1:0 --edge-of "http://${public[1]}" --edge-token-file "$work/$name.token"
}

# await_centre FILTER COMMAND...: waits until jq's filter is true of a command's output, whatever its exit code.
await_centre() {
  local deadline=$((SECONDS + 480))
  until [[ $(manage "${@:2}" --json 2>/dev/null | jq "$1") == true ]]; do
    ((SECONDS < deadline)) || die "the centre never says $1: $(manage "${@:2}")"
    sleep 2
  done
}

mesh_start
push_new pos/till:2.7 1 amd64
manage tag pos/till:2.7 stable
push_new staging/till:2.8 4 amd64
manage user add ann --admin --password-stdin <<<'a password of ann'
manage pin add --site 'shop-*' --repo 'pos/**' --tag stable
where=(where pos/till:stable --site 'shop-*')

say "web: 40 shops serve the old release; two are switched off, two have thin links, and one downloads only later"
for i in 23 37; do start_shop "$i"; done
manage "${where[@]}" --wait 2m
for i in 23 37; do end "shop-$i"; done
await_centre '.counts.offline == 2' edge list
for i in {1..22} {24..36} {38..40}; do start_shop "$i"; done
manage "${where[@]}" --wait 5m
manage edge set shop-11 --rate 20KiB
manage edge set shop-29 --rate 12KiB
manage edge set shop-34 --window "$(date -u -d '+3 hours' +%H):00-$(date -u -d '+7 hours' +%H):00"
manage edge pause 'shop-*'

say "web: the release is promoted on its page, and staged"
browse <<END
open /images/pos/till:stable
see complete at 40 of 40 sites
open /images/staging/till:2.8
type New tag=pos/till:stable
enter
see This tag is pinned for 40 sites
look promote
press Promote the image
see complete at 0 of 40 sites
END
manage tag pos/till:stable 2.8
await_centre '.staged == 35' "${where[@]}"

say "web: two rings switch, and the thin links show their progress"
for ring in 1 2; do manage edge resume 'shop-*' --label "ring=$ring"; done
await_centre '.complete == 15 and ([.rollout.stragglers[].missingBytes | select(. > 0 and . < 4000000)] | length == 2)' "${where[@]}"
browse <<END
open /images/pos/till:stable
see 15 serving
see 20 staged
see 2 downloading
see 1 waiting
see 2 unreachable
look rollout
press shop-11
see Incomplete tags
look straggler
open /
see 20 staged
see shop-23
look overview
press Fleet
see 2.7, desired 2.8
look sites
press Releases
see 15 serving
look releases
open /pins
see Pins for sites
look pins
open /audit?text=shop-34
see window
look audit
END

say "web: the rest follows, and a deletion would name all of them"
manage edge set 'shop-*' --rate 0 --window ''
manage edge resume 'shop-*'
await_centre '.complete == 38' "${where[@]}"
browse <<END
open /images/pos/till:stable
press Delete the tag…
see 40 sites would lose 1 tag immediately
look delete
press Cancel
see complete at 38 of 40 sites
END
say "web: the pictures are in $pictures"
