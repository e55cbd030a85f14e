# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, which reads the variables
# Cases that need a release of their own.

render_release() { helm template flotilla "$chart" -f "$work/values.yaml"; }
list_generated_secrets() { kubectl get secret flotilla-mesh flotilla-machines -o json | jq -ec '[.items[].data]'; }

# case_rendered_twice uses the chart as Argo CD does, which renders it without a cluster. A finished job is gone by the next time.
case_rendered_twice() {
  local secrets uid
  reset_cluster
  write_values
  render_release | kubectl apply -f -
  await_pods
  kubectl rollout status daemonset/flotilla-machines "--timeout=${timeout}s"
  secrets=$(list_generated_secrets)
  render_release | kubectl apply -f -
  kubectl delete jobs --all
  render_release | kubectl apply -f -
  kubectl wait --for=condition=Complete jobs --all "--timeout=${timeout}s"
  equal "$(list_generated_secrets)" "$secrets"
  uid=$(pod_uid flotilla-1)
  kubectl delete pod flotilla-1
  await_new_pod flotilla-1 "$uid"
  find_mesh
  await_healthy 3
  push_app rendered
  run_app rendered registry.internal/team/rendered 2
  render_release | kubectl delete --ignore-not-found -f -
  eventually "$timeout" has_no_pods "$agent_pods"
  check_containerd_files
  summarize "three times \"helm template | kubectl apply\" kept the secrets, and a restarted pod rejoined; \"kubectl delete\" restored the machines"
}

# case_tls has a certificate for the Service's address, from an authority that the machines do not know.
case_tls() {
  local scheme=https
  reset_cluster
  write_values
  authority mesh-authority
  certificate mesh-authority mesh serverAuth IP:10.79.0.6
  kubectl create secret generic mesh-tls "--from-file=tls.crt=$work/mesh.crt,tls.key=$work/mesh.key,ca.crt=$work/mesh-authority.crt"
  install_release -f "$work/values.yaml" --set nodes=1,tls.secretName=mesh-tls,service.clusterIP=10.79.0.6
  find_mesh
  push_app secure
  run_app secure registry.internal/team/secure "${machines[@]}"
  on_machine 1 sed -n /skip_verify/p /etc/containerd/certs.d/registry.internal/hosts.toml | diff - /dev/null
  helm test flotilla "--timeout=${timeout}s"
  upgrade_release --set nodes=2
  await_healthy 2
  helm uninstall flotilla --wait
  eventually "$timeout" has_no_pods "$agent_pods"
  check_containerd_files
  summarize "machines verified the mesh's certificate; test, upgrade and uninstall work with TLS"
}

# case_shared_machine installs three nodes while only two machines take pods.
case_shared_machine() {
  reset_cluster
  restrict_namespace
  kubectl cordon n3
  install_release --set open=false
  find_mesh
  eventually "$timeout" status_is '.votes.voters == 3 and any(.notes[]?; test("share the failure domain .*, so the mesh becomes read-only"))'
  summarize "status warns that pushes stop without the machine that has two voters"
}

# case_pod_security follows the advice with which the installation fails.
case_pod_security() {
  local started advice
  reset_cluster
  write_values
  kubectl label namespace "$namespace" pod-security.kubernetes.io/enforce=baseline
  started=$SECONDS
  if install_release -f "$work/values.yaml" 2>"$work/refusal"; then return 1; fi
  started=$((SECONDS - started))
  has_no_pods app.kubernetes.io/instance=flotilla
  read -ra advice < <(grep -oE 'kubectl label [^"]*' "$work/refusal")
  "${advice[@]}"
  install_release -f "$work/values.yaml" --set nodes=1
  summarize "under \"baseline\", the installation failed after $started s with a command, and worked after that command"
}

case_agent_verdicts() {
  CONTAINERD_1=$tools/debian/usr/bin/containerd CONTAINERD_2=$tools/containerd2/containerd FLOTILLA=$flotilla KEEP='' \
    "$root/deploy/test/clients/agent.sh" | tee "$work/verdicts"
  summarize "$(tail -n 1 "$work/verdicts")"
}

has_logged() { kubectl logs "$1" | grep -F -- "$2"; }

# case_two_clusters installs two releases of one name in two namespaces, the joining one first.
case_two_clusters() {
  local secret=(--set "secret.existing=flotilla-mesh,hostNetwork=true") value n
  reset_cluster
  value=$(openssl rand -base64 32)
  kubectl create secret generic flotilla-mesh "--from-literal=secret=$value"
  namespace=branch create_namespace
  namespace=branch kubectl create secret generic flotilla-mesh "--from-literal=secret=$value"
  namespace=branch install_release "${secret[@]}" --wait=hookOnly --set 'nodes=1,zone=branch,join={head-office.registry:5002}' \
    --set-json 'nodeSelector={"kubernetes.io/hostname": "n3"}'
  namespace=branch eventually "$timeout" has_logged flotilla-0 head-office.registry
  answers 503 http://10.77.0.13:5000/readyz

  install_release "${secret[@]}" --set nodes=2,zone=head,admin.passwordFrom=flotilla-admin \
    --set-json 'robots=[{"name": "ci", "secretFrom": "ci-push"}],policy={"rules": [{"who": ["ci"], "repositories": ["**"], "allow": ["pull", "push"]}]}'
  answers 503 http://10.77.0.13:5000/readyz
  kubectl create -f - <<END
{apiVersion: v1, kind: Service, metadata: {name: head-office}, spec: {clusterIP: None, selector: {${node_pods/=/: }}}}
END
  namespace=branch await_pods
  find_mesh
  await_healthy 3
  status_is '[.members[] | "\(.zone) \(.name)"] | sort == ["branch flotilla-0.branch", "head flotilla-0", "head flotilla-1"]'
  status_is '[.members[].address] | sort == ["10.77.0.11:5001", "10.77.0.12:5001", "10.77.0.13:5001"]'
  answers 401 -X POST http://10.77.0.13:5000/v2/team/app/blobs/uploads/
  for n in 1 3; do push_artifact "10.77.0.1$n:5000"; done
  for n in 1 3; do check_confirmed "10.77.0.1$n:5000"; done
  summarize "the release with join waited, named the address that it lacked, and then joined by the machines' addresses"
}

