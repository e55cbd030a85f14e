#!/usr/bin/env bash
# Runs each fuzz target for FUZZ_TIME (10s). FUZZ_MATCH is a regular expression that selects targets by name.
#
# FUZZ_COUNT=N runs only N targets, in rotation: in the sorted list, which wraps around, they start at N times CHECK_SEED (the
# file seed). A seed therefore always runs the same targets, and the next seed runs the N after them.
#
# With FUZZ_COVERAGE=module, only the coverage of this module's code guides the search. The dependencies then need no
# compilation of their own, which takes longer than a short run.
set -euo pipefail
cd "$(dirname "$0")/../../.."

# Each line is "PACKAGE NAME".
mapfile -t targets < <(git grep --untracked -oE '^func Fuzz\w+' -- '*_test.go' | sed -E 's|/[^/]*:func | |' |
  awk -v pattern="${FUZZ_MATCH:-.}" '$2 ~ pattern' | LC_ALL=C sort)
total=${#targets[@]}
((total > 0)) || { echo "fuzz: no target matches" && exit 1; }
count=${FUZZ_COUNT:-$total}
[[ $count =~ ^[1-9][0-9]*$ ]] || { echo "fuzz: FUZZ_COUNT must be a positive number" && exit 2; }
count=$((count < total ? count : total))
first=$((${CHECK_SEED:-$(<deploy/test/seed)} * count % total))

instrumentation=()
if [[ ${FUZZ_COVERAGE:-} == module ]]; then
  instrumentation=("-gcflags=$(go list -m)/...=-d=libfuzzer -l -dwarf=false")
fi

# fuzz PACKAGE NAME: runs one target, and sets $output.
# Minimising a new input would take up the whole of a short run. "make lint" runs vet.
fuzz() {
  local flags=(-test.run='^$' -test.fuzz="^$2\$" -test.fuzztime="${FUZZ_TIME:-10s}" -test.fuzzminimizetime=0s)
  if ((${#instrumentation[@]} > 0)); then
    # The go command instruments every package if it sees -fuzz, so the flags go past it to the test program.
    flags=("${instrumentation[@]}" -v -args "${flags[@]}" -test.fuzzcachedir="$(go env GOCACHE)/fuzz/$(go list "./$1")")
  fi
  output=$(go test -vet=off "./$1" "${flags[@]}" 2>&1) || return
  [[ $output != *'not built with coverage instrumentation'* ]]
}

# is_deadline_race: the go command reported the end of -fuzztime as a failure, without a failing input.
is_deadline_race() { [[ $output == *'context deadline exceeded'* && $output != *testdata/fuzz/* ]]; }

failed=0
for ((i = 0; i < count; i++)); do
  read -r package name <<<"${targets[(first + i) % total]}"
  if fuzz "$package" "$name" || { is_deadline_race && fuzz "$package" "$name"; }; then
    echo "ok $package $name: $(grep '^fuzz: elapsed' <<<"$output" | tail -n 1 | cut -d ' ' -f 2-)"
  else
    failed=$((failed + 1))
    printf 'FAIL %s %s\n%s\n' "$package" "$name" "$output"
    # The log must hold the failing input, because a CI clone is deleted after the run.
    git ls-files -z --others -- "$package/testdata/fuzz/$name" | xargs -0 -r tail -v -n +1
  fi
done
echo "fuzz: $count of $total targets for ${FUZZ_TIME:-10s} each, $failed failed"
((failed == 0))
