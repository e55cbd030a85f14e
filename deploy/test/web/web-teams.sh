#!/usr/bin/env bash
# Uses the forms of the web pages with Chromium, through a balancer that gives every request to the next of three nodes: a
# team's administrator manages robots and rules, an auditor looks, and a user changes their password. The pictures stay in
# .cache/web/teams. As root on Debian: what is missing is installed, and everything else happens in a network namespace
# without a route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

if [[ -z ${WEBCHECK:-} ]]; then
  ((EUID == 0)) || die "run as root: the check makes a network of its own, and Chromium is installed here"
  for command in chromium curl ip/iproute2; do need "${command%/*}" "${command#*/}"; done
  build_balanced
  go_build "$root/.tools" -o "$work/webcheck" ./webcheck
  WEBCHECK=$work/webcheck unshare --net "$0"
  exit
fi
ip link set lo up
isolate
pictures=$cache/web/teams
rm -rf "$pictures"
mkdir -p "$pictures"/{admin,team,auditor}

mesh_start
free_port
site=http://127.0.0.1:$port
balance "127.0.0.1:$port"
await 10 curl -sf "$site/readyz" || die "the balancer does not answer"

ann=ann.andersson@engineering.example.org
manage user add root --admin --password-stdin <<<'a long password' >/dev/null 2>&1
for name in "$ann" eve; do manage user add "$name" --password-stdin <<<'a long password' >/dev/null 2>&1; done
manage user update eve --groups auditors
manage apply -f - <<END
rules: [{who: ["group:auditors"], repositories: ["**"], allow: [audit]}]
teams:
  - {name: shop, admins: [$ann, "group:<b>Shop leads</b>"]}
  - {name: platform-engineering, folder: infrastructure/platform-engineering}
END
manage robot add backup --expires 1m >/dev/null # soon shows as expired

# answers NAME FILE STATUS: a login with the secret in the file gets this status.
cat >"$work/answers" <<END
[[ \$(curl -s -o "$work/answer" -w '%{http_code}' -u "\$1:\$(<"$work/\$2")" "$site/v2/") == "\$3" ]]
END

for scripts in true false; do
  say "web: a team's administrator adds, rotates and removes a robot; scripts: $scripts"
  # With scripts, a reload loads the form's page. Without them it sends the form again: the same node repeats its answer, and
  # another refuses. Either way, the secret that was shown must remain the newest.
  if $scripts; then after_reload='Rotate the secret'; else after_reload='works until'; fi
  "$WEBCHECK" -out "$pictures/team" -scripts=$scripts -refusals -login "$ann:a long password" "$site" <<END
width 375
press Teams
see manage the robots and rules
miss platform-engineering
press shop
see <b>Shop leads</b>
type Name of a new robot=deploy
enter
see shown only once
save $work/first
picture secret-$scripts
press Continue
type Accounts=shop+deploy
type Repositories=bank/**
enter
see outside the team's folder
picture refusal-$scripts
type Repositories=shop/**
enter
see pull and list
type Account=shop+deploy
type Repository=shop/api
enter
see rule 1 of the team shop allows it
press shop+deploy
press Make a new secret
see The old secret works until
save $work/second
reload
see $after_reload
open /robots/shop+deploy
miss flr_
run bash $work/answers shop+deploy first 200
run bash $work/answers shop+deploy second 200
press Revoke the old secret now
see The old secret was revoked
run bash $work/answers shop+deploy first 401
run bash $work/answers shop+deploy second 200
press Continue
type Type its name=shop+deploy
enter
see A rule still names it
run bash $work/answers shop+deploy second 401
press Continue
press Remove rule 1
see Nothing has changed yet
press Remove the rule
see There are no rules
END
done

manage robot add shop+ci --expires 90d >/dev/null
manage robot rotate shop+ci --keep-old 1d >/dev/null
manage robot add shop+nightly-integration-tests >/dev/null
manage team rules set shop -f - <<END
rules:
  - {who: [shop+ci], repositories: ["shop/**"], allow: [pull, push, list]}
  - {who: ["team:shop", "group:Shop developers", "*@example.org"], repositories: ["shop/api", "shop/base-images/**"], allow: [pull, list]}
END

say "web: the pages of a team's administrator, an administrator and an auditor"
"$WEBCHECK" -out "$pictures/team" -login "$ann:a long password" "$site" '/teams/shop?who=eve&what=shop/api' /robots/shop+ci /account
"$WEBCHECK" -out "$pictures/admin" -login 'root:a long password' "$site" /teams /access
"$WEBCHECK" -out "$pictures/auditor" -login 'eve:a long password' "$site" <<END
press Access
press Teams
press shop
see shop+nightly-integration-tests
miss Add the
miss Remove
picture team
press shop+ci
see Secret set
miss Make a new secret
press eve
type Current password=a long password
type New password=another password
type Repeat the new password=another password
enter
see Your password was changed
press Continue
type Name=eve
type Password=another password
enter
see Change your password
END
say "web: the pictures are in $pictures"
