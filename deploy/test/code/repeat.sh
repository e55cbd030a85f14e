#!/usr/bin/env bash
# Looks for flaky tests.
#
#   repeat.sh all     runs "make test" REPEAT_RUNS times (10), after REPEAT_IDLE_RUNS (half) beside two busy loops for each core
#   repeat.sh short   runs every short test REPEAT_COUNT times (100), in the packages REPEAT_PACKAGES (./...)
#   repeat.sh changed runs the tests that were added or edited since REPEAT_BASE (main) REPEAT_COUNT times (20), beside busy loops
#
# A test is short if it passes within REPEAT_LIMIT seconds (0.1), its subtests included. A first run
# measures that, so no list needs maintenance and the total time stays bounded.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
cd "$root"
unset FLOTILLA_STOP_DELAY FLOTILLA_OPEN # lib.sh sets them for nodes, but the tests expect the defaults

spawn_busy_loops() {
  local core
  for ((core = 0; core < 2 * $(getconf _NPROCESSORS_ONLN); core++)); do spawn "busy$core" bash -c 'while :; do :; done'; done
}

repeat_all() {
  local runs=${REPEAT_RUNS:-10} run load=idle
  for ((run = 1; run <= runs; run++)); do
    if ((run == ${REPEAT_IDLE_RUNS:-$((runs / 2))} + 1)); then
      load=busy
      spawn_busy_loops
    fi
    # -count=1 bypasses the cache of test results.
    if GOFLAGS="$(go env GOFLAGS) -count=1" deploy/test/code/unit.sh >"$work/output" 2>&1; then
      passed=$((passed + 1))
      say "ok run $run ($load CPU): $(tail -n 1 "$work/output")"
    else
      failed=$((failed + 1))
      say "FAIL run $run ($load CPU):"
      grep -v '^ok ' "$work/output" || true
    fi
  done
  say "repeat: $passed runs passed, $failed failed"
}

# list_short_tests reads the events of "go test -json", and prints "PACKAGE TEST TEST ..." for each package with short tests.
list_short_tests() {
  jq -rs --argjson limit "${REPEAT_LIMIT:-0.1}" '
    map(select(.Action == "pass" and .Test) | .Top = (.Test | split("/")[0])) | group_by(.Package)[] | .[0].Package as $package
    | [group_by(.Top)[] | select(map(.Elapsed) | add <= $limit) | .[0].Top] | select(length > 0) | "\($package) \(join(" "))"'
}

repeat_short() {
  local count=${REPEAT_COUNT:-100} flags=(-timeout "${GOTEST_TIMEOUT:-40m}" -parallel 4) packages package tests total=0
  need jq
  read -ra packages <<<"${REPEAT_PACKAGES:-./...}"
  if ! go test "${flags[@]}" -count=1 -json "${packages[@]}" >"$work/events"; then
    jq -rj 'select(.Action == "build-output").Output, (select(.Action == "fail") | "FAIL \(.Package) \(.Test // "")\n")' "$work/events"
    die "the run that measures the tests failed"
  fi
  list_short_tests <"$work/events" >"$work/short"
  [[ -s $work/short ]] || die "no test is short"
  while read -r package tests; do
    total=$((total + $(wc -w <<<"$tests")))
    go test "${flags[@]}" -count="$count" -run "^(${tests// /|})\$" "$package" </dev/null || failed=$((failed + 1))
  done <"$work/short"
  say "repeat-short: $total tests ran $count times each, $failed packages failed"
}

# list_changed_tests BASE prints "FOLDER TEST TEST ..." for each package in which a test has a line that BASE lacks.
list_changed_tests() {
  local file
  {
    git diff --no-ext-diff --no-color --no-prefix --unified=100000 "$1" -- '*_test.go'
    git ls-files --others --exclude-standard -- '*_test.go' | while read -r file; do say "+++ $file" && sed 's/^/+/' "$file"; done
  } | awk '
    /^\+\+\+ / { folder = $2; sub(/\/[^\/]*$/, "", folder); test = ""; next }
    /^[+ ]func / { test = $2 ~ /^Test/ && $2 !~ /^TestMain\(/ ? substr($2, 1, index($2, "(") - 1) : "" }
    /^[+-]/ && test != "" && !seen[folder, test]++ { tests[folder] = tests[folder] " " test }
    /^[+ ]}/ { test = "" }
    END { for (folder in tests) print folder tests[folder] }' | sort
}

repeat_changed() {
  local count=${REPEAT_COUNT:-20} base folder tests total=0
  base=$(git merge-base "${REPEAT_BASE:-main}" HEAD)
  list_changed_tests "$base" >"$work/changed"
  while read -r folder tests; do # before the machine is busy
    go test -C "$folder" -vet=off -c -o "$work/${folder//\//.}.test"
  done <"$work/changed"
  spawn_busy_loops
  while read -r folder tests; do
    total=$((total + $(wc -w <<<"$tests")))
    say "$folder: $tests"
    (cd "$folder" && "$work/${folder//\//.}.test" -test.timeout "${GOTEST_TIMEOUT:-40m}" -test.count "$count" -test.run "^(${tests// /|})\$" </dev/null) ||
      failed=$((failed + 1))
  done <"$work/changed"
  say "repeat-changed: $total tests ran $count times each, $failed packages failed"
}

[[ ${1:-} =~ ^(all|short|changed)$ ]] || die "usage: repeat.sh all|short|changed"
"repeat_$1"
((failed == 0))
