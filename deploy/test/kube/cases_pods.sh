# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, which reads the variables
# The case that compares the gate, the blocks and "not stored" with what Kubernetes reports of pods that name tags. Machine 1 is the
# site shop-7. The images have an empty layer and use the machine's BusyBox, so that a recording can hold them.
#
# KUBE_RECORD=FILE keeps the steps of a run that passes. TestVerdictsOnPodsOfARealCluster in cmd/flotilla/internal/e2e replays them.

pods_namespace=pos

kubectl_pos() { namespace=$pods_namespace kubectl "$@"; }

# record_step ARGUMENTS...: appends the object that jq makes of the arguments to the recording.
record_step() { jq -nc "$@" >>"$work/steps.jsonl"; }

# record_pods records the workloads' pods and CronJobs as the API server lists them, without the fields that all pods share.
record_pods() {
  kubectl get --raw "/api/v1/namespaces/$pods_namespace/pods" >"$work/pods.json"
  kubectl get --raw "/apis/batch/v1/namespaces/$pods_namespace/cronjobs" >"$work/cronjobs.json"
  # shellcheck disable=SC2016 # these are variables of jq
  record_step --slurpfile pods "$work/pods.json" --slurpfile cronJobs "$work/cronjobs.json" '
    {cluster: {pods: $pods[0].items, cronJobs: $cronJobs[0].items}}
    | walk(if type == "object" then del(.managedFields, .annotations, .volumes, .volumeMounts, .tolerations, .user) else . end)'
}

# expect_at centre|site CODE PATTERN COMMAND...: waits until a command exits with this code and prints a match, and records that.
# A pattern that begins with ! must not match.
expect_at() {
  eventually "$timeout" has_outcome "$@"
  # shellcheck disable=SC2016 # these are variables of jq
  record_step --arg at "$1" --argjson code "$2" --arg pattern "$3" --arg line "${*:4}" '{command: {$at, $line, $code, $pattern}}'
}

