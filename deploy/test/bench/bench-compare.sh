#!/usr/bin/env bash
# Measures this build beside the builds of earlier commits: one node each, then a mesh of three each. All builds run at the
# same time and take turns within each round, so the machine's noise affects them alike. Ratios are to the first commit;
# above 1 is better.
#
#   bench-compare.sh COMMIT...
#
# ROUNDS (5) is the number of rounds. BENCH_FLAGS goes to "flotilla bench", such as "--workloads manifest-get".
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
(($# > 0)) || die "usage: bench-compare.sh COMMIT..."
read -ra bench_flags <<<"--rounds ${ROUNDS:-5} ${BENCH_FLAGS:-}"

# compare_meshes SIZE: starts a mesh of SIZE nodes for each build, and measures all of them with this build's client.
compare_meshes() {
  local size=$1 build node urls pids targets=()
  for build in "${!labels[@]}"; do
    mapfile -t nodes < <(seq $((build * size + 1)) $((build * size + size)))
    flotilla=${binaries[build]} mesh_start
    urls='' pids=''
    for node in "${nodes[@]}"; do urls+=,http://${public[node]} pids+=,${pid[node$node]}; done
    targets+=(--pid "${pids#,}" "${labels[build]}=${urls#,}")
  done
  "$flotilla" bench "${bench_flags[@]}" "${targets[@]}"
  mapfile -t nodes < <(seq $((${#labels[@]} * size)))
  mesh_stop
}

need curl
need git
[[ -n ${FLOTILLA:-} ]] || build_all
labels=() binaries=()
for commit; do
  label=$(git -C "$root" rev-parse --verify --quiet --short "$commit^{commit}") || die "this clone has no commit $commit"
  build_commit "$label" "$work/flotilla-$label"
  labels+=("$label") binaries+=("$work/flotilla-$label")
done
labels+=(this) binaries+=("$flotilla")

say "== one node"
compare_meshes 1
say "== a mesh of three, with the clients spread over its nodes"
compare_meshes 3
