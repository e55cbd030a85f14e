#!/usr/bin/env bash
# Runs the commands of docs/reference/benchmarks.md as they are printed, one after another and with one build. That takes
# three to four hours, and needs an idle machine. As root on Debian.
#
#   benchmarks.sh [PATTERN...]    only the commands that match these regular expressions, in the order of the patterns
#
# Each command has a log in .cache/benchmarks, which begins with the build and ends with the result. A command that fails for
# a missed goal still has its figures there.
#
# A second run leaves out the commands that have passed with the same binary; delete a log to repeat its command. A commit changes
# the binary, and so does the first edit after it. To resume across those, name a copy of the binary in FLOTILLA.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
cd "$root"
logs=.cache/benchmarks

# list_commands: the calls of make in the page's code spans and blocks, without the call of this script.
list_commands() { grep -oP '(^|\x60)\Kmake [^\x60]+' docs/reference/benchmarks.md | grep -vx 'make benchmarks'; }

# read_result LOG: prints the result of a command that has run to its end with this binary.
read_result() { [[ ! -f $1 ]] || sed -n "\$s/^result with $checksum: //p" "$1"; }

# run_command COMMAND LOG
run_command() {
  local began=$SECONDS result=ok
  say "$("$FLOTILLA" version): $1" >"$2"

  if ! bash -c "$1" >>"$2" 2>&1 </dev/null; then
    result=FAILED
    failed=$((failed + 1))
  elif [[ $(sed -E '/^make(\[[0-9]+\])?: /d' "$2" | tail -n 1) =~ SKIPPED|INCOMPLETE ]]; then
    result=${BASH_REMATCH[0]}
    incomplete=$((incomplete + 1))
  elif grep -q 'BELOW GOAL' "$2"; then
    result='BELOW GOAL'
  fi

  printf '\nresult with %s: %s\n' "$checksum" "$result" >>"$2"
  say "$result $1 ($((SECONDS - began)) s)"
}

(($# > 0)) || set -- .
for pattern; do
  list_commands | grep -E -- "$pattern" >>"$work/commands" || die "no command matches $pattern"
done
mapfile -t commands < <(awk '!seen[$0]++' "$work/commands") # patterns may overlap

[[ -n ${FLOTILLA:-} ]] || build_all
cp "$flotilla" "$work/flotilla" # a later build must not replace it
export FLOTILLA=$work/flotilla
checksum=$(hash "$FLOTILLA")
mkdir -p "$logs"
failed=0
incomplete=0
for command in "${commands[@]}"; do
  log=$logs/$(printf %s "${command#make }" | tr -cs 'a-zA-Z0-9' -).log
  earlier=$(read_result "$log")
  case $earlier in
    ok | 'BELOW GOAL') say "$earlier $command (from an earlier run of this binary)" ;;
    *) run_command "$command" "$log" ;;
  esac
done
say "benchmarks: of ${#commands[@]} commands, $failed failed and $incomplete were skipped or incomplete; the figures are in $logs"
((failed == 0))
