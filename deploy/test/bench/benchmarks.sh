#!/usr/bin/env bash
# Runs the commands of docs/reference/benchmarks.md as they are printed, one after another and with one build. That takes
# about two hours, and needs an idle machine. As root on Debian.
#
#   benchmarks.sh [PATTERN...]    only the commands that match these regular expressions, in the order of the patterns
#
# Each command has a log in .cache/benchmarks, which begins with the build. A command fails if it misses a goal, but its
# log still has the figures.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
cd "$root"
logs=.cache/benchmarks

# list_commands: the calls of make in the page's code spans and blocks, without the call of this script.
list_commands() { grep -oP '(^|\x60)\Kmake [^\x60]+' docs/reference/benchmarks.md | grep -vx 'make benchmarks'; }

(($# > 0)) || set -- .
for pattern; do
  list_commands | grep -E -- "$pattern" >>"$work/commands" || die "no command matches $pattern"
done
mapfile -t commands <"$work/commands"

[[ -n ${FLOTILLA:-} ]] || build_all
cp "$flotilla" "$work/flotilla" # a later build must not replace it
export FLOTILLA=$work/flotilla LEAP=$root/bin/leap
mkdir -p "$logs"
failed=0
for command in "${commands[@]}"; do
  log=$logs/$(printf %s "${command#make }" | tr -cs 'a-zA-Z0-9' -).log
  began=$SECONDS result=ok
  say "$("$FLOTILLA" version): $command" >"$log"
  bash -c "$command" >>"$log" 2>&1 </dev/null || result=FAILED failed=$((failed + 1))
  say "$result $command ($((SECONDS - began)) s)"
done
say "benchmarks: $failed of ${#commands[@]} commands failed; the figures are in $logs"
((failed == 0))
