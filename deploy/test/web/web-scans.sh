#!/usr/bin/env bash
# Looks at findings with Chromium, at a centre with two sites. The reports are made up; scan.sh runs real scanners. The pictures stay
# in .cache/web/scans. As root on Debian: what is missing is installed, and everything else happens in a network namespace without a
# route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/web/browser.sh
source "$(dirname "$0")/browser.sh"

prepare_browser scans
mkdir -p "$pictures" "$work/reports" "$work/path"
ln -s "$root/deploy/test/lib/fake-trivy.sh" "$work/path/trivy"
login='ann:a password of ann'

# browse [PATH...]: checks the pages as the administrator, or follows the story on its input.
browse() { "$WEBCHECK" -out "$pictures" -login "$login" "http://registry.localhost:${public[1]##*:}" "$@"; }

# report IMAGE ARCHITECTURE FIRST END: that platform has the findings with these numbers. The lower ones are more severe.
report() {
  jq -n --argjson first "$3" --argjson last "$4" '{SchemaVersion: 2,
    Metadata: (if $first < $last then {OS: {Family: "alpine", Name: "3.20.1"}} else {} end),
    Results: [{Class: "os-pkgs", Packages: [{Name: "libssl3", SrcName: "openssl"}], Vulnerabilities: [range($first; $last) | {
      VulnerabilityID: "CVE-2099-\(1000 + .)", VendorIDs: [select(. == 2) | "GHSA-35jh-r3h4-6jhm"],
      Severity: ["CRITICAL", "HIGH", "MEDIUM", "LOW", "UNKNOWN"][sqrt | floor],
      PkgName: ["musl", "libssl3", "com.fasterxml.jackson.core:jackson-databind"][. % 3],
      InstalledVersion: "1.2.5-r0", FixedVersion: (if . % 4 < 3 then "1.2.5-r1" else "" end),
      Title: ["Out-of-bounds write when converting untrusted text between two encodings", "Injection of <script>alert(1)</script>"][. % 2]
    }]}]}' >"$work/reports/$(manage inspect "$1" --platform "linux/$2" --json | jq -r .selected)"
}

mesh_start
manage user add ann --admin --password-stdin <<<"${login#*:}"
say 'a secret of the robot that scans the images' >"$work/scanner"
manage apply -f - <<END
robots: [{name: scanner, secret: "$(<"$work/scanner")"}]
rules:
  - {who: [scanner], repositories: [scans], allow: [pull, push, delete, list]}
  - {who: [scanner], repositories: ["**"], allow: [pull, list]}
scanning: {robot: scanner}
END
long=platform-engineering/payments/reconciliation-service:pr-1842-4f53cda18c2baa0c0354bb5f9a3ecbe5
push_as=$login
push_new pos/till:stable 1 amd64 arm64 s390x
for image in pos/till:{1.0,2.9,static,java} "$long"; do push_new "$image" 1 amd64; done
report pos/till:stable amd64 3 18
report pos/till:stable arm64 0 18
report pos/till:2.9 amd64 0 0
report "$long" amd64 0 2
say '{"SchemaVersion": 2, "Metadata": {"OS": {"Family": "alpine", "Name": "3.12.12", "EOSL": true}}}' \
  >"$work/reports/$(manage inspect pos/till:1.0 --json | jq -r .selected)"
say '{"SchemaVersion": 2}' >"$work/reports/$(manage inspect pos/till:static --json | jq -r .selected)"

for name in shop-1 shop-2; do
  manage edge add "$name" --allow 'pos/**' >"$work/$name.token"
  spawn "$name" "$flotilla" serve --name till --data "$work/data/$name" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
    --gossip-listen 127.0.0.1:0 --edge-of "http://${public[1]}" --edge-token-file "$work/$name.token"
done
manage edge add ship --allow 'pos/**' >/dev/null
manage pin add --site '*' --repo 'pos/**' --tag stable
manage pin add --zone default --repo 'pos/**' --tag stable
manage where pos/till:stable --site 'shop-*' --wait 2m

say "web: nothing is known before the first scan"
browse <<END
open /vulnerabilities
see Findings are unknown
miss none found
look before
END

say "web: from a tag to its findings, and on to the sites that have one"
PATH=$work/path:$PATH TRIVY_REPORTS=$work/reports "$flotilla" scan --server "http://${public[1]}" --username scanner \
  --password-file "$work/scanner" || say "web: two images have no report, so their scans fail"
push_new pos/till:3.0 1 amd64
browse <<END
open /images/pos/till
see not scanned
see scan failed
see packages not recognised
see OS past end of life
see none found
press stable
see <script>alert(1)</script>
miss CVE-2099-1017
press Show more
see CVE-2099-1017
press CVE-2099-1000
see served at 2 sites
see the database is 9 hours old
type ID or package=openssl
enter
see (from openssl)
see an OS past its end of life
look source
type ID or package=left-pad
enter
see No scanned image
see not scanned
look no-match
END
browse /vulnerabilities '/vulnerabilities?search=musl' /images/pos/till /images/pos/till:stable
say "web: the pictures are in $pictures"
