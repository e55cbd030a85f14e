#!/usr/bin/env bash
# Runs make targets in order, also after one has failed, and ends with a summary line for each. Used by .ci/run and
# "make release-check".
#
#   checks.sh TARGET...
#
# A target that exits with 0 counts as passed, unless its last line says SKIPPED (it checked nothing) or INCOMPLETE (it
# checked a part). The exit status is non-zero if a target failed. CHECK_LOGS is the folder for the logs (.cache/ci).
set -euo pipefail
cd "$(dirname "$0")/../.."

logs=${CHECK_LOGS:-.cache/ci}
mkdir -p "$logs"
summary=()
declare -A count=([ok]=0 [FAILED]=0 [SKIPPED]=0 [INCOMPLETE]=0)
for target; do
  printf '== make %s\n' "$target"
  started=$SECONDS result=ok
  make --no-print-directory "$target" 2>&1 | tee "$logs/$target.log" || result=FAILED
  last_line=$(sed -E '/^make(\[[0-9]+\])?: /d' "$logs/$target.log" | tail -n 1)
  if [[ $result == ok && $last_line =~ SKIPPED|INCOMPLETE ]]; then result=${BASH_REMATCH[0]}; fi
  count[$result]=$((count[$result] + 1))
  summary+=("$result make $target ($((SECONDS - started)) s): $last_line")
done
printf '\n== summary after %d s\n' "$SECONDS"
printf '%s\n' "${summary[@]}"
printf 'checks: %d passed, %d failed, %d skipped' "${count[ok]}" "${count[FAILED]}" "${count[SKIPPED]}"
((count[INCOMPLETE] == 0)) || printf '\nchecks: %d incomplete' "${count[INCOMPLETE]}"
printf '\n'
((count[FAILED] == 0))
