# shellcheck shell=bash disable=SC2154 # kube.sh sources this after lib.sh
# The case in which the mesh keeps its blobs in the bucket of cases_cronjobs.sh.

# is_saved_since TIME: a save has begun after this time in seconds, and the bucket lacks nothing.
is_saved_since() {
  manage bucket status --json | jq -e "(.savedAt | sub(\"[.][0-9]+\"; \"\") | fromdate) > $1 and .savedBlobs > 0 and .unsavedBlobs == 0"
}

case_bucket() {
  local mesh name values=(-f "$work/values.yaml" -f "$work/bucket.yaml")
  reset_cluster
  write_values
  start_bucket
  for name in bucket-reader bucket-writer; do # rclone has no access policies
    kubectl create secret generic "$name" --from-literal=AWS_ACCESS_KEY_ID=key --from-literal=AWS_SECRET_ACCESS_KEY=secret
  done
  kubectl create configmap bucket-ca "--from-file=ca.crt=$state/authority.crt"
  cat >"$work/bucket.yaml" <<END
bucket:
  url: s3://backups/layers
  endpoint: https://$bucket_address
  secretName: bucket-reader
  caConfigMap: bucket-ca
  saver: {secretName: bucket-writer, every: 15s}
END
  install_release "${values[@]}"
  find_mesh
  await_healthy 3
  push_app layered
  eventually "$timeout" is_saved_since "$EPOCHSECONDS"
  kubectl logs deployment/flotilla-saver
  mesh=$(query_status .cluster.id)

  helm uninstall flotilla --wait
  kubectl delete pvc -l "$node_pods"
  eventually "$timeout" has_no_pods app.kubernetes.io/component=saver
  eventually "$timeout" has_no_pods "$agent_pods"
  add_volumes "${machines[@]}"
  install_release "${values[@]}" --set restore.takeOver=true --wait-for-jobs
  has_succeeded restore
  kubectl logs -l app.kubernetes.io/component=restore
  find_mesh
  [[ $(query_status .cluster.id) != "$mesh" ]]
  upgrade_release --set restore.takeOver=false
  eventually "$timeout" uses_mesh 2 registry.internal
  run_app layered registry.internal/team/layered 2
  delete_app layered
  push_app later
  eventually "$timeout" is_saved_since "$EPOCHSECONDS"
  await_healthy 3
  summarize "the Deployment saved a push; after the loss of all volumes, a new release took the bucket over, a pod ran its image, and saves went on"
}
