#!/usr/bin/env bash
# Installs the Helm chart on a real Kubernetes, whose machines are namespaces of this host without a route to the outside, and
# uses it as people do. deploy/test/README.md lists the variables.
#
#   kube.sh [CASE...]        runs these cases, or all; with KEEP=1 the cluster stays, and the next run uses it
#   kube.sh run COMMAND...   runs kubectl, helm or another command in the network of a cluster that was kept
#   kube.sh on N COMMAND...  runs a command on its machine N
#   kube.sh down             removes it
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"
# shellcheck source=deploy/test/kube/cluster.sh
source "$root/deploy/test/kube/cluster.sh"
# shellcheck source=deploy/test/kube/images.sh
source "$root/deploy/test/kube/images.sh"
# shellcheck source=deploy/test/kube/release.sh
source "$root/deploy/test/kube/release.sh"
# shellcheck source=deploy/test/kube/load.sh
source "$root/deploy/test/kube/load.sh"
# shellcheck source=deploy/test/kube/flux.sh
source "$root/deploy/test/kube/flux.sh"
# shellcheck source=deploy/test/kube/cases_use.sh
source "$root/deploy/test/kube/cases_use.sh"
# shellcheck source=deploy/test/kube/cases_disruption.sh
source "$root/deploy/test/kube/cases_disruption.sh"
# shellcheck source=deploy/test/kube/cases_setups.sh
source "$root/deploy/test/kube/cases_setups.sh"
# shellcheck source=deploy/test/kube/cases_identity.sh
source "$root/deploy/test/kube/cases_identity.sh"
# shellcheck source=deploy/test/kube/cases_outages.sh
source "$root/deploy/test/kube/cases_outages.sh"
# shellcheck source=deploy/test/kube/cases_edge.sh
source "$root/deploy/test/kube/cases_edge.sh"
# shellcheck source=deploy/test/kube/cases_pods.sh
source "$root/deploy/test/kube/cases_pods.sh"
# shellcheck source=deploy/test/kube/cases_guide.sh
source "$root/deploy/test/kube/cases_guide.sh"
# shellcheck source=deploy/test/kube/cases_shops.sh
source "$root/deploy/test/kube/cases_shops.sh"
# shellcheck source=deploy/test/kube/cases_cronjobs.sh
source "$root/deploy/test/kube/cases_cronjobs.sh"
# shellcheck source=deploy/test/kube/cases_bucket.sh
source "$root/deploy/test/kube/cases_bucket.sh"
# shellcheck source=deploy/test/clients/scan-databases.sh
source "$root/deploy/test/clients/scan-databases.sh"

# Each case can run alone. In this order, most find the release that they need already installed.
cases=(running_images edge_online edge_offline pods new_machine pod_network pod_security silent_upstream agent_verdicts
  install own_name upstream_name helm_test changed_values cold_start backup_restore uninstall backup_s3 scan bucket
  unsafe_upgrade rolling_upgrade drain cut_off_pod lost_volume scale_up votes_apart scale_down old_volume recovery
  rendered_twice tls shared_machine two_clusters ordinary_values ingress_login shared_disk workload_identity guide shops)

# run_case NAME: runs in a shell of its own, which ends the processes that the case leaves.
run_case() {
  local started=$SECONDS
  trap 'for name in "${!pid[@]}"; do end "$name" || true; done' EXIT
  set -E
  trap print_stack ERR
  "case_$1"
  summarize "$(<"$work/summary") ($((SECONDS - started)) s)"
}

print_stack() {
  local i
  for ((i = 1; i < ${#FUNCNAME[@]} - 3; i++)); do say "failed in ${FUNCNAME[i]}, ${BASH_SOURCE[i]##*/}:${BASH_LINENO[i - 1]}" >&2; done
}

summarize() { say "$*" >"$work/summary"; }

# save_diagnostics CASE: keeps what explains a failure, because the next case starts from an empty cluster.
save_diagnostics() {
  local folder=$kube_dir/failures/$1 log
  rm -rf "$folder" && mkdir -p "$folder/pods"
  cp "$work/$1.out" "$folder/case.log"
  [[ ! -d $work/load ]] || cp -r "$work/load" "$folder/"
  kubectl get nodes,pods,pvc,jobs,services --all-namespaces -o wide >"$folder/objects.txt" 2>&1 || true
  kubectl get events --all-namespaces --sort-by .lastTimestamp >"$folder/events.txt" 2>&1 || true
  kubectl describe pods --all-namespaces >"$folder/pods.txt" 2>&1 || true
  manage status >"$folder/status.txt" 2>&1 || true
  for log in "$state"/*/*.log; do tail -n 2000 "$log" >"$folder/$(basename "${log%/*}")-${log##*/}"; done
  find "$state"/n?/{log/pods,pod-logs} -name '*.log' -newer "$work/case-start" -printf '%p %P\n' 2>/dev/null |
    while read -r log name; do cp "$log" "$folder/pods/${name//\//_}" || true; done || true
  kubectl get pods --all-namespaces -o wide 2>&1 | sed 's/^/  /' || true
  say "  logs, events and status: $folder"
}

finish() {
  local status=$?
  if [[ -n ${KEEP:-} ]]; then say "kept the cluster; \"$0 down\" removes it" >&2; else cluster_down; fi
  return "$status"
}

case ${1:-} in
  run) in_network "${@:2}" && exit || exit ;;
  on) on_machine "${@:2}" && exit || exit ;;
  down) cluster_down && exit || exit ;;
esac
(($# == 0)) || cases=("$@")
for name in "${cases[@]}"; do declare -F "case_$name" >/dev/null || die "there is no case $name"; done
if ! reason=$(check_host); then say "kube: SKIPPED: $reason" && exit 0; fi

install_tools
build_image
[[ ! " ${cases[*]}" =~ \ (unsafe_upgrade|rolling_upgrade|edge_) ]] || build_released_image "${releases[-1]}"
[[ " ${cases[*]} " != *" running_images "* ]] || build_hasty_image
[[ " ${cases[*]} " != *" backup_s3 "* && " ${cases[*]} " != *" bucket "* ]] || install_conda_tool rclone
[[ " ${cases[*]} " != *" scan "* ]] || install_conda_tool trivy
[[ " ${cases[*]} " != *" shops "* ]] || install_shop_tools
trap 'finish || cleanup; cleanup' EXIT
is_cluster_up || { cluster_down && cluster_up; }
publish_image "$image" "flotilla:$image_tag"
started=$SECONDS
for name in "${cases[@]}"; do
  touch "$work/case-start"
  failed_before=$failed
  try "$name" run_case "$name"
  ((failed == failed_before)) || { save_diagnostics "$name" && forget_release; }
done
say "kube: $passed passed, $failed failed, in $((SECONDS - started)) s"
((failed == 0))
