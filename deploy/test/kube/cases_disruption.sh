# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, which reads the variables
# Cases that disturb the shared release, most of them under load.

# case_rolling_upgrade first changes only chart and image, and then adopts the values of the shared release.
case_rolling_upgrade() {
  local mesh version released=${releases[-1]}
  reset_cluster
  publish_image "$kube_dir/$released/image" "flotilla:$released"
  helm install flotilla "$kube_dir/$released/helm" --set "image.repository=upstream.test/flotilla,image.tag=$released" "${helm_flags[@]}"
  find_mesh
  eventually "$timeout" status_is '.votes.voters == 3'
  mesh=$(query_status '[.cluster.id, (.members[].id)] | sort | join(" ")')
  version=$(query_status .node.version)
  cp "$work/mesh.secret" "$work/released.secret"
  start_load
  upgrade_release --set "image.tag=$image_tag"
  await_healthy 3
  status_is ".node.version as \$new | \$new != \"$version\" and all(.members[]; .version == \$new)"
  write_values
  helm upgrade flotilla "$chart" -f "$work/values.yaml" "${helm_flags[@]}"
  await_healthy 3
  stop_load
  find_mesh
  cmp "$work/mesh.secret" "$work/released.secret"
  equal "$(query_status '[.cluster.id, (.members[].id)] | sort | join(" ")')" "$mesh"
  equal "$(count_restarts)" 0
  answers 401 "http://$(server)/v2/team/load/tags/list"
  push_app upgraded
  run_app upgraded registry.internal/team/upgraded "${machines[@]}"
  delete_app upgraded
  touch "$work/installed"
  summarize "from $released to this build, then to declared accounts: $load_summary"
}

# write_unsafe_values: values without accounts, in which anyone pulls a private upstream, and a denial never applies.
write_unsafe_values() {
  cat >"$work/unsafe.yaml" <<END
image: {repository: upstream.test/flotilla}
name: registry.internal
policy:
  anonymous: {pull: ["**"]}
  rules:
    - {who: ["*"], repositories: ["team/**"], allow: [pull]}
    - {who: [guest], repositories: ["team/secret/**"], allow: []}
END
}

warns_of() { status_is "any(.warnings[]?; .code == \"$1\" and (.message | test(\"$2\")))"; }

# run_private_app NAME: the mesh fetches a new image with its own credentials, for machines that have none.
run_private_app() {
  local n
  publish_app "$1"
  for n in "${machines[@]}"; do eventually "$timeout" uses_mesh "$n" private.test:5443; done
  run_app "$1" "private.test:5443/library/$1" "${machines[@]}"
  delete_app "$1"
}

has_quota() { manage quota list | grep -F "$1"; }

# case_unsafe_upgrade keeps values that a new release may not have, through an upgrade, another change and a rollback.
case_unsafe_upgrade() {
  local values upstreams released=${releases[-1]} asking=()
  reset_cluster
  publish_image "$kube_dir/$released/image" "flotilla:$released"
  write_unsafe_values
  upstreams=$(add_private_upstream)
  values=(-f "$work/unsafe.yaml" "$upstreams" "${helm_flags[@]}")

  helm install flotilla "$kube_dir/$released/helm" "${values[@]}" --set "image.tag=$released"
  find_mesh
  eventually "$timeout" status_is '.votes.voters == 3'
  run_private_app before
  start_load

  helm upgrade flotilla "$chart" "${values[@]}" --set "image.tag=$image_tag,featureLevel=12" # for the rollback
  await_healthy 3
  run_private_app upgraded
  eventually 60 warns_of mesh-open .
  eventually 60 warns_of settings-unsafe private.test
  eventually 60 warns_of settings-unsafe rule

  upgrade_release --set-json 'quotas=[{"repositories": ["other/**"], "bytes": "1GiB"}]'
  eventually "$timeout" has_quota 'other/**'
  status_is 'all(.warnings[]?; .code != "apply-failing" and .code != "setting-unknown")'
  equal "$(count_restarts)" 0

  helm rollback flotilla 1 --wait "--timeout=${timeout}s"
  await_healthy 3
  run_private_app undone
  stop_load
  equal "$(count_restarts)" 0
  summarize "from $released without accounts and with unsafe entries, and back: $load_summary"
}