has_outcome() {
  local run=at_centre code=0 output
  [[ $1 == centre ]] || run=manage
  output=$("$run" "${@:4}" 2>&1) || code=$?
  say "$output"
  equal "$code" "$2" || return
  if [[ $3 == '!'* ]]; then [[ ! $output =~ ${3#!} ]]; else [[ $output =~ $3 ]]; fi
}

expect_gate() { expect_at centre "$2" "$3" where "$1" --site shop-7 --running; }

# add_text LAYOUT TYPE TEXT [MORE]: adds a blob to a layout, and prints its descriptor.
add_text() {
  local digest size
  printf %s "$3" >"$1/next"
  read -r digest size < <(keep "$1" "$1/next")
  descriptor "application/vnd.oci.image.$2+json" "$digest" "$size" "${4:-}"
}

# write_build NAME SOURCE BUILD: makes the layout $work/images/NAME as BuildKit would. SOURCE alone determines the image, and each BUILD
# has its own attestation, and so its own index.
write_build() {
  local folder=$work/images/$1 layer config image attestation platform="\"os\":\"linux\",\"architecture\":\"$architecture\""
  local manifest='{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":%s,"layers":[%s]}'
  rm -rf "$folder" && mkdir -p "$folder/blobs/sha256"
  printf '{"imageLayoutVersion":"1.0.0"}' >"$folder/oci-layout"
  head -c 1024 /dev/zero >"$folder/layer.tar"
  layer=$(hash "$folder/layer.tar")
  cp "$folder/layer.tar" "$folder/blobs/${layer/://}"
  printf %s "{$platform,\"config\":{\"Env\":[\"SOURCE=$2\"]},\"rootfs\":{\"type\":\"layers\",\"diff_ids\":[\"$layer\"]}}" >"$folder/config.json"
  layer=$(descriptor application/vnd.oci.image.layer.v1.tar "$layer" 1024)

  config=$(add_text "$folder" config.v1 "$(<"$folder/config.json")")
  # shellcheck disable=SC2059 # the format is a constant
  image=$(add_text "$folder" manifest.v1 "$(printf "$manifest" "$config" "$layer")" "\"platform\":{$platform}")
  config=$(add_text "$folder" config.v1 "{\"os\":\"unknown\",\"architecture\":\"unknown\",\"build\":\"$2/$3\"}")
  # shellcheck disable=SC2059
  attestation=$(add_text "$folder" manifest.v1 "$(printf "$manifest" "$config" "$layer")" \
    '"platform":{"os":"unknown","architecture":"unknown"},"annotations":{"vnd.docker.reference.type":"attestation-manifest"}')
  image=$(add_text "$folder" index.v1 \
    "{\"schemaVersion\":2,\"mediaType\":\"application/vnd.oci.image.index.v1+json\",\"manifests\":[$image,$attestation]}")
  say "{\"schemaVersion\":2,\"manifests\":[$image]}" >"$folder/index.json"
}

index_of() { jq -r '.manifests[0].digest' "$work/images/$1/index.json"; }

# push_build centre|upstream NAME REPOSITORY:TAG: pushes a layout of write_build, and records its documents.
push_build() {
  local address=$centre_address documents
  [[ $1 == centre ]] || address=$upstream_ip
  crane push "$work/images/$2" "$address/$3"
  mapfile -t documents < <(grep -l '^{' "$work/images/$2"/blobs/sha256/*)
  # shellcheck disable=SC2016 # these are variables of jq
  record_step --arg at "$1" --arg image "$3" --slurpfile documents <(cat "${documents[@]}") \
    '{push: {$at, $image, documents: [$documents[] | tojson]}}'
}

# release_build NAME TAG...: pushes a layout to the centre as app/NAME, and waits until the site has it.
release_build() {
  local tag
  for tag in "${@:2}"; do push_build centre "$1" "app/$1:$tag"; done
  expect_at centre 0 complete where "app/$1:$tag" --site shop-7
}

# import_build NAME IMAGE: imports a Docker archive as K3s does, which also names the image by the manifest that the import makes up.
import_build() {
  local folder=$work/images/$1 ctr=(on_machine 1 ctr -n k8s.io images) digest
  say "[{\"Config\":\"config.json\",\"RepoTags\":[\"$2\"],\"Layers\":[\"layer.tar\"]}]" >"$folder/manifest.json"
  tar -C "$folder" -cf - manifest.json config.json layer.tar | "${ctr[@]}" import -
  digest=$("${ctr[@]}" ls | awk -v name="$2" '$1 == name { print $3 }')
  "${ctr[@]}" tag --force "$2" "${2%:*}@$digest"
}

# print_pod_spec IMAGE COMMAND [CONTAINER-FIELDS [POD-FIELDS]]
print_pod_spec() {
  say "{nodeSelector: {kubernetes.io/hostname: n1}, terminationGracePeriodSeconds: 0, automountServiceAccountToken: false, ${4:+$4,}
    volumes: [{name: busybox, hostPath: {path: '$(find "$tools/debian" -type f -path '*bin/busybox')'}}],
    containers: [{name: app, image: '$1', command: [/busybox, sh, -c, '$2'], ${3:+$3,}
      volumeMounts: [{name: busybox, mountPath: /busybox, readOnly: true}]}]}"
}

# deploy_pod NAME IMAGE [CONTAINER-FIELDS]: applies a Deployment with the strategy Recreate.
deploy_pod() {
  kubectl_pos apply -f - <<END
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {strategy: {type: Recreate}, selector: {matchLabels: {app: $1}},
  template: {metadata: {labels: {app: $1}}, spec: $(print_pod_spec "$2" 'exec /busybox sleep inf' "${3:-}")}}}
END
}

await_deployment() { kubectl_pos rollout status "deployment/$1" "--timeout=${timeout}s"; }
run_pod() { deploy_pod "$@" && await_deployment "$1"; }

# pod_is APP FILTER: the Deployment has one pod, of which a filter of jq is true.
pod_is() { kubectl_pos get pods -l "app=$1" -o json | jq -e ".items | length == 1 and (.[0] | $2)"; }
has_image_id() { pod_is "$1" ".status.containerStatuses[0].imageID == \"$2\""; }

# run_report VERSION Complete|Failed: gives the CronJob this version, of which 2 fails, and runs it once.
run_report() {
  local spec
  # shellcheck disable=SC2016 # the container's shell expands this
  spec=$(print_pod_spec "$centre/app/report:$1" '[ $SOURCE != report-2 ]' '' 'restartPolicy: Never')
  kubectl_pos apply -f - <<END
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: report},
  spec: {schedule: '0 0 29 2 *', jobTemplate: {spec: {backoffLimit: 0, template: {spec: $spec}}}}}
END
  kubectl_pos create job "report-$1" --from cronjob/report
  kubectl_pos wait "--for=condition=$2" "job/report-$1" "--timeout=${timeout}s"

  # A new agent reads the CronJobs at once, which shortens the case.
  kubectl delete pods -l "$agent_pods"
}

install_shop_with_centre() {
  local name
  reset_cluster
  for name in "$centre/app/" upstream.test/vendor docker.io/local/; do remove_image_names "$name"; done
  kubectl create -f - <<<"{apiVersion: v1, kind: Namespace, metadata: {name: $pods_namespace, labels: {test: case}}}"

  spawn_centre
  at_centre user add admin --admin --password-stdin <<<'a password of the admin'
  crane auth login "$centre_address" --username admin --password 'a password of the admin'
  at_centre edge add shop-7 --allow 'app/**' >"$work/token"
  kubectl create secret generic enrolment "--from-file=$work/token" "--from-file=ca.crt=$state/authority.crt"
  install_release -f - <<END
nodes: 1
open: true
name: "$centre"
edge: {of: "https://$centre", tokenFrom: enrolment, caFrom: enrolment}
upstreams:
  - {host: upstream.test, ca: $(jq -Rs . "$state/authority.crt")}
  - {host: images.test, ca: $(jq -Rs . "$state/authority.crt")}
nodeSelector: {kubernetes.io/hostname: n1}
machines: {nodeSelector: {kubernetes.io/hostname: n1}}
END
  find_mesh
  expect_at centre 0 '' pin add --site shop-7 --repo 'app/*'
}

# remove_image_names PREFIX: removes the names that an earlier run has left on the machine.
remove_image_names() {
  on_machine 1 ctr -n k8s.io images ls -q | awk -v prefix="$1" 'index($0, prefix) == 1' |
    on_machine 1 xargs -r ctr -n k8s.io images rm --sync
}

# start_first_release runs one image under two names, two imported images, and a local one.
start_first_release() {
  local name
  write_build web shared 1
  write_build worker shared 2
  for name in till pay report kiosk vendor tool; do write_build "$name" "$name-1" 1; done
  for name in web worker till pay kiosk; do release_build "$name" 1; done
  release_build report 1 stable
  push_build upstream vendor vendor:1

  run_pod web "$centre/app/web:1"
  kubectl_pos delete deployment web --cascade=foreground
  import_build vendor upstream.test/vendor:1
  import_build kiosk "$centre/app/kiosk:1"
  import_build tool docker.io/local/tool:1
  for name in worker till kiosk; do deploy_pod "$name" "$centre/app/$name:1"; done
  for name in pay-api pay-terminal; do deploy_pod "$name" "$centre/app/pay:1"; done
  deploy_pod vendor upstream.test/vendor:1
  deploy_pod tool local/tool:1 'imagePullPolicy: Never'
  for name in worker till kiosk pay-api pay-terminal vendor tool; do await_deployment "$name"; done

  has_image_id worker "$centre/app/web@$(index_of web)"
  pod_is vendor ".status.containerStatuses[0].imageID | contains(\"/vendor@\") and (endswith(\"$(index_of vendor)\") | not)"
  record_pods
}

check_first_release_verdicts() {
  local name
  for name in worker till pay; do expect_gate "app/$name:1" 0 'running at 1 site'; done
  expect_gate app/kiosk:1 1 'unknown; the image was imported'
  expect_at site 0 '!NOT STORED' machines
}

# start_second_release has an unchanged rebuild of till, a pay of which one pod fits no machine, and a report that fails.
start_second_release() {
  local first build=1
  first=$(index_of till)
  until [[ $(index_of till) > $first ]]; do write_build till till-1 $((++build)); done
  write_build pay pay-2 2
  write_build report report-2 2
  release_build till 2
  release_build pay 2
  release_build report 2 stable

  run_report 2 Failed
  deploy_pod pay-terminal "$centre/app/pay:2" 'resources: {requests: {memory: 1Pi}}'
  run_pod pay-api "$centre/app/pay:2"
  eventually "$timeout" pod_is pay-terminal '.status.phase == "Pending" and .spec.nodeName == null'
  run_pod till "$centre/app/till:2"

  has_image_id till "$centre/app/till@$first"
  record_pods
}

# check_second_release_verdicts: till has started last, so once its gate is open, pay-api counts as ready too.
check_second_release_verdicts() {
  expect_gate app/till:2 0 'running at 1 site'
  expect_gate app/pay:2 1 'not ready in unscheduled pod pos/pay-terminal'
}

# check_recall_of_cronjob: the CronJob's template counts as running, and the pod of its failed Job does not.
check_recall_of_cronjob() {
  expect_at centre 0 '' block add "app/report@$(index_of report)" --reason bad --rollback
  expect_at centre 0 'STILL RUNNING AT.*in CronJob pos/report' block list

  run_report 1 Complete
  run_pod pay-terminal "$centre/app/pay:2"
  equal "$(kubectl_pos get pods -l job-name=report-2 -o 'jsonpath={.items[*].status.phase}')" Failed
  record_pods
  expect_gate app/pay:2 0 'running at 1 site'
  expect_at centre 0 '!STILL RUNNING AT|unknown' block list

  # By now the centre also has the site's verdict on the imported images.
  expect_at centre 0 '!blocked-running|site-running-images' status --fail-on warning --json
}

# check_blocks_of_renamed_images: the runtime reports neither image under the digest that is blocked.
check_blocks_of_renamed_images() {
  local name digest
  for name in worker kiosk; do
    digest=$(index_of "$name")
    expect_at centre 0 '' block add "app/$name@$digest" --reason bad
    expect_at centre 0 "blocked but running: [[:print:]]*${digest:7:12} in pod pos/$name-" edge show shop-7
  done
  expect_at centre 1 'A blocked image still runs at shop-7' status
}

case_pods() {
  rm -f "$work/steps.jsonl"
  install_shop_with_centre
  start_first_release
  check_first_release_verdicts
  start_second_release
  check_second_release_verdicts
  check_recall_of_cronjob
  check_blocks_of_renamed_images
  kubectl logs -l "$agent_pods" --tail=-1 | sed -n '/cannot list/p' | diff - /dev/null
  [[ -z ${KUBE_RECORD:-} ]] || cp "$work/steps.jsonl" "$KUBE_RECORD"
  summarize "the gate, blocks and status were right for a shared image, a rebuild, imports, a pod without a machine and a failed Job"
}
