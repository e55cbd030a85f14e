#!/usr/bin/env bash
# Times syncs, a site's fill, restores, imports and cold pulls beside their peers, over links that delay each packet. All nodes
# have default settings. Needs root and an idle machine.
#
#   transfer-bench.sh [PART...]    of sync, site, restore, cold, trickle, share, limits and kill; default all
#
#   FLOTILLA               a program to measure instead of this tree
#   BASE                   a program or a commit that also runs each row, except in kill and at later sizes of sync;
#                          limits has the last release as its default
#   TRANSFER_PEERS         default "crane regsync skopeo"; empty, no peer runs
#   TRANSFER_JOBS          how many images a peer copies at once; each number is tried; default "128 48 20"
#   TRANSFER_IMAGES        default "200 2000" in sync, "1 40 400" in restore, 200 in site, 24 in cold, and 40 in limits and kill
#   TRANSFER_REPOSITORIES  default one for ten images
#   TRANSFER_LAYERS        of each platform, above one that all images share; default 3
#   TRANSFER_LAYER_BYTES   default 16000
#   TRANSFER_PLATFORMS     default 1; more make each image an index
#   TRANSFER_RTT           in ms; default 100 in site, 200 in restore, 400 in cold, else 50
#   TRANSFER_MBIT          default 20 in trickle and share, else 1000
#   TRANSFER_MIB           of a release in trickle; share has twice that, beside three times that in pulls; default 8
#   TRANSFER_TIMEOUT       seconds for one job; default 40 in trickle, else 600
#
# A missed goal is printed as BELOW GOAL. The script fails if a result is incomplete, or a process of flotilla exceeds 256 MiB.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lab/lab-hosts.sh
source "$root/deploy/test/lab/lab-hosts.sh"
# shellcheck source=deploy/test/lab/lab-deltas.sh
source "$root/deploy/test/lab/lab-deltas.sh"
# shellcheck source=deploy/test/lab/lab-downloads.sh
source "$root/deploy/test/lab/lab-downloads.sh"
# shellcheck source=deploy/test/lab/lab-datacenters.sh
source "$root/deploy/test/lab/lab-datacenters.sh"
# shellcheck source=deploy/test/bench/transfer-jobs.sh
source "$root/deploy/test/bench/transfer-jobs.sh"
# shellcheck source=deploy/test/bench/transfer-parts.sh
source "$root/deploy/test/bench/transfer-parts.sh"
# shellcheck source=deploy/test/bench/transfer-sharing.sh
source "$root/deploy/test/bench/transfer-sharing.sh"
# shellcheck source=deploy/test/bench/transfer-limits.sh
source "$root/deploy/test/bench/transfer-limits.sh"
# shellcheck source=deploy/test/bench/transfer-kills.sh
source "$root/deploy/test/bench/transfer-kills.sh"
PATH=$PATH:/usr/sbin

(($# > 0)) || set -- sync site restore cold trickle share limits kill
for part; do
  declare -F "part_$part" >/dev/null || die "there is no part $part"
done

need_namespaces
need jq
need /usr/bin/time time
[[ " $* " != *" limits "* ]] || need nginx
for name in registry crane "${peers[@]}"; do install "$name"; done
go_build "$root" -o bin/ ./deploy/test/{delayline,puller}
[[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla

declare -A program_of=([flotilla]=$flotilla)
builds=(flotilla)
[[ -z ${BASE:-} ]] || builds=(base flotilla)
if [[ -f ${BASE:-} ]]; then
  program_of[base]=$BASE
elif [[ -n ${BASE:-} || " $* " == *" limits "* ]]; then
  build_commit "${BASE:-${releases[-1]}}" "$work/base"
  program_of[base]=$work/base
fi
isolate

for build in "${!program_of[@]}"; do say "$build: $("${program_of[$build]}" version)"; done
say
say '| job | by | s | CPU s, servers + commands | peak MiB, server; command | MB on the link | ratio and goal |'
say '| --- | --- | ---: | ---: | ---: | ---: | --- |'
for part; do
  use_build flotilla
  "part_$part"
  lab_down
done

say
say "transfer-bench: $failed failed, and $missed missed a goal, in $SECONDS s"
((failed == 0))
