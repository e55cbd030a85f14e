#!/usr/bin/env bash
# Compares the three supported Go packages with the last release, and fails on an incompatible change that
# apidiff-accepted.txt does not list.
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
  (cd "$root" && "$apidiff" -incompatible "$work/released.api" "./$package") | sed "s|^|$package |" >>"$work/breaks"
done

diff <(sed '/^#/d' "$root/deploy/test/code/apidiff-accepted.txt" | sort) <(sort "$work/breaks") ||
  die "apidiff: the incompatible changes since $release (>) differ from apidiff-accepted.txt (<)"
say "apidiff: ${packages[*]} have only the $(wc -l <"$work/breaks") accepted incompatible changes since $release"
