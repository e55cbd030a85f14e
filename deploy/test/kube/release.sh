# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, which reads the variables
# The release "flotilla" that most cases share, and what they ask of it. Each case runs in a shell of its own, so what it leaves
# for the next one is in files.

chart=$root/deploy/helm
node_pods=app.kubernetes.io/name=flotilla
agent_pods=app.kubernetes.io/name=flotilla-machines
robot_secret=the-secret-of-the-robot-ci
asking=(-u "ci:$robot_secret")
helm_flags=(--wait "--timeout=${timeout}s" --hide-notes)

forget_release() { rm -rf "$work"/{installed,single-node,load}; }

# reset_cluster removes what earlier cases and runs have left, also after a failure, and recreates the namespace.
reset_cluster() {
  local n
  forget_release
  remove_extra_machine
  is_running upstream || boot_upstream
  for n in "${machines[@]}"; do is_running "n$n" || { boot_machine "$n" && await_machine "$n"; }; done
  for n in "${machines[@]}"; do on_machine "$n" cp -n /etc/cni/10-pods.conflist /etc/cni/net.d/; done
  restore_upstream
  route_services 1
  kubectl uncordon -l kubernetes.io/os=linux >/dev/null
  kubectl delete namespace -l test=case "--timeout=${timeout}s" >/dev/null
  kubectl delete clusterroles,clusterrolebindings -l "$agent_pods" >/dev/null
  kubectl delete pv -l machine >/dev/null
  add_volumes "${machines[@]}"
  create_namespace
}

remove_extra_machine() {
  [[ -d $state/n4 ]] || return 0
  power_off n4
  kubectl delete node n4 --ignore-not-found # Kubernetes then deletes its pods
  rm -rf --one-file-system "$state/n4"
}

# create_namespace creates $namespace, with the secrets that the values name.
create_namespace() {
  kubectl create -f - >/dev/null <<END
{apiVersion: v1, kind: Namespace, metadata: {name: $namespace, labels: {test: case}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: flotilla-admin}, stringData: {password: a password of the admin}}
---
{apiVersion: v1, kind: Secret, metadata: {name: ci-push}, stringData: {password: $robot_secret}}
END
}

restrict_namespace() { kubectl label namespace "$namespace" pod-security.kubernetes.io/enforce=restricted; }

# write_values writes the values of the shared release to $work/values.yaml.
write_values() {
  cat >"$work/values.yaml" <<END
image: {repository: upstream.test/flotilla, tag: $image_tag}
name: registry.internal
admin: {passwordFrom: flotilla-admin}
robots:
  - {name: ci, secretFrom: ci-push}
policy:
  rules:
    - {who: [ci], repositories: ["team/**"], allow: [pull, push]}
upstreams:
  - host: upstream.test
    ca: $(jq -Rs . "$state/authority.crt")
  - {host: images.test, ca: $(jq -Rs . "$state/authority.crt")}
END
}

# add_private_upstream creates the login for the upstream's private port, and prints a flag that adds it to the upstreams of write_values.
add_private_upstream() {
  kubectl create secret generic private-login --from-literal=username=guest '--from-literal=password=a secret of node 2' >&2
  jq -Rsr '"--set-json=upstreams=" + ([{host: "upstream.test", ca: .}, {host: "images.test", ca: .},
    {host: "private.test:5443", ca: ., credentialsFrom: "private-login"}] | tojson)' "$state/authority.crt"
}

# install_release FLAGS...: installs this tree's chart and image, and waits as Helm does.
install_release() {
  helm install flotilla "$chart" --set "image.repository=upstream.test/flotilla,image.tag=$image_tag" "${helm_flags[@]}" "$@"
}

# upgrade_release FLAGS...: changes some values of the release.
upgrade_release() { helm upgrade flotilla "$chart" --reuse-values "${helm_flags[@]}" "$@"; }

install_shared_release() {
  reset_cluster
  write_values
  helm install flotilla "$chart" -f "$work/values.yaml" "${helm_flags[@]}"
  touch "$work/installed"
}

# need_release [NODES]: makes sure that the shared release runs with so many nodes (3), and is healthy.
need_release() {
  local nodes=${1:-3}
  [[ -e $work/installed ]] || install_shared_release
  [[ $(kubectl get statefulset flotilla -o 'jsonpath={.spec.replicas}') == "$nodes" ]] || upgrade_release --set "nodes=$nodes"
  find_mesh
  await_healthy "$nodes"
}

# find_mesh [NAME]: saves the address of the Service and the mesh's secret, for server and manage.
# shellcheck disable=SC2120 # the name is optional
find_mesh() {
  kubectl get service "${1:-flotilla}" -o 'jsonpath={.spec.clusterIP}:5000' >"$work/server"
  kubectl get secret "${1:-flotilla}-mesh" -o 'jsonpath={.data.secret}' | base64 -d >"$work/mesh.secret"
}

