#!/usr/bin/env bash
# Lists, rolls back, pauses, resumes and recalls releases with Chromium, at the widths of a desk and a telephone, and checks what a real site serves
# then. The pictures stay in .cache/web/releases. As root on Debian: what is missing is installed, and everything else happens in
# a network namespace without a route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/web/browser.sh
source "$(dirname "$0")/browser.sh"

prepare_browser releases
mkdir -p "$pictures"
login='ann:a password of ann'

# browse: follows the story on its input as the administrator.
browse() { "$WEBCHECK" -out "$pictures" -login "$login" "http://registry.localhost:${public[1]##*:}"; }

# expect_at_shop IMAGE...: waits until the shop serves each image under the tag stable.
expect_at_shop() {
  local image
  for image; do
    manage where "${image%:*}:stable" --site shop-1 --wait 1m >/dev/null
    [[ $(read_digest "$image") == "$(read_digest "${image%:*}:stable")" ]] || die "the shop does not serve $image"
  done
}

read_digest() { manage inspect "$1" --json | jq -er .digest; }

mesh_start
for image in pos/{till,pay}:v{1,2,3} pos/menu:v{1,2}; do push_new "$image" 1 amd64; done
manage user add ann --admin --password-stdin <<<"${login#*:}"
manage pin add --site 'shop-*' --repo 'pos/**' --tag stable --together
manage edge add shop-1 --allow 'pos/**' >"$work/shop.token" 2>"$work/enrol.log"
spawn shop-1 "$flotilla" serve --name till --data "$work/data/shop-1" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
  --gossip-listen 127.0.0.1:0 --edge-of "http://${public[1]}" --edge-token-file "$work/shop.token"
manage tag pos/till:v1 pos/pay:v1 pos/menu:v1 stable
manage tag pos/till:v2 pos/pay:v2 pos/menu:v2 stable
expect_at_shop pos/till:v2
manage tag pos/till:v3 pos/pay:v3 pos/menu:v2 stable
expect_at_shop pos/till:v3

say "web: the last release is rolled back at a desk"
browse <<END
open /pins
press releases
see 1 site
look releases
press Roll back…
see 1 release back
see 1 site would switch immediately
look preview
press Move 2 tags
see rolled back
look rolled-back
END
expect_at_shop pos/till:v2 pos/pay:v2 pos/menu:v2

say "web: a second rollback on a telephone goes further, and the activity page undoes it"
browse <<END
width 390
open /releases
press Roll back…
see v2 → v1
press Move 3 tags
see rolled back
END
expect_at_shop pos/till:v1 pos/pay:v1 pos/menu:v1
browse <<END
width 390
open /activity
press Undo… pos/till:stable
see This is no rollback
see 1 release ahead
press Move 3 tags
see Activity
look activity
END
expect_at_shop pos/till:v2 pos/pay:v2 pos/menu:v2

say "web: the first page pauses, resumes and recalls a release"
browse <<END
open /
look first-page
press Pause sites…
look pause
press Pause 1 site
see Requested a pause
END
manage tag pos/till:v3 pos/pay:v3 pos/menu:v2 stable
manage where pos/till:stable --site shop-1 --staged --wait 1m >/dev/null
browse <<END
width 390
open /
press Resume sites…
see v2 → v3
look resume
press Resume 1 site
see Resumed 1 site
END
expect_at_shop pos/till:v3 pos/pay:v3
browse <<END
open /
press Recall pos/till v3…
type Reason (shown when a pull is refused)=wrong prices
look recall
press Block and roll back
see 2 tags were rolled back
look recalled
press Continue
see wrong prices
look blocks
END
expect_at_shop pos/till:v2 pos/pay:v2
say "web: the pictures are in $pictures"
