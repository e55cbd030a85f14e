#!/usr/bin/env bash
# Runs a mesh of real processes with networks, disks and clocks of their own, breaks them by a seeded schedule while clients
# use it, and checks that nothing acknowledged is lost. FAULT_SEED repeats a run's operations and faults; FAULT_MINUTES is
# the length of the random schedule (5), which ends a little earlier where there are pushes enough; FAULT_SCENARIOS and
# FAULT_NEMESES choose some; FAULT_DIR holds disks and logs. What this machine cannot break is named, and the last line
# then says INCOMPLETE.
#
# For the scenarios with zones, FAULT_LOSSES is the number of zone losses in each topology (1), and FAULT_FAILOVERS that of
# the failovers (1). FAULT_TOPOLOGIES chooses some topologies, and FAULT_FULL=1 applies every survivable loss and every broken link
# instead of a seeded few.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

faults_tools
[[ -n ${FLOTILLA:-} ]] || build_all
mkdir "$work/faults"
flags=(-dir "${FAULT_DIR:-$work/faults}" -flotilla "$flotilla" -length "${FAULT_MINUTES:-5}m")
if [[ ${FAULT_SCENARIOS:-upgrade} == *upgrade* ]]; then
  build_commit "${releases[-1]}" "$work/older"
  flags+=(-old "$work/older")
fi
[[ -z ${FAULT_SEED:-} ]] || flags+=(-seed "$FAULT_SEED")
[[ -z ${FAULT_SCENARIOS:-} ]] || flags+=(-scenarios "$FAULT_SCENARIOS")
[[ -z ${FAULT_NEMESES:-} ]] || flags+=(-nemeses "$FAULT_NEMESES")
[[ -z ${FAULT_TOPOLOGIES:-} ]] || flags+=(-topologies "$FAULT_TOPOLOGIES")
[[ -z ${FAULT_LOSSES:-} ]] || flags+=(-losses "$FAULT_LOSSES")
[[ -z ${FAULT_FAILOVERS:-} ]] || flags+=(-failovers "$FAULT_FAILOVERS")
[[ -z ${FAULT_FULL:-} ]] || flags+=(-full)
"$root/bin/faults" "${flags[@]}"
