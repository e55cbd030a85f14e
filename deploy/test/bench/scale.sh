#!/usr/bin/env bash
# Measures garbage collection, the periodic pass, an idle node and the filling of a new node with 20,000 and 200,000 images,
# and fails if a target is missed. With a commit, it measures that build too, and this one must need half of its CPU.
#
#   scale.sh [COMMIT]
#
# SCALE_IMAGES (20000,200000) lists the sizes. SCALE_COPIES (60000) is the number of blobs after which the new node is stopped.
# The data goes to TMPDIR, and takes up to 6 GiB and a million inodes.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
(($# <= 1)) || die "usage: scale.sh [COMMIT]"

builds=()
if (($# == 1)); then
  label=$(git -C "$root" rev-parse --verify --quiet --short "$1^{commit}") || die "this clone has no commit $1"
  build_commit "$label" "$work/flotilla-$label"
  builds+=("$label=$work/flotilla-$label")
fi
[[ -n ${FLOTILLA:-} ]] || go_build "$root" -o bin/ ./cmd/flotilla
go_build "$root" -o "$work/scale" ./deploy/test/scale

"$work/scale" -dir "$work/data" -images "${SCALE_IMAGES:-20000,200000}" -copies "${SCALE_COPIES:-60000}" "${builds[@]}" "this=$flotilla" &
pid[scale]=$! # so that cleanup ends it, and it ends its nodes
wait "${pid[scale]}"
