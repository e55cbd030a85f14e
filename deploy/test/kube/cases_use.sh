# shellcheck shell=bash disable=SC2154 # kube.sh sources this after lib.sh
# Cases that follow one release from its installation to its removal.

case_install() {
  install_shared_release
  (($(wc -l <"$work/values.yaml") <= 15))
  find_mesh
  answers 401 -X POST "http://$(server)/v2/team/app/blobs/uploads/"
  answers 403 -X POST -u "ci:$robot_secret" "http://$(server)/v2/other/app/blobs/uploads/"
  answers 200 -u 'admin:a password of the admin' "http://$(server)/flotilla/v1/accounts"
  await_healthy 3
  status_is '[.members[].failureDomain] | sort == ["n1", "n2", "n3"]'
  eventually "$timeout" holds_all 3 3
  eventually 60 status_is '.notes == null'
  equal "$(count_restarts)" 0
  summarize "$(wc -l <"$work/values.yaml") lines of values: three nodes on three machines, accounts and policy in force, no warning"
}

case_own_name() {
  need_release
  push_app app
  run_app app registry.internal/team/app "${machines[@]}"
  delete_app app
  summarize "the robot pushed team/app, and every machine ran registry.internal/team/app"
}

# list_upstream_requests REPOSITORY: prints the upstream's log of the pulls of a repository since mark_upstream_log.
list_upstream_requests() { tail -n "+$(<"$work/upstream-mark")" "$state/upstream/registry.log" | grep -F "/v2/$1/"; }
mark_upstream_log() { say "$(($(wc -l <"$state/upstream/registry.log") + 1))" >"$work/upstream-mark"; }

# The mesh has accounts. If it refused the machines, containerd would fall back to the upstream, and the pods would start anyway.
case_upstream_name() {
  need_release
  publish_app web
  mark_upstream_log
  run_app web upstream.test/library/web "${machines[@]}"
  delete_app web
  list_upstream_requests library/web | tee "$work/requests"
  sed -n /containerd/p "$work/requests" | diff - /dev/null
  equal "$(grep -c '"GET [^ ]*/blobs/' "$work/requests")" 2
  summarize "every machine ran upstream.test/library/web; none asked the upstream, and the mesh fetched each blob once"
}

case_helm_test() {
  need_release
  helm test flotilla "--timeout=${timeout}s"
  equal "$(kubectl get pod flotilla-test -o 'jsonpath={.status.containerStatuses[0].image} {.status.phase}')" \
    "registry.internal/flotilla-test:latest Succeeded"
  summarize "pushed an image and ran it"
}

# case_changed_values adds an upstream for which only the mesh has a login, and replaces a robot's secret.
case_changed_values() {
  local upstreams n new_secret=another-secret-of-the-robot
  need_release
  publish_app private
  upstreams=$(add_private_upstream)
  upgrade_release "$upstreams"
  for n in "${machines[@]}"; do eventually "$timeout" uses_mesh "$n" private.test:5443; done
  run_app private private.test:5443/library/private "${machines[@]}"
  delete_app private

  set_robot_secret "$new_secret"
  eventually 60 answers 401 -u "ci:$robot_secret" "http://$(server)/v2/"
  set_robot_secret "$robot_secret"
  summarize "an upgrade added a private upstream, whose image then ran on every machine; a changed Secret changed the robot's login"
}

set_robot_secret() {
  kubectl patch secret ci-push -p "{\"stringData\": {\"password\": \"$1\"}}"
  eventually "$timeout" answers 200 -u "ci:$1" "http://$(server)/v2/"
}

has_restarted() {
  kubectl get pods -l "$1" -o json | jq -e '.items | length > 0 and all(.status.containerStatuses[0] | .restartCount > 0 and .state.running)'
}

# Only machine 1 has the images before the reboot, so the others then need their layers from the mesh.
case_cold_start() {
  local n booted
  need_release
  push_app own
  publish_app mirrored
  run_app own registry.internal/team/own 1
  run_app mirrored upstream.test/library/mirrored 1
  power_off upstream
  for n in "${machines[@]}"; do power_off "n$n"; done
  for n in "${machines[@]}"; do boot_machine "$n"; done
  booted=$SECONDS
  eventually "$timeout" has_restarted 'app in (own, mirrored)'
  booted=$((SECONDS - booted))
  start_pods own registry.internal/team/own 2 3
  start_pods mirrored upstream.test/library/mirrored 2 3
  for n in 2 3; do
    eventually "$timeout" has_printed "own-$n" own
    eventually "$timeout" has_printed "mirrored-$n" mirrored
  done
  eventually "$timeout" push_artifact "$(server)"
  delete_app own
  delete_app mirrored
  boot_upstream
  summarize "without the upstream, both pods ran again $booted s after all machines had rebooted, and on machines that never had their images"
}

has_succeeded() { kubectl get jobs -l "app.kubernetes.io/component=$1" -o json | jq -e 'any(.items[]; .status.succeeded == 1)'; }

case_backup_restore() {
  local mesh
  need_release
  push_app saved
  push_artifact "$(server)"
  mesh=$(query_status .cluster.id)
  upgrade_release --set 'backup.enabled=true,backup.schedule=* * * * *'
  kubectl exec flotilla-0 -- /flotilla backup - >"$work/backup.tar"
  { manage restore "$work/backup.tar" 2>&1 || true; } | grep -F 'All of it would be restored' # without --yes, it only verifies
  eventually "$timeout" has_succeeded backup

  helm uninstall flotilla --wait
  kubectl delete pvc -l "$node_pods"
  kubectl delete secret flotilla-mesh flotilla-machines
  eventually "$timeout" has_no_pods "$agent_pods"
  add_volumes "${machines[@]}"
  install_release -f "$work/values.yaml" --set restore.directory=registry --wait-for-jobs
  has_succeeded restore
  find_mesh
  [[ $(query_status .cluster.id) != "$mesh" ]]
  upgrade_release --set restore.directory=
  eventually "$timeout" uses_mesh 2 registry.internal upstream.test
  eventually "$timeout" check_confirmed "$(server)"
  start_pods saved registry.internal/team/saved 2
  eventually "$timeout" has_printed saved-2 saved
  delete_app saved
  summarize "the CronJob made a backup; after the loss of all volumes and secrets, a new release restored it, and a pod ran its image"
}

case_uninstall() {
  local n
  need_release
  for n in "${machines[@]}"; do uses_mesh "$n" registry.internal upstream.test; done
  forget_release
  helm uninstall flotilla --wait
  eventually "$timeout" has_no_pods "$agent_pods"
  check_containerd_files
  kubectl get secret flotilla-mesh
  publish_app direct
  run_app direct upstream.test/library/direct 1
  summarize "every machine's /etc/containerd has its former names, bytes, modes and owners; pulls go to the upstream again"
}
