#!/usr/bin/env bash
# Compiles programs of versions.env ahead of the checks that use them. A check compiles what it lacks by itself, so this
# only moves the work to a time when the CPU is idle.
#
#   tools.sh NAME...
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/lib.sh"

for name; do install_tool "$name"; done
say "tools: $* are in $CHECK_CACHE/tools"
