#!/usr/bin/env bash
# Runs every test. The two packages that start many whole nodes run one after the other, or they would starve each other, and
# beside all others. RACE=1 adds the race detector, which needs a C compiler and several times the CPU; RACE_NODE=0 exempts those
# two from it, and those in slow_with_race. GOTEST_TIMEOUT bounds each package, and TEST_PARALLEL is the number of its tests
# that run at once.
# TEST_SOCKETS=1 runs the tests that use internal/test/simnet on sockets and the wall clock. CHECK_SEED (the file seed) decides
# the cases of property tests. Temporary files are in memory where there is room, unless TMPDIR is set.
#
#   unit.sh [FLAG...]    the flags go to "go test", such as -short
#
# FILES has patterns such as 'node/mirror_*', and selects the tests in these files. TEST_PART=simulated selects the tests of
# package node that run in simulated time, which no load can disturb, and TEST_PART=rest all others. TEST_PART=core
# selects a first test, which must stay under four minutes on two cores after "make build". TEST_PART=compile only fills the
# build cache.
set -euo pipefail
cd "$(dirname "$0")/../../.."
module=github.com/flotilla-registry/flotilla

# With the flags of "make build", the tests share their compiled packages with the programs that they build.
# With -toolexec, the compiler and the linker trade memory for CPU, and the tests do not.
GOFLAGS=$(printf "%s -trimpath '-toolexec=env GOGC=400'" "$(go env GOFLAGS)")
export GOFLAGS CGO_ENABLED=0 RAPID_SEED=${RAPID_SEED:-${CHECK_SEED:-$(<deploy/test/seed)}}

# use_tmpfs sets TMPDIR to a folder in memory that has 4 GiB of room and allows programs. Its name is always the same, because
# it is part of the key of a cached result.
use_tmpfs() {
  local folder=/dev/shm/flotilla-test-$EUID
  grep -E '^\S+ /dev/shm tmpfs ' /proc/mounts 2>/dev/null | tail -n 1 | grep -qv noexec || return 0
  (($(df -Pk /dev/shm | awk 'NR == 2 { print $4 }') >= 4 << 20)) || return 0
  mkdir -m 700 "$folder" 2>/dev/null || [[ -d $folder && -O $folder && ! -L $folder ]] || return 0
  chmod 711 "$folder" # some tests run the program as another user
  export TMPDIR=$folder
}
disk=${TMPDIR:-/tmp}
[[ -n ${TMPDIR:-} ]] || use_tmpfs

# Tests wait for the disk or for processes, so more run at once than there are cores.
flags=() with='' parallel=8 packages_at_once=3
# These never run with the race detector: it changes the use of memory, and brings the largest transaction near its timeout.
unraced='^(TestMemoryOfDeltas|TestUndeleteInSeveralTransactions)'
# These spend their time in parsers, encoders, large catalogues or whole nodes, and take many times as long with the detector.
slow_with_race='/(house|puller|recode|delta|state|retention|broken|deletion|mesh|e2e)$'
if [[ ${RACE:-} == 1 ]]; then
  # The race detector needs cgo. The tag keeps the zstd of the released builds, where the one in C takes minutes to compile.
  flags=(-race -tags pebblegozstd) with=" with the race detector"
  parallel=3 packages_at_once=2 # even an idle node takes several times the CPU
  flags+=(-gcflags=all=-dwarf=false) # "go test" links without debug information
  # No program shares these packages, and without inlining they compile in half the time. Tests that count allocations need it.
  flags+=("-gcflags=$module/...=-l -dwarf=false" "-gcflags=$module/api/auth=" "-gcflags=$module/node/internal/pulls=")
  # Encoders and the cipher of bcrypt share nothing between goroutines, and would take ten times as long.
  for pure in github.com/klauspost/compress/... github.com/moby/buildkit/... golang.org/x/crypto/blowfish \
    "$module"/mesh/{arith,delta,recode}; do
    flags+=("-gcflags=$pure=-race=false")
  done
  # In those packages, Go's specialised allocator would not tell the detector of new objects, which then reports false races.
  export GOEXPERIMENT=nosizespecializedmalloc
  export CGO_ENABLED=1 GORACE="atexit_sleep_ms=0 ${GORACE:-}" # else each package ends with a second of nothing
fi
common=(-timeout "${GOTEST_TIMEOUT:-40m}" -vet=off "$@") # "make lint" runs vet
build_flags=("${flags[@]}")
flags+=(-parallel "${TEST_PARALLEL:-$parallel}" "${common[@]}")
[[ -z $with ]] || flags+=(-exec 'env -u GOEXPERIMENT') # a test that builds the program would compile it all again
go_without_race=(env -u GOEXPERIMENT CGO_ENABLED=0 go)
test_nodes=(go test "${flags[@]}")
with_nodes=(./node ./deploy/test/promises)
if [[ -n $with && ${RACE_NODE:-} == 0 ]]; then
  echo "test: ${with_nodes[*]} run without the race detector"
  test_nodes=("${go_without_race[@]}" test -parallel "${TEST_PARALLEL:-4}" "${common[@]}")