find_leader() { query_status '.members[] | select(.role == "leader").name'; }
drain_machine() { kubectl drain "$1" --ignore-daemonsets --force "--timeout=${timeout}s"; }

case_drain() {
  local pod machine uid
  need_release
  pod=$(find_leader)
  machine=$(pod_machine "$pod")
  uid=$(pod_uid "$pod")
  start_load
  drain_machine "$machine"
  eventually "$timeout" status_is "any(.members[]; .name == \"$pod\" and .state == \"down\")"
  kubectl uncordon "$machine"
  await_new_pod "$pod" "$uid"
  await_healthy 3
  stop_load
  summarize "the leader's machine was drained and came back: $load_summary"
}

member_id() { query_status ".members[] | select(.name == \"$1\").id"; }

# lose_volumes POD...: deletes the claims and the pods, which then start empty.
lose_volumes() {
  add_volumes "${machines[@]}"
  kubectl delete pvc "${@/#/data-}" --wait=false
  kubectl delete pod "$@" --wait=false
}

# flotilla-0 is the first of the nodes that create a mesh, so it is the one that might create a second.
case_lost_volume() {
  local member uid
  need_release
  member=$(member_id flotilla-0)
  uid=$(pod_uid flotilla-0)
  start_load
  lose_volumes flotilla-0
  await_new_pod flotilla-0 "$uid"
  await_healthy 3
  stop_load
  [[ $(member_id flotilla-0) != "$member" ]]
  check_confirmed "$(pod_address flotilla-0)"
  equal "$(kubectl get pod flotilla-0 -o 'jsonpath={.status.containerStatuses[0].restartCount}')" 0
  summarize "an empty flotilla-0 replaced its member: $load_summary"
}

case_scale_up() {
  need_release
  start_load
  upgrade_release --set nodes=5
  await_healthy 5
  stop_load
  summarize "3 to 5 nodes: $load_summary"
}

list_voters() { query_status '.members[] | select(.role == "leader" or .role == "voter") | .name'; }

# has_votes_apart asks Kubernetes, not the mesh, where the voters run.
has_votes_apart() {
  local voters
  mapfile -t voters < <(list_voters)
  equal "$(kubectl get pods "${voters[@]}" -o json | jq -c '[.items[].spec.nodeName] | sort')" '["n1","n2","n3"]'
}

has_no_vote_on() { status_is "all(.members[]; .failureDomain != \"$1\" or .role == \"replica\")"; }

# case_votes_apart drains the machine that has one of five nodes, until its vote has moved to a machine that has one already.
case_votes_apart() {
  local single shared survivor failed_at
  need_release 5
  eventually "$timeout" has_votes_apart
  read -r single shared < <(kubectl get pods -l "$node_pods" -o json | jq -r '[.items[].spec.nodeName] | group_by(.) | sort_by(length) | "\(.[0][0]) \(.[2][0])"')
  drain_machine "$single"
  eventually "$timeout" has_no_vote_on "$single"
  eventually 60 status_is 'any(.notes[]; test("share the failure domain"))'
  kubectl uncordon "$single"
  await_pods
  await_healthy 5
  eventually "$timeout" has_votes_apart

  # Kubernetes needs a minute to notice a dead machine, and until then the Service sends requests to it.
  survivor=$(kubectl get pods -l "$node_pods" --field-selector "spec.nodeName=$single" -o 'jsonpath={.items[0].status.podIP}:5000')
  power_off "$shared"
  failed_at=$SECONDS
  eventually 60 push_artifact "$survivor"
  failed_at=$((SECONDS - failed_at))
  check_confirmed "$survivor"
  boot_machine "${shared#n}"
  await_healthy 5
  await_pods
  summarize "the votes returned to three machines after a drain; without a machine that had two nodes, a push worked after $failed_at s, and nothing was lost"
}

