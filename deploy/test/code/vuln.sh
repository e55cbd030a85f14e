#!/usr/bin/env bash
# Looks for known vulnerabilities in what the programs call, in the Go vulnerability database. Where that cannot be reached it
# checks nothing, says SKIPPED and exits with 0, so that a machine without internet access can run the other checks.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

database=https://vuln.go.dev
cd "$root"
if ! curl -sf --max-time 20 -o /dev/null "$database/index/db.json"; then
  say "vuln: SKIPPED: nothing was checked, because $database cannot be reached"
  exit 0
fi
install_tool govulncheck
govulncheck ./... || die "vulnerabilities were found, or the check itself failed"
say "vuln: nothing known"
