# shellcheck shell=bash disable=SC2154 # kube.sh sources this after lib.sh
# Cases in which service accounts log in. The registry is one node beside the control plane, for which host.sh has given the
# kubelets a credential provider.

workload_registry=$control_ip:5000
cluster_issuer=https://kubernetes.default.svc

kubectl_second() { kubectl --server "https://$control_ip:6444" "$@"; }

# start_second_cluster starts an API server with the same issuer name, but with its own objects and its own key.
start_second_cluster() {
  local key=$work/second.key
  openssl genrsa -out "$key" 2048 2>/dev/null
  spawn second-cluster nsenter "--net=/run/netns/$cluster-control" "${host_environment[@]}" kube-apiserver \
    --etcd-servers http://127.0.0.1:2379 --etcd-prefix "/second-$SRANDOM" --advertise-address "$control_ip" --secure-port 6444 \
    --service-cluster-ip-range 10.80.0.0/24 --tls-cert-file "$state/api.crt" --tls-private-key-file "$state/api.key" \
    --token-auth-file "$state/tokens.csv" --authorization-mode RBAC --watch-cache=false --service-account-issuer "$cluster_issuer" \
    --service-account-key-file "$key" --service-account-signing-key-file "$key"
}

# trust_clusters NAME...: the service account till of each cluster, whose keys are in $work/NAME.jwks, may pull as the robot NAME.
trust_clusters() {
  local name
  {
    say "rules: [{who: ['*'], repositories: ['team/**'], allow: [pull]}]"
    say "robots: [$(printf '{name: %s}, ' "$@")]"
    say "trust:"
    for name; do
      say "- {issuer: '$cluster_issuer', keysFrom: {file: $name.jwks}, audience: registry.test,"
      say "   robots: [{robot: $name, claims: {sub: 'system:serviceaccount:$namespace:till'}}]}"
    done
  } >"$work/trust.yaml"
  in_network "$flotilla" apply -f "$work/trust.yaml" --server "https://$workload_registry" --secret-file "$work/workload/mesh.secret"
}

# pull_as ROBOT TOKEN: reads the image's manifest with a real client.
pull_as() {
  crane auth login "$workload_registry" --username "$1" --password "$2" 2>/dev/null
  crane manifest "$workload_registry/team/till" 2>&1
}

is_refused() { { pull_as "$2" "$3" || true; } | tee -a /dev/stderr | grep -F "$1" >/dev/null; }
has_pull_failed() { kubectl get events --field-selector "reason=Failed,involvedObject.name=$1" -o 'jsonpath={.items[*].message}' | grep -E '401|nauthorized'; }

case_workload_identity() {
  local second
  reset_cluster
  start_second_cluster
  spawn workload nsenter "--net=/run/netns/$cluster-control" "${host_environment[@]}" "$flotilla" serve --open --data "$work/workload" \
    --listen "$workload_registry" --advertise "$control_ip" --tls-cert "$state/api.crt" --tls-key "$state/api.key"
  eventually "$timeout" answers 200 "https://$workload_registry/readyz?write"
  write_app till
  crane push "$work/images/till" "$workload_registry/team/till:latest"
  kubectl get --raw /openid/v1/jwks >"$work/till.jwks"
  trust_clusters till
  answers 401 "https://$workload_registry/v2/team/till/manifests/latest"

  kubectl create serviceaccount till
  kubectl create serviceaccount other
  pod_fields='serviceAccountName: till' run_app till "$workload_registry/team/till" 1
  pod_fields='serviceAccountName: other' start_pods other "$workload_registry/team/till" 1
  eventually "$timeout" has_pull_failed other-1
  delete_app till
  delete_app other
  pull_as till "$(kubectl create token till --audience registry.test)"
  is_refused 'another audience' till "$(kubectl create token till)"

  eventually "$timeout" kubectl_second get --raw /readyz
  kubectl_second create namespace "$namespace"
  kubectl_second create serviceaccount till
  second=$(kubectl_second create token till --audience registry.test)
  is_refused 'not signed with a key that this registry trusts' till "$second"
  kubectl_second get --raw /openid/v1/jwks >"$work/branch.jwks"
  trust_clusters till branch
  pull_as branch "$second"
  is_refused 'no trust entry' till "$second"
  end second-cluster KILL || true
  summarize "a kubelet pulled with its pod's token; another service account, and the same one of a second cluster with the same issuer, were refused"
}
