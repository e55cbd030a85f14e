#!/usr/bin/env bash
# Runs make targets in order, also after one has failed, and ends with a summary line for each. Used by .ci/run and
# "make release-check".
#
#   checks.sh [--gate 'TARGET...'] [[--background 'TARGET...'] TARGET...]...
#   checks.sh --resume TARGET... [--last TARGET...]
#
# The first failure of a gate's target ends the run. The background targets run one after another at the lowest priority, on
# the CPU time that the others leave idle. The next --background, or the end of the list, waits for them and prints their output.
# Gates and background targets get more memory to save CPU.
#
# A target that exits with 0 counts as passed, unless its last line says SKIPPED (it checked nothing) or INCOMPLETE (it
# checked a part), or any line says BELOW GOAL (a figure of known-misses.txt is no worse than recorded). The exit status is
# non-zero if a target failed. CHECK_LOGS is the folder for the logs (.cache/ci).
# CHECK_SEED (the file seed) decides the random cases of all targets.
#
# --resume records each result in history.txt beside the logs. It leaves out the targets that have passed on this commit, and
# begins with those that have passed least recently. "A+B" keeps B right after A, and the targets after --last stay at the end.
# BELOW GOAL counts as a pass there. CHECK_TIMEOUT (8h) bounds each target. A tree with uncommitted changes resumes nothing.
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
  local target=$1 result=ok last_line known_miss elapsed user system TIMEFORMAT='%0R %0U %0S'
  printf '== make %s\n' "$target"
  # Outside a subshell, "time" would add the CPU time of background targets that end meanwhile.
  (time "${@:2}" make --no-print-directory "$target" 2>&1 {console}>&- | tee "$logs/$target.log") 2>"$logs/$target.time" || result=FAILED
  read -r elapsed user system < <(tail -n 1 "$logs/$target.time")
  last_line=$(sed -E '/^make(\[[0-9]+\])?: /d' "$logs/$target.log" | tail -n 1)
  if [[ $result == ok && $last_line =~ SKIPPED|INCOMPLETE ]]; then result=${BASH_REMATCH[0]}; fi
  if [[ $result == ok ]] && known_miss=$(grep -a -m 1 'BELOW GOAL' "$logs/$target.log"); then
    result='BELOW GOAL'
    last_line=$known_miss
  fi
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
  (($(count_results 'BELOW GOAL') == 0)) || printf 'checks: %d below a goal\n' "$(count_results 'BELOW GOAL')"
  exit $(($(count_results FAILED) > 0))
}

background_pid=
wait_for_background() {
  [[ -n $background_pid ]] || return 0
  wait "$background_pid"
  background_pid=
  cat "$logs/background.txt"
}

history=$logs/history.txt # each line is "TIME TARGET RESULT COMMIT SEED", with "_" for a space in the result
passing_results='^(ok|BELOW_GOAL)$'

# describe_tree prints the commit, or "uncommitted" if the files differ from it.
describe_tree() {
  if [[ -n $(git status --porcelain) ]]; then echo uncommitted; else git rev-parse HEAD; fi
}

# sort_by_last_pass GROUP...: prints the targets of the groups. A group is as old as the oldest last pass of its targets.
sort_by_last_pass() {
  local group target
  for group; do
    for target in ${group//+/ }; do
      awk -v target="$target" -v group="$group" -v passing="$passing_results" 'BEGIN { time = 0 }
        $2 == target && $3 ~ passing { time = $1 }
        END { print time, group }' "$history"
    done
  done | LC_ALL=C sort -s -k 1,1 | awk '!seen[$2]++ { print $2 }' | tr + '\n'
}

# run_bounded COMMAND...: ends the command and its children after CHECK_TIMEOUT. timeout puts them into a process group that the
# terminal's signals do not reach, so these are passed on.
# shellcheck disable=SC2317,SC2329 # run_check calls it
run_bounded() {
  local limit=${CHECK_TIMEOUT:-8h} status=0
  timeout --kill-after=2m "$limit" "$@" &
  trap 'kill $!' INT TERM HUP
  wait $! || status=$?
  ((status != 124)) || echo "timed out after $limit (CHECK_TIMEOUT)"
  return "$status"
}

# resume_check TARGET: runs a target and records its result, unless its last run on this commit has passed.
resume_check() {
  local commit last_run time result last_seed
  commit=$(describe_tree)
  last_run=$(awk -v target="$1" -v commit="$commit" '$2 == target && $4 == commit' "$history" | tail -n 1)
  read -r time _ result _ last_seed <<<"$last_run"
  if [[ $commit != uncommitted && $result =~ $passing_results ]]; then
    echo "${result/_/ } make $1: passed on this commit at $time, with CHECK_SEED=$last_seed" >>"$summary"
    return
  fi
  run_check "$1" run_bounded
  result=$(sed -n '$s/ make .*//p' "$summary")
  echo "$(date -u +%FT%TZ) $1 ${result/ /_} $commit $seed" >>"$history"
}

if [[ ${1:-} == --resume ]]; then
  trap 'exit 130' INT
  touch "$history"
  groups=()
  shift
  while (($# > 0)) && [[ $1 != --last ]]; do
    groups+=("$1")
    shift
  done
  mapfile -t targets < <(sort_by_last_pass "${groups[@]}")
  for target in "${targets[@]}" "${@:2}"; do resume_check "$target"; done
  finish
fi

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
    *) run_check "$1" ;;
  esac
  shift
done
wait_for_background
finish
