# shellcheck shell=bash disable=SC2154 # variables of lib.sh
# Tells a goal that is known to be missed from a regression. Sourced after lib.sh.

# judge_named_goal NAME VALUE OPERATOR GOAL: like judge_goal, but if known-misses.txt has this name and goal, a miss fails only
# beyond the tolerance of the recorded figure. The caller must print the verdict, because checks.sh looks for "BELOW GOAL".
judge_named_goal() {
  local recorded
  recorded=$(awk -v name="$1" -v goal="$4" '$1 == name && $2 == goal { print $3 }' "$root/deploy/test/known-misses.txt")

  if [[ -z $recorded ]] || judge_goal "${@:2}" >/dev/null; then
    judge_goal "${@:2}"
  elif judge_goal "$2" "$3" "$recorded" >/dev/null; then
    say "BELOW GOAL, recorded $recorded"
  else
    say "MISSED, and worse than the recorded $recorded"
    return 1
  fi
}
