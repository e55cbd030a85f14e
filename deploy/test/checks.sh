#!/usr/bin/env bash
# Runs make targets in order, also after one has failed, and ends with a summary line for each. Used by .ci/run and
# "make release-check".
#
#   checks.sh [--background 'TARGET...'] TARGET... [--wait TARGET...]
#
# The background targets run one after another at the lowest priority, on the CPU time that the others leave idle. --wait,
# or the end of the list, waits for them and prints their output. They are compilers and linters, which get more memory to save CPU.
#
# A target that exits with 0 counts as passed, unless its last line says SKIPPED (it checked nothing) or INCOMPLETE (it
# checked a part). The exit status is non-zero if a target failed. CHECK_LOGS is the folder for the logs (.cache/ci).
set -euo pipefail
cd "$(dirname "$0")/../.."

logs=${CHECK_LOGS:-.cache/ci}
mkdir -p "$logs"
summary=$logs/summary.txt
: >"$summary"

# run_check TARGET [COMMAND...]: runs a target, under the command if there is one, and appends its line to the summary.
run_check() {
  local target=$1 started=$SECONDS result=ok last_line
  printf '== make %s\n' "$target"
  "${@:2}" make --no-print-directory "$target" 2>&1 | tee "$logs/$target.log" || result=FAILED
  last_line=$(sed -E '/^make(\[[0-9]+\])?: /d' "$logs/$target.log" | tail -n 1)
  if [[ $result == ok && $last_line =~ SKIPPED|INCOMPLETE ]]; then result=${BASH_REMATCH[0]}; fi
  printf '%s\n' "$result make $target ($((SECONDS - started)) s): $last_line" >>"$summary"
}

background_pid=
wait_for_background() {
  [[ -n $background_pid ]] || return 0
  wait "$background_pid"
  background_pid=
  cat "$logs/background.txt"
}

while (($# > 0)); do
  case $1 in
    --background)
      wait_for_background
      shift
      read -ra targets <<<"$1"
      for target in "${targets[@]}"; do run_check "$target" env GOGC=400 nice -n 19; done >"$logs/background.txt" &
      background_pid=$!
      ;;
    --wait) wait_for_background ;;
    *) run_check "$1" ;;
  esac
  shift
done
wait_for_background

# The output of a whole run is too long to search, and may be cut, so the end of each failure is repeated.
while read -r result _ target _; do
  [[ $result == FAILED ]] || continue
  printf '\n== the end of make %s\n' "$target"
  tail -n 25 "$logs/$target.log"
done <"$summary"

count_results() { grep -c "^$1 make " "$summary" || true; }
printf '\n== summary after %d s\n' "$SECONDS"
cat "$summary"
printf 'checks: %d passed, %d failed, %d skipped\n' "$(count_results ok)" "$(count_results FAILED)" "$(count_results SKIPPED)"
(($(count_results INCOMPLETE) == 0)) || printf 'checks: %d incomplete\n' "$(count_results INCOMPLETE)"
(($(count_results FAILED) == 0))
