# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, which reads the variables
# The manual's edge site: one node, whose name is the centre's host, and whose own image comes from the centre. The centre is one
# process in the upstream's network.

centre=centre.test:7443
centre_address=$upstream_ip:7443

at_centre() { in_network "$flotilla" "$@" --server "https://$centre_address" --secret-file "$work/centre/mesh.secret"; }

# spawn_centre starts an empty centre.
spawn_centre() {
  rm -rf "$work/centre"
  spawn centre nsenter "--net=/run/netns/$cluster-upstream" "$flotilla" serve --data "$work/centre" --listen "$centre_address" \
    --advertise "$upstream_ip" --tls-cert "$state/upstream.crt" --tls-key "$state/upstream.key"
  eventually "$timeout" answers 200 "https://$centre_address/readyz?write"
}

# start_centre starts a centre that pins two images of flotilla for the site: "old" is the last release's, and "new" this build's.
start_centre() {
  spawn_centre
  write_app till
  crane push "$kube_dir/${releases[-1]}/image" "$centre_address/shop/flotilla:old"
  crane push "$image" "$centre_address/shop/flotilla:new"
  crane push "$work/images/till" "$centre_address/shop/till:latest"
  at_centre user add admin --admin --password-stdin <<<'a password of the admin'
  at_centre policy apply -f - <<<'anonymous: {pull: ["shop/**"]}'
  at_centre edge add shop-7 --allow 'shop/**' >"$work/token"
  at_centre pin add --site shop-7 --repo 'shop/**'
  kubectl create secret generic enrolment "--from-file=$work/token" "--from-file=ca.crt=$state/authority.crt"
}

# install_site N CHART TAG [FLAGS...]: the feature level is held, so that the old image can return.
install_site() {
  helm install flotilla "$2" "${helm_flags[@]}" "${@:4}" -f - <<END
image: {repository: "$centre/shop/flotilla", tag: $3}
nodes: 1
name: "$centre"
edge: {of: "https://$centre", tokenFrom: enrolment, caFrom: enrolment}
featureLevel: 12
nodeSelector: {kubernetes.io/hostname: n$1}
machines: {nodeSelector: {kubernetes.io/hostname: n$1}}
END
}

upgrade_site() { helm upgrade flotilla "$chart" --reset-then-reuse-values "${helm_flags[@]}" "$@"; }

# site_runs TAG: the node and the agent are ready with this image.
site_runs() {
  kubectl get pods -l 'app.kubernetes.io/name in (flotilla, flotilla-machines)' -o json | jq -e --arg image "$centre/shop/flotilla:$1" \
    '.items | length == 2 and all(.spec.containers[0].image == $image and .status.containerStatuses[0].ready)'
}

# need_old_site N: installs the chart and image of the last release on machine N, and waits until the site holds the new image.
need_old_site() {
  reset_cluster
  start_centre
  remove_image "$1" "$centre/shop/flotilla:new"
  install_site "$1" "$kube_dir/${releases[-1]}/helm" old
  eventually "$timeout" at_centre where shop/flotilla:new --site shop-7
  eventually "$timeout" at_centre where shop/till:latest --site shop-7
}

has_dead_agent() { kubectl get pods -l "$agent_pods" -o json | jq -e '.items | length == 1 and .[0].spec.containers[0].imagePullPolicy == "Never"'; }

# case_edge_online runs with containerd 2. It ends with a reinstallation over the files of an agent that was dead at the uninstall.
case_edge_online() {
  local upgraded reinstalled
  need_old_site 1
  upgraded=$SECONDS
  upgrade_site --set image.tag=new
  eventually "$timeout" site_runs new
  upgraded=$((SECONDS - upgraded))
  run_app till "$centre/shop/till" 1
  helm rollback flotilla --wait "--timeout=${timeout}s"
  eventually "$timeout" site_runs old
  upgrade_site --set image.tag=new
  eventually "$timeout" on_machine 1 sh -c "! grep '^server' /etc/containerd/certs.d/centre.test*/hosts.toml"

  kubectl patch daemonset flotilla-machines -p '{"spec": {"template": {"spec": {"containers": [{"name": "agent", "image": "none", "imagePullPolicy": "Never"}]}}}}'
  eventually "$timeout" has_dead_agent
  helm uninstall flotilla --wait
  eventually "$timeout" has_no_pods app.kubernetes.io/instance=flotilla
  on_machine 1 grep -r 'Written by flotilla' /etc/containerd/certs.d
  remove_image 1 "$centre/shop/flotilla"
  reinstalled=$SECONDS
  install_site 1 "$chart" new --set 'policy.anonymous.pull={shop/**}'
  site_runs new
  summarize "from ${releases[-1]} in $upgraded s, and back; after an uninstall with a dead agent, a new release ran in $((SECONDS - reinstalled)) s"
}

# case_edge_offline runs with containerd 1.6.
case_edge_offline() {
  local uid upgraded
  need_old_site 2
  drop_all_to_upstream
  uid=$(pod_uid flotilla-0)
  if upgrade_site --set image.tag=absent --timeout=15s; then return 1; fi
  equal "$(pod_uid flotilla-0)" "$uid"
  site_runs old
  upgraded=$SECONDS
  upgrade_site --set image.tag=new
  eventually "$timeout" site_runs new
  upgraded=$((SECONDS - upgraded))
  run_app till "$centre/shop/till" 2
  remove_image 2 "$centre/shop/flotilla:old"
  upgrade_site --set image.tag=old # this chart also runs the old image
  eventually "$timeout" site_runs old
  remove_image 2 "$centre/shop/flotilla:new"
  helm rollback flotilla --wait "--timeout=${timeout}s"
  eventually "$timeout" site_runs new
  summarize "without the centre: a wrong tag stopped nothing, the upgrade from ${releases[-1]} took $upgraded s, and a rollback got its image from the site"
}
