#!/usr/bin/env bash
# Rewrites released.txt: every released build applies the stories of levels_stories_test.go at each feature level that it
# supports. The working tree gives only the results of levels that no release has. It fails if two releases disagree.
set -euo pipefail
export LC_ALL=C
cd "$(dirname "$0")/../../../.."
here=metadata/state/testdata/levels
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export FLOTILLA_LEVEL_LOGS=$work/logs.json
go test -vet=off -count=1 -run '^TestLevelStoriesUseEveryField$' ./metadata/state

# record NAME applies the logs with the source in $work/NAME, and writes $work/NAME.txt.
record() {
  local package=metadata/state file
  [[ -d $work/$1/$package ]] || package=metadata
  for file in metadata/state/levels_replay_test.go "$here/record_test.go"; do
    sed "s/^package state$/package ${package##*/}/" "$file" >"$work/$1/$package/${file##*/}"
  done
  if ! go -C "$work/$1" test -vet=off -count=1 -v -run '^TestRecordLevels$' "./$package" >"$work/output"; then
    grep -v '^result: ' "$work/output" >&2
    exit 1
  fi
  sed -n 's/^result: //p' "$work/output" >"$work/$1.txt"
  echo "$1: $(wc -l <"$work/$1.txt") results"
}

read -ra releases < <(sed -n 's/^releases=(\([^)]*\)).*/\1/p' deploy/test/lib/lib.sh)
for commit in "${releases[@]}"; do
  mkdir "$work/$commit"
  git archive "$commit" | tar -x -C "$work/$commit"
  record "$commit"
done

sort -u "$work"/*.txt >"$work/released"
cut -d: -f1 "$work/released" | uniq -d >"$work/disputed"
if [[ -s $work/disputed ]]; then
  echo 'released builds disagree:' >&2
  (cd "$work" && grep -Ff disputed -- *.txt) >&2
  exit 1
fi

mkdir "$work/tree"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$work/tree"
record tree
awk -F: '!seen[$1]++' "$work/released" "$work/tree.txt" | sort >"$here/released.txt"