server() { cat "$work/server"; }
pod_address() { kubectl get pod "$1" -o 'jsonpath={.status.podIP}:5000'; }
pod_machine() { kubectl get pod "$1" -o 'jsonpath={.spec.nodeName}'; }

# manage COMMAND...: replaces that of lib.sh. The command runs outside the cluster, so that no case depends on "kubectl exec".
manage() { in_network timeout 60 "$flotilla" "$@" --server "$scheme://$(server)" --plaintext --insecure-tls --secret-file "$work/mesh.secret"; }

# query_status FILTER: applies a filter of jq to the status. The status of an unhealthy mesh is printed with exit code 1.
query_status() { { manage status --json || true; } | jq -er "$1"; }

# status_is FILTER: fails with the whole status unless the filter is true.
status_is() { query_status "$1" >/dev/null || { manage status && return 1; }; }

# await_healthy NODES: waits until exactly so many members are up, the votes have settled, and every blob has all its copies.
# The warning recovery-loss, which outlasts a recovery by a week, does not count.
await_healthy() {
  local healthy='.health == "ok" or ([.health] - [.warnings[]? | select(.code == "recovery-loss") | .message, "\(.node): \(.message)"] == [])'
  eventually "$timeout" status_is "($healthy) and (.members | length == $1 and all(.state == \"up\" and .standing == \"in\"))
    and .votes.voters >= ([$1, 3] | min | if . == 2 then 1 else . end) and (.votesMoving | not)
    and (.copies | .short == 0 and .lost == 0 and .unavailable == null and .unknown == null)"
}

await_pods() { kubectl rollout status "statefulset/${1:-flotilla}" "--timeout=${timeout}s"; }

# await_new_pod NAME UID: waits until a pod of this name, but not the one with this UID, is ready.
await_new_pod() { eventually "$timeout" is_new_pod_ready "$@"; }
is_new_pod_ready() {
  kubectl get pod "$1" -o json | jq -e --arg old "$2" '.metadata.uid != $old and any(.status.conditions[]?; .type == "Ready" and .status == "True")'
}
pod_uid() { kubectl get pod "$1" -o 'jsonpath={.metadata.uid}'; }

has_no_pods() { kubectl get pods -l "$1" -o name | diff - /dev/null; }

# count_restarts prints how often the containers of the nodes have restarted.
count_restarts() { kubectl get pods -l "$node_pods" -o json | jq '[.items[].status.containerStatuses[]?.restartCount] | add'; }

# status_code ARGUMENTS...: prints the status code of curl's request, which has no login unless the arguments give one.
status_code() { in_network curl -s --max-time 30 -o /dev/null -w '%{http_code}' "$@" || true; }
answers() { equal "$(status_code "${@:2}")" "$1"; }

# push_app NAME: the robot pushes a new image as team/NAME, with a real client.
push_app() {
  write_app "$1"
  crane auth login "$(server)" --username ci --password "$robot_secret" 2>/dev/null
  crane push --insecure "$work/images/$1" "$(server)/team/$1:latest"
}

# publish_app NAME: pushes a new image to the upstream, as library/NAME.
publish_app() { write_app "$1" && publish_image "$work/images/$1" "library/$1:latest"; }

# start_pods NAME IMAGE MACHINE...: starts the pod NAME-N on each machine N. $pod_fields has further fields of their spec.
start_pods() {
  local n
  for n in "${@:3}"; do
    cat <<END
---
apiVersion: v1
kind: Pod
metadata: {name: $1-$n, labels: {app: $1}}
spec:
  nodeName: n$n
  terminationGracePeriodSeconds: 0
  automountServiceAccountToken: false
  securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  containers: [{name: app, image: "$2", imagePullPolicy: Always, securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]
  ${pod_fields:-}
END
  done | kubectl create -f -
}

# run_app NAME IMAGE MACHINE...: runs the image of write_app NAME on these machines. No attempt to pull it may fail.
run_app() {
  local n
  start_pods "$@"
  kubectl wait --for=condition=Ready pods -l "app=$1" "--timeout=${timeout}s"
  for n in "${@:3}"; do eventually 30 has_printed "$1-$n" "$1"; done
  kubectl get events --field-selector reason=Failed -o json |
    jq -r --arg app "$1-" '.items[] | select(.involvedObject.name | startswith($app)).message' | diff - /dev/null
}

has_printed() { equal "$(kubectl logs "$1")" "$2"; }
delete_app() { kubectl delete pods -l "app=$1" --wait=false; }

# uses_mesh N HOST...: containerd on machine N is set to ask the mesh for the images of these hosts.
uses_mesh() {
  local host
  for host in "${@:2}"; do on_machine "$1" grep -qF "$(server)" "/etc/containerd/certs.d/$host/hosts.toml" || return; done
}

# check_containerd_files: every machine has the files that it had before the first installation.
check_containerd_files() {
  local n
  for n in "${machines[@]}"; do list_containerd_files "$n" | diff "$state/n$n/containerd-files" - || return; done
}
