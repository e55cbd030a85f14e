#!/usr/bin/env bash
# Measures the node's CPU time for requests that ask for little, with 20,000 and 200,000 tags: all in one repository, and ten
# in each. A row says BELOW GOAL if the large registry costs more than twice as much.
#
#   scale-reads.sh
#
# SCALE_IMAGES (20000,200000) gives the two sizes. The data goes to TMPDIR, and takes up to 6 GiB and a million inodes.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
(($# == 0)) || die "usage: scale-reads.sh"

[[ -n ${FLOTILLA:-} ]] || go_build "$root" -o bin/ ./cmd/flotilla
go_build "$root" -o "$work/scale" ./deploy/test/scale

"$work/scale" -reads -dir "$work/data" -images "${SCALE_IMAGES:-20000,200000}" "this=$flotilla" &
pid[scale]=$! # so that cleanup ends it, and it ends its nodes
wait "${pid[scale]}"
