#!/usr/bin/env bash
# Compares the exported Go API of this tree with each released commit, and fails on an incompatible change. A type may move
# to another package behind an alias; its fields, methods and comparability are still compared (see .tools/apicheck).
# It also fails on a name that the last release lacks, unless .tools/apicheck/additions.txt gives its reason.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

# The structs that stopped being comparable after the first release, as docs/reference/api.md lists them. Add no more.
declare -A incomparable=([8d3898f]='api/auth.Applied api/auth.Done api/auth.MadeAccount mesh.BlobsConfig node.ZoneTraffic')

# is_accepted RELEASE CHANGE: the change is a known exception.
is_accepted() {
  [[ $2 =~ ^metadata(/state)?\.FeatureLevel:\ value\ changed ]] || # rises with every new Raft operation, by design
    [[ $2 == *': old is comparable, new is not' && " ${incomparable[$1]:-} " == *" ${2%%:*} "* ]]
}

export GOFLAGS=-buildvcs=false # the exported releases are no repositories
go_build "$root/.tools" -o "$work/apicheck" ./apicheck
for release in "${releases[@]}"; do export_commit "$release" "$work/$release"; done
"$work/apicheck" "${releases[@]/#/$work/}" "$root" >"$work/changes"
breaks=0
while read -r release change; do
  is_accepted "$release" "$change" && continue
  say "since $release: $change"
  breaks=$((breaks + 1))
done <"$work/changes"
list=.tools/apicheck/additions.txt list_state=current
"$work/apicheck" -additions "$root/$list" "$work/${releases[-1]}" "$root" | tee "$work/additions"
[[ ! -s $work/additions ]] || list_state=outdated
say "apidiff: $breaks incompatible changes since ${releases[*]}; $list is $list_state"
[[ $breaks == 0 && $list_state == current ]]