# need_single_node installs one node with values that charts commonly have, under Pod Security "restricted".
need_single_node() {
  [[ ! -e $work/single-node ]] || return 0
  reset_cluster
  restrict_namespace
  kubectl create configmap authority "--from-file=ca.crt=$state/authority.crt"
  write_values
  cat >"$work/single.yaml" <<END
nodes: 1
fullnameOverride: single
image: {digest: "$(crane digest "$upstream_ip/flotilla:$image_tag")"}
machines: {enabled: false}
upstreams: [{host: upstream.test, expectLogin: true}]
policy: {rules: [{who: [ci], repositories: ["**"], allow: [pull, push]}]}
env: {GOMEMLIMIT: 500MiB, HTTPS_PROXY: "http://127.0.0.1:9", NO_PROXY: .test, FLOTILLA_ZONE_RATE: 2000000}
extraVolumes: [{name: authority, configMap: {name: authority}}]
extraVolumeMounts: [{name: authority, mountPath: /etc/ssl/certs/test.crt, subPath: ca.crt}]
podSecurityContext: {runAsUser: 1000660000, runAsGroup: 1000660000, fsGroup: 1000660000}
service: {type: NodePort, nodePort: 30500, clusterIP: 10.79.0.5}
ingress: {enabled: true, host: registry.test}
END
  install_release -f "$work/values.yaml" -f "$work/single.yaml"
  find_mesh single
  touch "$work/single-node"
}

# No public registry can be reached. So the case shows that the node trusts the directory in which the image has the public roots.
case_ordinary_values() {
  need_single_node
  (($(grep -c 'BEGIN CERTIFICATE' "${flotilla%/*}/etc/ssl/certs/ca-certificates.crt") > 100))
  publish_app trusted
  serves "$(server)" upstream.test/library/trusted "$work/images/trusted" latest
  helm test flotilla "--timeout=${timeout}s"
  summarize "one restricted pod with a digest, another user, a proxy and an extra volume; it trusts the system's authorities"
}

# The release has an Ingress, but the cluster has no controller for it.
case_ingress_login() {
  need_single_node
  push_app behind
  kubectl create secret docker-registry pull --docker-server=127.0.0.1:30500 --docker-username=ci "--docker-password=$robot_secret"
  pod_fields='imagePullSecrets: [{name: pull}]' run_app behind 127.0.0.1:30500/team/behind 2
  ask -si -u '' -H 'Host: registry.test' -H 'X-Forwarded-For: 10.77.0.1' "http://$(server)/v2/" | grep -F 'realm="http://registry.test/v2/token"'
  summarize "the kubelet logged in at the node port, without the Ingress"
}

free_percent() { on_machine 4 stat -f -c '%a %b' /var/lib | awk '{ print int(100 * $1 / $2) }'; }

# case_shared_disk pulls more through a node than fits above the kubelet's threshold of 15 %, on the disk that the two share. On a
# smaller disk, the reserve that every node keeps would lie above that threshold anyway. The free space is at first between 15 and
# 20 %, where the kubelet's own images leave it.
case_shared_disk() {
  local i free lowest=100 uid
  reset_cluster
  mkdir "$state/n4"
  mkfs.ext4 -q -m 0 "$state/n4/disk" 8G >/dev/null
  boot_machine 4
  await_machine 4
  add_volumes 4
  install_release --set open=true,nodes=1,machines.enabled=false,persistence.size=500Mi \
    --set-json "upstreams=$(jq -Rsc '[{host: "upstream.test", ca: .}]' "$state/authority.crt")" --set-json 'nodeSelector={"kubernetes.io/hostname": "n4"}'
  find_mesh
  uid=$(pod_uid flotilla-0)
  status_is '.disk.total <= 500 * 1024 * 1024'
  on_machine 4 fallocate -l "$(on_machine 4 stat -f -c '%a %b %S' /var/lib | awk '{ printf "%.0f", ($1 - $2 * 0.175) * $3 }')" /var/lib/other
  equal "$(free_percent)" 17
  asking=()
  for i in {1..10}; do
    publish_large library/large:latest 32M
    serves "$(server)" upstream.test/library/large "$work/images/large" "$(jq -r '.manifests[0].digest' "$work/images/large/index.json")"
    free=$(free_percent)
    say "image $i: $free % free"
    ((free >= lowest)) || lowest=$free
  done
  ((lowest >= 15))
  mark_upstream_log
  serves "$(server)" upstream.test/library/large "$work/images/large" "$(jq -r '.manifests[0].digest' "$work/images/large/index.json")"
  { list_upstream_requests library/large || true; } | sed -n '\|"GET [^ ]*/blobs/|p' | diff - /dev/null
  kubectl wait --for=condition=DiskPressure=False node/n4 --timeout=0s
  equal "$(pod_uid flotilla-0) $(count_restarts)" "$uid 0"
  remove_extra_machine
  summarize "320 MiB went through a disk of 8 GiB that had 17 % free; it kept at least $lowest % free, and the last image stayed cached"
}
