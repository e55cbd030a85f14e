#!/usr/bin/env bash
# Runs make targets in order, also after one has failed, and ends with a summary line for each. Used by .ci/run and
# "make release-check".
#
#   checks.sh [--gate 'TARGET...'] [--background 'TARGET...'] TARGET... [--wait TARGET...]
#
# The first failure of a gate's target ends the run. The background targets run one after another at the lowest priority, on
# the CPU time that the others leave idle. --wait, or the end of the list, waits for them and prints their output. Gates and
# background targets get more memory to save CPU.
#
# A target that exits with 0 counts as passed, unless its last line says SKIPPED (it checked nothing) or INCOMPLETE (it
# checked a part). The exit status is non-zero if a target failed. CHECK_LOGS is the folder for the logs (.cache/ci).
# CHECK_SEED (the file seed) decides the random cases of all targets.
set -euo pipefail
cd "$(dirname "$0")/../../.."

seed=${CHECK_SEED:-$(<deploy/test/seed)}
[[ $seed =~ ^[1-9][0-9]{0,8}$ ]] || { echo "the seed must be a number from 1 to 999999999" >&2 && exit 2; }
export CHECK_SEED=$seed FAULT_SEED=${FAULT_SEED:-$seed}
export PROMISE_FIRST=${PROMISE_FIRST:-$((1 + seed * 211 % 999000))} # the next seed shares none of 200 scripts with this one
echo "checks: CHECK_SEED=$seed"

logs=${CHECK_LOGS:-.cache/ci}
mkdir -p "$logs"
summary=$logs/summary.txt
: >"$summary"
exec {console}>&1 # also for the background targets

print_end_of() {
  printf '\n== the end of make %s\n' "$1"
  tail -n 25 "$logs/$1.log"
}

# run_check TARGET [COMMAND...]: runs a target, under the command if there is one, and appends its line to the summary.
run_check() {
  local target=$1 result=ok last_line elapsed user system TIMEFORMAT='%0R %0U %0S'
  printf '== make %s\n' "$target"
  { time "${@:2}" make --no-print-directory "$target" 2>&1 {console}>&- | tee "$logs/$target.log"; } 2>"$logs/$target.time" || result=FAILED
  read -r elapsed user system < <(tail -n 1 "$logs/$target.time")
  last_line=$(sed -E '/^make(\[[0-9]+\])?: /d' "$logs/$target.log" | tail -n 1)
  if [[ $result == ok && $last_line =~ SKIPPED|INCOMPLETE ]]; then result=${BASH_REMATCH[0]}; fi
  printf '%s\n' "$result make $target ($elapsed s, CPU $((user + system)) s): $last_line" >>"$summary"
  [[ $result != FAILED ]] || printf '== make %s FAILED after %d s; its output is in %s\n' "$target" "$SECONDS" "$logs/$target.log" >&"$console"
}

count_results() { grep -c "^$1 make " "$summary" || true; }

# finish prints the summary, and exits. The output of a whole run is too long to search, and may be cut, so it repeats
# the end of each failure.
finish() {
  local result target
  while read -r result _ target _; do
    [[ $result != FAILED ]] || print_end_of "$target"
  done <"$summary"
  printf '\n== summary after %d s\n' "$SECONDS"
  cat "$summary"
  printf 'checks: %d passed, %d failed, %d skipped\n' "$(count_results ok)" "$(count_results FAILED)" "$(count_results SKIPPED)"
  (($(count_results INCOMPLETE) == 0)) || printf 'checks: %d incomplete\n' "$(count_results INCOMPLETE)"
  exit $(($(count_results FAILED) > 0))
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
    --gate)
      shift
      read -ra targets <<<"$1"
      for target in "${targets[@]}"; do
        run_check "$target" env GOGC=400
        (($(count_results FAILED) == 0)) || finish
      done
      ;;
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
finish
