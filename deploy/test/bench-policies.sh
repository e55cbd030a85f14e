#!/usr/bin/env bash
# Measures pushes to a mesh that has a quota and a signed webhook for all repositories, beside a mesh of the same build that
# has neither: one node each, then three. Both run at the same time and take turns within each round. The check fails if a
# ratio is below 0.95. nginx receives the events on the same machine.
#
# ROUNDS (9) is the number of rounds, and WORKLOADS the workloads. BENCH_FLAGS goes to "flotilla bench".
set -euo pipefail
# shellcheck source=deploy/test/lib.sh
source "$(dirname "$0")/lib.sh"
read -ra bench_flags <<<"--rounds ${ROUNDS:-9} ${BENCH_FLAGS:-}"
read -ra workloads <<<"${WORKLOADS:-image-push push-monolithic push-parallel manifest-put}"

# start_target LABEL FIRST SIZE: starts a mesh of the nodes from FIRST on, and adds it to $targets.
start_target() {
  local node urls='' pids=''
  mapfile -t nodes < <(seq "$2" $(($2 + $3 - 1)))
  mesh_start
  for node in "${nodes[@]}"; do urls+=,http://${public[node]} pids+=,${pid[node$node]}; done
  targets+=(--pid "${pids#,}" "$1=${urls#,}")
}

has_sent_all() { [[ $(manage webhook status --json | jq '.webhooks[0].pending') == 0 ]]; }

# compare_meshes SIZE: the mesh with the policies has node 1, to which manage sends its commands.
compare_meshes() {
  local size=$1 workload targets=()
  start_target plain $((size + 1)) "$size"
  start_target policies 1 "$size"
  manage apply -f "$work/policies.yaml" >/dev/null
  for workload in "${workloads[@]}"; do
    "$flotilla" bench --json --workloads "$workload" "${bench_flags[@]}" "${targets[@]}" >"$work/report.json"
    jq -r '.results as [$plain, $with] | def round2: . * 100 | round / 100;
      "\(if ($with.ratio // 0) >= 0.95 then "ok" else "MISSED" end) \($with.workload): ratio \($with.ratio // 0 | round2);"
      + " \($plain.median | round2) -> \($with.median | round2) \($with.unit), spread \($with.spread_percent | round) %;"
      + " CPU \($plain.server.cpu | round2) -> \($with.server.cpu | round2) \($with.server.cpu_unit)"' "$work/report.json" | tee -a "$work/verdicts"
    await 600 has_sent_all || die "the webhook does not catch up; $(manage webhook status)" # a backlog would slow the next workload
  done
  manage webhook status
  mapfile -t nodes < <(seq $((2 * size)))
  mesh_stop
}

for command in curl jq nginx; do need "$command"; done
[[ -n ${FLOTILLA:-} ]] || build_all
free_port && receiver=127.0.0.1:$port
nginx_config receiver >"$work/receiver.conf" <<<"server { listen $receiver; keepalive_requests 1000000; return 204; }"
spawn receiver nginx -e stderr -c "$work/receiver.conf"
await 10 curl -sf "http://$receiver" || die "the receiver does not answer; $(tail -n 5 "$work/receiver.log")"
cat >"$work/policies.yaml" <<END
quotas:
  - {repositories: ["**"], bytes: 1PiB}
webhooks:
  - {name: bench, url: "http://$receiver/events", secret: "the secret of the benchmark"}
END

say "== one node"
compare_meshes 1
say "== a mesh of three, with the clients spread over its nodes"
compare_meshes 3
! grep -q ^MISSED "$work/verdicts" || die "some pushes are more than 5 % slower with a quota and a webhook"
