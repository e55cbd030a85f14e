#!/usr/bin/env bash
# Compares the three supported Go packages with the last release, and fails on an incompatible change.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

packages=(api/client api/admin api/sitelist)
release=${releases[-1]}

export CGO_ENABLED=0 GOFLAGS='-buildvcs=false -trimpath' # the exported release is no repository
apidiff=$(go -C "$root/.tools" tool -n apidiff)
export_commit "$release" "$work/release"

for package in "${packages[@]}"; do
  (cd "$work/release" && "$apidiff" -w "$work/released.api" "./$package")

  # apidiff exits with 0 whatever it finds.
  (cd "$root" && "$apidiff" -incompatible "$work/released.api" "./$package") | sed "s|^|$package |" | tee -a "$work/breaks"
done

say "apidiff: $(wc -l <"$work/breaks") incompatible changes in ${packages[*]} since $release"
[[ ! -s $work/breaks ]]
