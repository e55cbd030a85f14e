#!/usr/bin/env bash
# Checks with Chromium that a form acts on what its fields say, and only once, and that an open page stays up to date under the
# focus. The pictures stay in .cache/web/forms. As root on Debian: what is missing is installed, and everything else happens in a
# network namespace without a route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/web/browser.sh
source "$(dirname "$0")/browser.sh"

prepare_browser forms
mkdir -p "$pictures"

# browse NAME: follows the story on its input as that user.
browse() { "$WEBCHECK" -out "$pictures" -login "$1:a password of $1" "http://registry.localhost:${public[1]##*:}"; }

# expect_paused NAME...: fails unless exactly these sites are paused.
expect_paused() {
  local paused
  paused=$(manage edge list --state paused --json | jq -r '[.sites[].name] | join(" ")')
  [[ $paused == "$*" ]] || die "the paused sites are '$paused', and not '$*'"
}

# await_file FILE: waits until a story has created the file.
await_file() {
  local deadline=$((SECONDS + 120))
  until [[ -e $1 ]] || ((SECONDS > deadline)); do sleep 0.1; done
}

mesh_start
for image in pos/till:v{1,2,3,4} pos/menu:v1 pos/menu:v1; do push_new "$image" 1 amd64; done
manage user add ann --admin --password-stdin <<<'a password of ann'
manage user add eve --password-stdin <<<'a password of eve'
manage apply -f - <<<'rules: [{who: [eve], repositories: ["**"], allow: [audit]}]'
manage pin add --site 'shop-*' --repo 'pos/**' --tag stable
manage edge add office --allow 'pos/**' >/dev/null 2>&1
for name in shop-{1,2}; do
  manage edge add "$name" --allow 'pos/**' >"$work/$name.token" 2>>"$work/enrol.log"
  spawn "$name" "$flotilla" serve --name till --data "$work/data/$name" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
    --gossip-listen 127.0.0.1:0 --edge-of "http://${public[1]}" --edge-token-file "$work/$name.token"
done
for version in v1 v2 v3; do manage tag "pos/till:$version" stable; done
manage where pos/till:stable --site 'shop-*' --wait 1m >/dev/null

say "web: a pause is for the sites that pin the image, and a resume for those that were typed"
browse ann <<END
open /images/pos/till:stable
press Pause sites…
see Selected: shop-1, shop-2
twice Pause 2 sites
see Requested a pause of 2 sites
open /
see 2 sites are paused
look paused
press Resume sites…
type Sites=shop-2
press Resume 2 sites
see because you typed other sites
look retyped
END
expect_paused shop-1 shop-2
browse ann <<END
open /rollout/resume?site=shop-*
type Sites=shop-2
enter
see Resume 1 site?
twice Resume 1 site
see Resumed 1 site
open /sites
press 1 of them paused
miss shop-2
look sites
END
expect_paused shop-1

say "web: a form that is sent twice shows its success"
browse ann <<END
open /releases
press Roll back…
twice Move 1 tag
see rolled back
open /images/pos/till:stable
see Also tagged v2
type New tag=test
enter
twice Set the tag
see pos/till:test
press Delete the tag…
twice Delete the tag
see The tag test was deleted
twice Restore test
see pos/till:test
END

say "web: the first page changes under the focus, and an image's page under typed text"
(await_file "$work/focused" && manage tag pos/till:v4 stable && manage edge resume shop-1) >/dev/null &
browse ann <<END
open /
see 1 site is paused
focus All sites
run touch $work/focused
see Recall pos/till v4…
miss is paused
focused All sites
stay
END
(await_file "$work/typed" && manage tag pos/till:v4 other) >/dev/null &
browse ann <<END
open /images/pos/till:v4
type New tag=half-typed
run touch $work/typed
see Also tagged other
focused New tag
enter
see Set the tag pos/till:half-typed?
END

say "web: an auditor reads a rollout, and what retention will delete"
manage settings set keep-untagged 2d --yes >/dev/null
browse eve <<END
open /images/pos/till:stable
see may not pull this image
see 2 serving
look auditor
open /retention
see deleted after 2d
look retention
END
say "web: the pictures are in $pictures"