fi

# list_simulated prints the tests of package node that call simnet.Run, simnet.RunSimulated or runScalable, separated by "|".
list_simulated() {
  awk '/^func / { name = $2; sub(/\(.*/, "", name) }
    name ~ /^Test/ && /^\t+(simnet\.Run(Simulated)?|runScalable)\(/ { print name; name = "" }' node/*_test.go | paste -s -d '|' -
}

# test_files runs the tests in FILES, one package after another.
test_files() {
  local file folder names status=0
  local -A selected=()
  for file in $FILES; do
    [[ -e $file ]] || { echo "test: no file matches $file" >&2 && return 2; }
    [[ $file == *_test.go ]] || continue
    names=$(sed -nE '/^func TestMain\(/d; s/^func ((Test|Fuzz|Example)[[:alnum:]_]*)\(.*/\1/p' "$file" | paste -s -d '|' -)
    [[ -z $names ]] || selected[$(dirname "$file")]+="|$names"
  done
  ((${#selected[@]} > 0)) || { echo "test: there is no test in $FILES" >&2 && return 2; }
  for folder in "${!selected[@]}"; do
    go test -C "$folder" "${flags[@]}" -run "^(${selected[$folder]#|})\$" . || status=1
  done
  return "$status"
}

# test_core selects packages, because building all test programs alone takes longer than its four minutes.
test_core() {
  local mesh_tests status=0
  local packages=(
    ./api ./api/auth ./internal/oci
    ./metadata ./metadata/state
    ./mesh/internal/reconcile
    ./node/disk ./node/internal/{block,bucket,fleet,signing}
    ./cmd/flotilla/internal/archive
  )

  echo "test: running the short tests of ${#packages[@]} packages, and pushes and pulls in a mesh"
  FILES=node/images_pushpull_test.go test_files &
  mesh_tests=$!
  go test "${flags[@]}" -short "${packages[@]}" || status=1
  wait "$mesh_tests" || status=1
  return "$status"
}

if [[ -n ${FILES:-} ]]; then
  test_files
  exit
fi

# These are meant for "make promises", which a list of checks runs too. Here they would repeat its random scripts.
unset PROMISE_SEEDS PROMISE_HISTORIES

node_flags=()
# Both parts apply one pattern to the same packages, so each test is in exactly one.
case ${TEST_PART:-} in
  core)
    test_core
    exit
    ;;
  simulated)
    "${test_nodes[@]}" -run "^($(list_simulated))\$" "${with_nodes[@]}"
    echo "test: the tests of ./node in simulated time passed in $SECONDS s"
    exit
    ;;
  rest) node_flags=(-skip "^($(list_simulated))\$") ;;
esac

echo "test: compiling every package$with"
# Unlike "go build" this links no programs, which the build cache would not keep.
tested=$(go list -export "${build_flags[@]}" -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...)
on_disk=(./node/disk ./internal/durable ./metadata/internal/raftstore) # their subject is the file system
mapfile -t rest < <(grep -vE '/(node|promises|node/disk|internal/durable|raftstore)$' <<<"$tested")
exempt=()
if [[ -n $with && ${RACE_NODE:-} == 0 ]]; then
  mapfile -t exempt < <(grep -E "$slow_with_race" <<<"$tested")
  mapfile -t rest < <(printf '%s\n' "${rest[@]}" | grep -vE "$slow_with_race")
  echo "test: ${exempt[*]#"$module/"} run without the race detector"
fi
if [[ ${TEST_PART:-} == compile ]]; then
  go list -export -test "${build_flags[@]}" "${on_disk[@]}" "${rest[@]}" >/dev/null
  "${go_without_race[@]}" list -export -test "${with_nodes[@]}" "${exempt[@]}" >/dev/null
  echo "test: compiled the tests in $SECONDS s"
  exit
fi

echo "test: running ${with_nodes[*]}, and beside them $((${#rest[@]} + ${#on_disk[@]})) others$with"
"${test_nodes[@]}" "${node_flags[@]}" -p 1 "${with_nodes[@]}" &
node=$!
trap 'kill "$node" 2>/dev/null || true' EXIT

failed=()
[[ -z $with ]] || flags+=(-skip "$unraced")
TMPDIR=$disk go test "${flags[@]}" -p "$packages_at_once" "${on_disk[@]}" || failed+=("disk")
go test "${flags[@]}" -p "$packages_at_once" "${rest[@]}" || failed+=("others")
wait "$node" || failed+=("node or promises")
((${#exempt[@]} == 0)) || "${test_nodes[@]}" -skip "$unraced" "${exempt[@]}" || failed+=("exempt")
[[ -z $with ]] || "${go_without_race[@]}" test -vet=off "$@" -run "$unraced" ./mesh ./node/internal/deletion || failed+=("unraced")
trap - EXIT
((${#failed[@]} == 0)) || { echo "test: FAILED in ${failed[*]} after $SECONDS s"; exit 1; }
echo "test: $((${#rest[@]} + ${#on_disk[@]} + ${#exempt[@]} + ${#with_nodes[@]})) packages passed in $SECONDS s"
