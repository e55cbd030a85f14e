#!/usr/bin/env bash
# Runs the pages of the last release, as they were printed, with the checks and the programs of this tree. A command that
# fails is shown, and needs a row in the release notes. Output that differs from the tour's is shown too, but may differ.
#
#   released-guides.sh [tour] [guides] [kube]   runs these checks, or the first two; "kube" runs edge-cluster.md
#
# The tour needs "make build", and the others "make packages". The variables of the checks apply, such as GUIDES.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"

# The checks read the pages of the tree in which they are.
tree=$work/tree
export_commit "${releases[-1]}" "$work/printed"
mkdir "$tree"
cp -r "$work/printed"/{README.md,docs} "$root"/{Makefile,deploy} "$tree/"
cp "$root/SECURITY.md" "$tree/" # that of 0.10.0 has no recipes for nodes of "flotilla init"

export PACKAGES=${PACKAGES:-$root/bin/packages} KUBE_DIR=${KUBE_DIR:-$cache/kube}

check_tour() {
  local page
  FLOTILLA=$flotilla UPDATE=1 "$tree/deploy/test/release/tour.sh" >/dev/null || return

  # Times, free disk space and IDs of releases differ from run to run.
  for page in README.md docs/guides/tour.md; do
    diff -U 0 -b -F '^\$ ' -I '[0-9][0-9]:[0-9][0-9]' -I '^disk ' -I '\b[0-9a-f]\{10\}\b' \
      --label "$page" --label 'real output' "$work/printed/$page" "$tree/$page" || true
  done
}

check_guides() { "$tree/deploy/test/release/guides.sh"; }

check_kube() { KUBE_IMAGE=$PACKAGES/image "$tree/deploy/test/kube/kube.sh" guide; }

(($# > 0)) || set -- tour guides
for name; do declare -F "check_$name" >/dev/null || die "there is no check $name"; done
for name; do "check_$name" || failed=$((failed + 1)); done

say "released-guides: $failed of $# checks failed with the pages of ${releases[-1]}"
((failed == 0))
