#!/usr/bin/env bash
# Measures pushes to meshes that have a quota and a signed webhook for all repositories, beside a mesh of the same build that has
# neither: one node each, then three. The webhook of the mesh "single" sends one event in each request, and that of "batched" up
# to 256. All meshes run at the same time and take turns within each round. A turn's CPU time includes the events that are still
# pending at its end. nginx receives the events on the same machine.
#
# The goal for each ratio is 0.95, and no event may be lost. The flood of bare manifest PUTs is only reported: it measures the
# HTTP request for each event, which no sender can avoid.
#
# ROUNDS (9) is the number of rounds; image-push has nine times as many, because each is one image. WORKLOADS lists the workloads,
# and SIZES (1 3) the sizes of the meshes. BENCH_FLAGS goes to "flotilla bench". The default workloads write tens of GiB.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
read -ra bench_flags <<<"--layer-size 1MiB --duration 1s ${BENCH_FLAGS:-}"
read -ra workloads <<<"${WORKLOADS:-image-push push-monolithic push-parallel manifest-put}"
read -ra sizes <<<"${SIZES:-1 3}"
declare -A first_node=() receiver=()

# start_target LABEL SIZE: starts a mesh of the next free nodes, and adds it to $targets.
start_target() {
  local node urls='' pids=''
  first_node[$1]=$((started + 1)) started=$((started + $2))
  mapfile -t nodes < <(seq "${first_node[$1]}" "$started")
  mesh_start
  for node in "${nodes[@]}"; do urls+=,http://${public[node]} pids+=,${pid[node$node]}; done
  targets+=(--pid "${pids#,}" "$1=${urls#,}")
}

# manage_target LABEL COMMAND...: one of flotilla's commands, sent to that mesh.
manage_target() {
  local node=${first_node[$1]}
  FLOTILLA_SERVER=http://${public[node]} FLOTILLA_SECRET_FILE=$work/data/$node/mesh.secret "$flotilla" "${@:2}"
}

# start_receiver LABEL BATCH: starts an nginx, and writes the policies that send to it.
start_receiver() {
  free_port && receiver[$1]=127.0.0.1:$port
  nginx_config "$1" >"$work/$1.conf" <<<"server { listen ${receiver[$1]}; keepalive_requests 1000000; return 204; }"
  spawn "$1" nginx -e stderr -c "$work/$1.conf"
  await 10 curl -sf "http://${receiver[$1]}" || die "the receiver does not answer; $(tail -n 5 "$work/$1.log")"
  cat >"$work/$1.yaml" <<END
quotas:
  - {repositories: ["**"], bytes: 1PiB}
webhooks:
  - {name: bench, url: "http://${receiver[$1]}/events", secret: "the secret of the benchmark", registry: registry.example, batch: $2}
END
}

webhook_count() { manage_target "$1" webhook status --json | jq ".webhooks[0] | $2"; }
has_sent_all() { [[ $(webhook_count "$1" .pending) == 0 ]]; }

# measure_workload NAME: prints a verdict for each mesh with policies.
measure_workload() {
  local label ratio figures verdict=reported rounds=${ROUNDS:-9}
  [[ $1 != image-push ]] || rounds=$((9 * rounds))
  "$flotilla" bench --json --settle --workloads "$1" --rounds "$rounds" "${bench_flags[@]}" "${targets[@]}" >"$work/report.json"
  jq -r '.results[0] as $plain | .results[1:][] | def round2: . * 100 | round / 100;
    "\(.target) \(.ratio // 0 | round2) \($plain.median | round2) -> \(.median | round2) \(.unit), spread \(.spread_percent | round) %;"
    + " CPU \($plain.server.cpu | round2) -> \(.server.cpu | round2) \(.server.cpu_unit)"' "$work/report.json" >"$work/rows"
  while read -r label ratio figures; do
    [[ $1 == manifest-put ]] || verdict=$(judge_goal "$ratio" '>=' 0.95) || failed=$((failed + 1))
    say "$verdict $1, $label: ratio $ratio; $figures"
  done <"$work/rows"
  for label in single batched; do
    await 600 has_sent_all $label || die "the webhook does not catch up; $(manage_target $label webhook status)"
    [[ $(webhook_count $label '.missed + .skipped') == 0 ]] || die "the webhook has lost events; $(manage_target $label webhook status)"
  done
}

compare_meshes() {
  local label workload started=0 targets=()
  for label in plain single batched; do start_target $label "$1"; done
  for label in single batched; do manage_target $label apply -f "$work/$label.yaml" >/dev/null; done
  for workload in "${workloads[@]}"; do measure_workload "$workload"; done
  mapfile -t nodes < <(seq "$started")
  mesh_stop
}

for command in curl jq nginx; do need "$command"; done
[[ -n ${FLOTILLA:-} ]] || build_all
start_receiver single 1
start_receiver batched 256
for size in "${sizes[@]}"; do
  say "== meshes of $size, with the clients spread over their nodes"
  compare_meshes "$size"
done
((failed == 0)) || die "$failed kinds of push miss their goal with a quota and a webhook"