case_scale_down() {
  need_release 5
  start_load
  upgrade_release --set nodes=3
  status_is '[.members[].name] | sort == ["flotilla-0", "flotilla-1", "flotilla-2"]'
  kubectl wait --for=delete pod/flotilla-3 pod/flotilla-4 "--timeout=${timeout}s"
  await_healthy 3
  stop_load
  summarize "5 to 3 nodes, drained by the upgrade: $load_summary"
}

case_old_volume() {
  local volume
  if [[ ! -e $work/installed ]] || ! kubectl get pvc data-flotilla-3; then need_release 4; fi
  need_release 3
  volume=$(kubectl get pvc data-flotilla-3 -o 'jsonpath={.spec.volumeName}')
  start_load
  upgrade_release --set nodes=4
  await_healthy 4
  stop_load
  equal "$(kubectl get pvc data-flotilla-3 -o 'jsonpath={.spec.volumeName}')" "$volume"
  equal "$(kubectl get pod flotilla-3 -o 'jsonpath={.status.containerStatuses[0].restartCount}')" 0
  summarize "flotilla-3 joined again with the volume that it had before it was drained: $load_summary"
}

# case_recovery loses the volumes of two of the three voters at once. With a fourth node, a vote could move
# to it after the voters were listed, and the quorum would survive.
case_recovery() {
  local mesh voters uids=() i
  need_release 3
  push_artifact "$(server)"
  await_healthy 3
  mesh=$(query_status .cluster.id)
  mapfile -t voters < <(list_voters | sort | head -n 2)
  for i in 0 1; do uids[i]=$(pod_uid "${voters[i]}"); done
  lose_volumes "${voters[@]}"
  eventually "$timeout" status_is '.votes.spare < 0'
  eventually 60 check_confirmed "$(server)"
  upgrade_release --set recover=first
  for i in 0 1; do await_new_pod "${voters[i]}" "${uids[i]}"; done
  await_healthy 3
  equal "$(query_status .cluster.id)" "$mesh"
  push_artifact "$(server)"
  check_confirmed "$(server)"
  summarize "two of three voters lost their volumes; recover=first brought pushes back, and all $(wc -l <"$load/confirmed") images"
}

# drop_to_pod POD MATCH...: drops these packets to a pod, on its machine.
drop_to_pod() {
  local machine address
  machine=$(pod_machine "$1")
  address=$(pod_address "$1")
  on_machine "${machine#n}" iptables -t raw -A PREROUTING -d "${address%:*}" "${@:2}" -j DROP
}

# case_cut_off_pod blocks the peer port of a follower, which must leave the Service. It then blocks its gossip too. The pod may
# now be the only one that its machine reaches, so it must be ready again.
case_cut_off_pod() {
  local pod machine started
  need_release
  pod=$(query_status 'first(.members[] | select(.role == "voter").name)')
  machine=$(pod_machine "$pod")
  push_app kept
  serves "$(pod_address "$pod")" team/kept "$work/images/kept" latest
  drop_to_pod "$pod" -p tcp --dport 5001
  started=$SECONDS
  kubectl wait --for=condition=Ready=false "pod/$pod" --timeout=60s
  started=$((SECONDS - started))
  eventually 30 lacks_endpoint "$(pod_address "$pod")"
  start_load
  push_app masked
  run_app masked registry.internal/team/masked "${machines[@]}"
  stop_load
  equal "$(grep -vcx ok "$load/pushes")" 0

  drop_to_pod "$pod" -p tcp ! --dport 5000
  drop_to_pod "$pod" -p udp
  kubectl wait --for=condition=Ready "pod/$pod" --timeout=60s
  on_machine "${machine#n}" ctr -n cut-off images pull --plain-http --user "ci:$robot_secret" "$(pod_address "$pod")/team/kept:latest"
  on_machine "${machine#n}" iptables -t raw -F PREROUTING
  delete_app masked
  await_healthy 3
  summarize "a pod with a blocked peer port left the Service after $started s: $load_summary; cut off from all, it served its machine"
}

# lacks_endpoint ADDRESS: no machine sends the clients of a Service there.
lacks_endpoint() {
  local n
  for n in "${machines[@]}"; do on_machine "$n" iptables -t nat -S; done | sed -n "/--to-destination $1\$/p" | diff - /dev/null
}
