#!/usr/bin/env bash
# Renders the Helm chart as different people would install and upgrade it. kubecheck stands in for the cluster, and a real node runs
# with the rendered settings. "make kube" tests the chart on a real cluster.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"
unset FLOTILLA_OPEN # the nodes get only what the chart renders

if [[ -n ${HELM:-} ]]; then helm() { "$HELM" "$@"; }; else install_tool helm; fi # HELM names another version's binary
chart=$root/deploy/helm
helm lint --strict --quiet "$chart" || die "helm lint"
go_build "$root/.tools" -o "$work/kubecheck" ./kubecheck
build_balanced

# check NAME COMMAND...: counts whether the command succeeds.
check() {
  if "${@:2}"; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    say "FAILED: $1"
  fi
}

# render FLAGS...: renders $chart into $work/out.yaml, and keeps the output before it as $work/before.yaml. A new release must say
# who may use it. So that each case need not, render adds a flag that leaves the document alone, unless $bare is set.
render() {
  local access=(--set env.FLOTILLA_OPEN=true)
  [[ -z ${bare:-} ]] || access=()
  [[ ! -e $work/out.yaml ]] || mv "$work/out.yaml" "$work/before.yaml"
  helm template "${release:-release}" "$chart" --kube-version 1.34.0 "${access[@]}" "$@" >"$work/out.yaml"
}

# accepts FLAGS...: kubecheck, with these flags, accepts what was rendered last.
accepts() { "$work/kubecheck" "$@" <"$work/out.yaml"; }

# understood NAME FLAGS...: with these flags the chart renders, and a cluster would accept it.
understood() {
  check "$1: rendering" render "${@:2}"
  check "$1" accepts
}

# upgrades NAME FLAGS...: like understood, and the result can replace what was rendered last.
upgrades() {
  check "$1: rendering" render "${@:2}"
  check "$1" accepts -previous "$work/before.yaml"
}

# refused NAME PATTERN FLAGS...: with these flags the chart does not render, and says why.
refused() {
  render "${@:3}" 2>"$work/error" || true
  check "$1 is refused" grep -qE -- "$2" "$work/error"
}

# holds NAME PATTERN, lacks NAME PATTERN: what was rendered last has such a line, or has none.
holds() { check "$1" grep -qE -- "$2" "$work/out.yaml"; }
lacks() { check "$1" test "$(grep -cE -- "$2" "$work/out.yaml")" = 0; }

# knows_args: flotilla knows all flags in the args of the only container that was rendered last.
knows_args() {
  local words
  mapfile -t words < <(awk '$1 != "-" { inside = 0 } inside { print $2 } / args:$/ { inside = 1 }' "$work/out.yaml" | tr -d '"')
  ((${#words[@]} > 0)) && "$flotilla" "${words[@]}" --help >/dev/null
}

# has_hooks NAME COMPONENT HOOKS: the jobs of this component that were rendered last are these hooks, in order.
has_hooks() {
  check "$1" equal "$(awk -v job="$2" '/^    app.kubernetes.io\/component:/ { of = $2 } $1 == "helm.sh/hook:" && of == job { print $2 }' "$work/out.yaml" | sort | xargs)" "$3"
}

# notes FLAGS...: renders the notes of $chart in place of its objects.
notes() {
  rm -rf "$work/notes" && cp -r "$chart" "$work/notes"
  { say '{{- define "notes" -}}' && cat "$chart/templates/NOTES.txt" && say '{{- end -}}'; } >"$work/notes/templates/_notes.tpl"
  say 'notes: {{ include "notes" . | toYaml | indent 2 | trim }}' >"$work/notes/templates/notes.yaml"
  chart=$work/notes check "the notes" render -s templates/notes.yaml "$@"
}

# installed KIND NAME JSON: the chart in $work/live finds this object in its cluster.
cp -r "$chart" "$work/live"
mkdir "$work/live/objects"
cat >"$work/live/templates/_lookup.tpl" <<'END'
{{- define "flotilla.lookup" }}{{ printf "objects/%s.%s" (index . 2) (index . 3) | (first .).Files.Get | default "{}" }}{{ end }}
{{- define "flotilla.kubeVersion" }}{{ .Files.Get "objects/Version.server" }}{{ end }}
END
installed() { say "$3" >"$work/live/objects/$1.$2"; }

# The examples of the manual. The first is the base of other cases.
awk -v to="$work/example" '/^```/ { inside = 0 } inside { print >(to n) } /^```yaml/ { inside = 1; n++ }' \
  "$root/docs/guides/operate/kubernetes.md" "$root/docs/reference/helm-chart.md" "$root/docs/guides/operate/kubernetes-procedures.md"
cp "$work/example1" "$work/manual.yaml"
check "the manual's first values fit 15 lines" test "$(wc -l <"$work/manual.yaml")" -le 15
for example in "$work"/example*; do
  is_whole=$(grep '^image:' "$example" || true) # the others are additions to the reader's values
  grep -q '^apiVersion:' "$example" || bare=$is_whole understood "the manual's ${example##*/}" -f "$example"
done
sed -n '/valuesObject:/,/destination:/s/^        //p' "$work"/example* >"$work/argo.yaml"
bare=yes understood "the manual's values for Argo CD" -f "$work/argo.yaml"

# Values of released charts.
understood "one node on the oldest Kubernetes" --set nodes=1 --kube-version 1.25.0
holds "it creates the mesh alone" 'FLOTILLA_EXPECT, value: "release-flotilla-0"'
cat >"$work/released.yaml" <<'END'
nodes: 7
tls: {secretName: tls}
secret: {existing: mesh}
zone: paris
join: [berlin.example:5002]
ingress: {enabled: true, className: nginx, tlsSecretName: tls}
monitor: {enabled: true}
service: {type: NodePort, nodePort: 30500}
persistence: {storageClass: fast}
priorityClassName: high
env: {FLOTILLA_CACHE_SIZE: 70%}
nodeSelector: {disk: ssd}
podLabels: {team: infra}
podAnnotations: {a: b}
affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: rack}}]}}
END
understood "everything" -f "$work/released.yaml" --set featureLevel=12
holds "the feature level is held" 'FLOTILLA_FEATURE_LEVEL, value: "12"'
holds "pods of a mesh in two clusters know both" 'FLOTILLA_JOIN, value: "release-flotilla-peers:5002,release-flotilla-seed:5002,berlin.example:5002"'
lacks "and never create a second mesh" FLOTILLA_EXPECT
holds "their names have the zone" 'FLOTILLA_NAME, value: "\$\(POD_NAME\).paris"'
lacks "an existing secret needs no job" create-secrets
holds "the user's affinity stays" 'topologyKey: rack'
holds "tokens are to be had through the Ingress" 'path: /token$'
holds "the end of an upload may take long" 'proxy-read-timeout: "900"$'
holds "and clients are sent there for them" 'FLOTILLA_PUBLIC_URL, value: "https://registry.example"'
holds "Prometheus scrapes the public port" '^ +port: registry$'
holds "there are alerts" 'alert: FlotillaNoLeader$'
holds "and a dashboard" 'grafana_dashboard: "1"'
understood "a monitor with a port of its own" \
  --set 'monitor.enabled=true,monitor.port=5003,monitor.interval=15s,monitor.labels.release=prometheus'
holds "the nodes serve the metrics there" 'FLOTILLA_METRICS_LISTEN, value: ":5003"'
holds "Prometheus scrapes that port" '^ +targetPort: metrics$'
holds "as often as it should" '^ +interval: 15s$'
holds "and selects the monitor by its label" '^    release: prometheus$'
understood "an Ingress without TLS" --set ingress.enabled=true,ingress.host=plain.example
holds "clients are sent there by http" 'FLOTILLA_PUBLIC_URL, value: "http://plain.example"'
holds "but kubelets are not" 'FLOTILLA_DIRECT_LOGIN, value: "true"'
understood "a proxy of one's own" --set ingress.enabled=true,env.FLOTILLA_PUBLIC_URL=https://own.example
lacks "need not send forwarding headers" FLOTILLA_DIRECT_LOGIN
understood "a size with a fraction and a decimal unit" --set persistence.size=1.5T
holds "is the capacity, in bytes" 'FLOTILLA_VOLUME_SIZE, value: "1500000000000"'
understood "volumes that were enlarged by hand" --set-string persistence.capacity=0
holds "are used in full" 'FLOTILLA_CAPACITY, value: "0"'
lacks "whatever was claimed" FLOTILLA_VOLUME_SIZE
understood "the defaults"
holds "a node uses no more than it has claimed" 'FLOTILLA_VOLUME_SIZE, value: "53687091200"'
lacks "unless its volume is older than that limit" FLOTILLA_CAPACITY
holds "and gives way before the kubelet evicts pods" 'FLOTILLA_MIN_FREE, value: "16%"'
holds "the image has the chart's version" "flotilla:$(sed -n 's/^appVersion: //p' "$chart/Chart.yaml")\"\$"
holds "Argo CD finds the kind that the server adds" '^      kind: PersistentVolumeClaim$'
holds "all pods start at once" 'podManagementPolicy: Parallel'
holds "addresses are published before pods are ready" 'publishNotReadyAddresses: true'
holds "the first three found the mesh" 'FLOTILLA_EXPECT, value: "release-flotilla-0,release-flotilla-1,release-flotilla-2"'
holds "the disruption budget is one" 'maxUnavailable: 1'
holds "a node knows its machine" 'FLOTILLA_FAILURE_DOMAIN.*spec.nodeName'
holds "nodes avoid sharing an availability zone" 'topologyKey: topology.kubernetes.io/zone'
holds "the mesh follows the StatefulSet" 'FLOTILLA_MANAGED, value: "true"'
holds "and is drained before it shrinks" '- --nodes=3$'
holds "the kubelet does not evict them" 'priorityClassName: system-cluster-critical'
holds "a job creates the secret" '"create-secrets","release-flotilla-mesh/secret"\]'
lacks "no secret, document or test is rendered" '^kind: (Secret|ConfigMap|DaemonSet|Pod)$|FLOTILLA_APPLY'

# Upgrades.
for commit in "${releases[@]}"; do
  export_commit "$commit" "$work/$commit"
  bare=yes chart=$work/$commit/deploy/helm render
  bare=yes upgrades "an upgrade from $commit" --is-upgrade
  lacks "leaves the mesh's access as it is" 'FLOTILLA_(OPEN|APPLY)'
done
commit=7bb9745 # the last chart that rendered the secret itself, and had no values for backups
chart=$work/$commit/deploy/helm render -f "$work/released.yaml"
upgrades "an upgrade of a release with join" -f "$work/released.yaml" --is-upgrade
holds "renames no node" 'FLOTILLA_NAME, valueFrom: .*metadata.name'
cp -r "$chart" "$work/reused"
cp "$work/$commit/deploy/helm/values.yaml" "$work/reused"
chart=$work/reused understood "an upgrade with --reuse-values" -f "$work/manual.yaml" --api-versions v1/Pod
chart=$work/reused refused "a backup with --reuse-values" reset-then-reuse-values --set backup.enabled=true
chart=$work/reused refused "a scan with --reuse-values" reset-then-reuse-values --set scan.enabled=true

chart=$work/$commit/deploy/helm render
installed Secret release-flotilla-mesh "{\"metadata\": {\"annotations\": {\"meta.helm.sh/release-name\": \"release\"}},
  \"data\": {\"secret\": \"$(sed -n 's/^  secret: //p' "$work/out.yaml")\"}}"
installed StatefulSet release-flotilla '{"spec": {"volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "51200Mi"}}}}]}}'
installed Service release-flotilla-peers '{"metadata": {"name": "release-flotilla-peers"}}'
chart=$work/live upgrades "an upgrade by Helm" --set 'join={paris.example:5002}'
holds "keeps its secret in the release" '^kind: Secret$'
lacks "and needs no job for it" create-secrets
holds "a later join renames no node" 'FLOTILLA_NAME, valueFrom: .*metadata.name'
installed Secret release-flotilla-mesh '{"metadata": {"name": "release-flotilla-mesh"}}'
installed Service release-flotilla-peers '{"metadata": {"annotations": {"flotilla/zone-in-names": "true"}}}'
chart=$work/live understood "an upgrade of a release that joined" --is-upgrade --set zone=paris
holds "keeps the zone in its names" 'FLOTILLA_NAME, value: "\$\(POD_NAME\).paris"'
lacks "the job's secret stays out of the release" '^kind: Secret$|create-secrets'
installed StatefulSet release-flotilla '{"spec": {"replicas": 3}}'
chart=$work/live understood "an upgrade to the same size" --is-upgrade --api-versions v1/Pod
has_hooks "drains nothing, so its image may lack the command" scale pre-rollback
job=$(grep -oE 'release-flotilla-scale-[0-9a-f]+' "$work/out.yaml")
chart=$work/live understood "a smaller size" --is-upgrade --api-versions v1/Pod --set nodes=2,persistence.whenScaled=Delete
has_hooks "is drained first" scale pre-upgrade,pre-rollback
holds "by a job of the same name" "name: $job\$"
lacks "which needs the mesh's answer before volumes are deleted" --allow-outage
installed Job "$job" '{"status": {"active": 1}}'
chart=$work/live understood "the old size while that job runs" --is-upgrade --api-versions v1/Pod
has_hooks "replaces the job" scale pre-upgrade,pre-rollback
installed StatefulSet release-flotilla '{"spec": {"volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "50Gi"}}}}]}}'
chart=$work/live refused "a new volume size" cascade=orphan --set persistence.size=100Gi

# The new image is pulled before a node stops.
understood "a tool that does not see the cluster"
has_hooks "always pulls first" pull pre-upgrade,pre-rollback
holds "on the machine of a node" 'values: \[flotilla, flotilla-pull\]'
installed StatefulSet release-flotilla '{"spec": {"replicas": 4}}'
for pod in 0:a:True 1:a:True 2:b:True 3:gone:False; do
  IFS=: read -r ordinal machine ready <<<"$pod"
  installed Pod "release-flotilla-$ordinal" "{\"spec\": {\"nodeName\": \"$machine\", \"containers\": [{\"name\": \"flotilla\", \"image\": \"own:latest\"}]},
    \"status\": {\"conditions\": [{\"type\": \"Ready\", \"status\": \"$ready\"}]}}"
done
chart=$work/live understood "another image" --is-upgrade --api-versions v1/Pod
has_hooks "is pulled once on each machine" pull 'pre-rollback pre-upgrade pre-upgrade'
lacks "but not where the node is down" 'nodeName: "gone"'
chart=$work/live understood "the same image, whose tag is latest in a repository of one's own" --is-upgrade --set image.repository=own
has_hooks "is not pulled" pull pre-rollback
understood "pullFirst=false" --set image.pullFirst=false
has_hooks "has no such job" pull ''

# The machines, and platforms.
understood "the agents" -f "$work/manual.yaml" --set 'machines.only={docker.io},zone=paris' --namespace infra
holds "need no pod network" '^      hostNetwork: true$'
holds "reach the directory of containerd's socket" 'path: "/run/containerd", type'
holds "report their machines" 'FLOTILLA_MACHINE, valueFrom'
holds "and their cluster" 'FLOTILLA_CLUSTER, value: "paris"'
holds "may list pods" 'name: release-flotilla-machines, namespace: "infra"'
holds "and CronJobs" 'resources: .cronjobs., verbs: .list.'
holds "do not fall back to a chosen upstream" '--only=docker.io'
holds "mirrored images have two copies" 'cacheCopies: 2$'
holds "and need the machines' login" 'expectLogin: true$'
understood "agents without more rights" -f "$work/manual.yaml" --set machines.reportImages=false,machines.containerd.socket=
lacks "get none" 'ClusterRole|/run/containerd|FLOTILLA_RUNTIME_SOCKET'
understood "metrics at the agents' port" -f "$work/manual.yaml" --set hostNetwork=true,monitor.port=5003
holds "move that port" 'ready-listen=127.0.0.1:5004'
holds "nodes on the machine's network start before the pod network" 'key: node.kubernetes.io/not-ready'
understood "machines that may pull no mirrored image" -f "$work/manual.yaml" --set 'machines.repositories={team/**}'
lacks "keep the warning about it" expectLogin
notes -f "$work/manual.yaml" --set 'machines.repositories={team/**,docker.io/library/*}'
holds "the notes name that upstream" 'pull the images of ghcr.io, registry.k8s.io, so'
holds "and the command for machine images" "mirror config containerd --write .* --registry 'registry.internal,docker.io,ghcr.io,registry.k8s.io'"
lacks "and have no other warning" "own image|pullPolicy|cannot report"
notes -f "$work/manual.yaml" --set image.repository=registry.internal/flotilla,image.pullPolicy=Always
holds "a mesh that needs itself is warned of" "own image only from this mesh"
holds "and one that needs its upstream" "pullPolicy=Always"
notes -f "$work/manual.yaml" --set machines.login=false
holds "and machines that cannot report" "cannot report"
installed Version server v1.34.1+k3s1
chart=$work/live understood "K3s" -f "$work/manual.yaml"
holds "has its own directory" 'containerd-config=/var/lib/rancher/k3s/agent/etc/containerd/config.toml'
holds "and socket" 'path: "/run/k3s/containerd", type'
holds "and evicts pods later" 'FLOTILLA_MIN_FREE, value: "10%"'
understood "RKE2" -f "$work/manual.yaml" --set platform=rke2
holds "has its own directory" 'containerd-config=/var/lib/rancher/rke2/agent/etc/containerd/config.toml'
installed DaemonSet release-flotilla-machines \
  '{"spec": {"template": {"spec": {"volumes": [{"name": "token"}, {"hostPath": {"path": "/etc/containerd"}}]}}}, "status": {"numberReady": 1}}'
chart=$work/live understood "K3s with the machine's containerd" -f "$work/manual.yaml" --is-upgrade
lacks "keeps its directory" /var/lib/rancher
installed Version server v1.34.1
understood "OpenShift" -f "$work/manual.yaml" --set platform=openshift
lacks "chooses the user, and has no agents" '65532|^kind: DaemonSet'
while IFS='|' read -r platform info advice; do
  installed Node '' "{\"items\": [{\"metadata\": {\"name\": \"m1\"}, \"status\": {\"nodeInfo\": {$info}}}]}"
  chart=$work/live refused "an agent on $platform" "machine m1 .*$advice" -f "$work/manual.yaml"
done <<'END'
CRI-O|"containerRuntimeVersion": "cri-o://1.34.0"|only containerd
Talos|"osImage": "Talos (v1.12.0)"|its own API
Bottlerocket|"osImage": "Bottlerocket OS 1.50.0"|its own API
GKE|"kubeletVersion": "v1.34.1-gke.100"|config_path
END
chart=$work/live refused "an agent on OpenShift" platform=openshift -f "$work/manual.yaml" --api-versions security.openshift.io/v1
chart=$work/live understood "GKE with prepared machines" -f "$work/manual.yaml" --set machines.enabled=true
chart=$work/live understood "an upgrade there" -f "$work/manual.yaml" --is-upgrade
rm "$work/live/objects/Node."
installed Namespace strict '{"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}}'
chart=$work/live refused "an agent under Pod Security" 'kubectl label --overwrite namespace strict' -f "$work/manual.yaml" --namespace strict
chart=$work/live understood "a mesh without agents there" --namespace strict

# Labels and annotations.
cat >"$work/labels.yaml" <<'END'
commonLabels: {team: infra}
podLabels: {team: nodes}
jobs: {podLabels: {kind: job}, podAnnotations: {sidecar: none}}
machines: {podLabels: {team: agents}, affinity: {nodeAffinity: {}}}
monitor: {enabled: true, labels: {team: monitoring}}
backup: {enabled: true}
service: {ipFamilyPolicy: PreferDualStack}
END
render -f "$work/manual.yaml"
upgrades "new labels" -f "$work/manual.yaml" -f "$work/labels.yaml"
render -f "$work/manual.yaml" -f "$work/labels.yaml" --api-versions v1/Pod
check "are on every object" equal "$(grep -cE '^    team: ' "$work/out.yaml")" "$(grep -c '^kind: ' "$work/out.yaml")"
for line in 'kind: job' 'sidecar: none'; do
  check "every job's pod has $line" equal "$(grep -c " $line\$" "$work/out.yaml")" "$(grep -cE '^kind: (Job|CronJob|Pod)$' "$work/out.yaml")"
done
holds "the agents have their affinity" 'nodeAffinity: \{\}'
holds "the Service has both families" 'ipFamilyPolicy: PreferDualStack'
refused "a label of the selectors" 'commonLabels|app.kubernetes.io/name' --set-json 'commonLabels={"app.kubernetes.io/name": "x"}'

# Jobs, under the longest name, and as Argo CD renders them again and again.
all=(-f "$work/manual.yaml" --set 'backup.enabled=true,restore.directory=old,restore.repository=team/app' --api-versions v1/Pod)
release=flotilla-$(printf 'x%.0s' {1..44})
understood "all jobs" "${all[@]}"
holds "the backup is incremental" '- --incremental$'
holds "one repository is restored" '- --repo=team/app$'
holds "the machines log in" '- --username=machines$'
holds "the nodes know the mesh's name" 'FLOTILLA_REGISTRY_NAME, value: "registry.internal"'
holds "helm test runs its image" 'image: "registry.internal/flotilla-test:latest"'
render "${all[@]}"
check "two renderings are equal" cmp "$work/before.yaml" "$work/out.yaml"
digest=sha256:$(printf '0%.0s' {1..64})
applied=("${all[@]:0:4}") # without --api-versions: "kubectl apply" does not replace a hook
render "${applied[@]}"
upgrades "jobs with another image" "${applied[@]}" --set "image.tag=1@$digest,tls.secretName=tls,backup.blobs=false"
holds "the backup has no blobs" '- --with-blobs=false$'
holds "and uses TLS" '- --server=https://flotilla-x+:5000$'
refused "a node name that is too long" 'longer than 63' --set 'zone=a-very-long-zone,join={a.example:5002}'
unset release
understood "a whole restore" -f "$work/manual.yaml" --set restore.directory=registry
lacks "mirrors nothing into the empty mesh" '^    upstreams:'
refused "a backup into the restored directory" 'another directory' --set backup.enabled=true,restore.directory=registry

# Backups in a bucket.
bucket=(--set 'backup.enabled=true,backup.url=s3://backups/prod/')
understood "a bucket" "${bucket[@]}" --set backup.secretName=s3,backup.caConfigMap=ca,restore.directory=old
holds "gets the backups" '- s3://backups/prod/registry$'
holds "is restored from" '- s3://backups/prod/old$'
holds "has its key" 'secretRef: \{ name: "s3" \}'
holds "has its authority" 'name: AWS_CA_BUNDLE'
lacks "needs no claim and no metadata service" '^kind: PersistentVolumeClaim|claimName|--s3-instance-role'
understood "a bucket with a role" "${bucket[@]}" --set backup.serviceAccountName=backups,backup.instanceRole=true
holds "has its account" 'serviceAccountName: "backups"'
holds "may ask the metadata service" '- --s3-instance-role$'
understood "a bucket with other defaults" "${bucket[@]}" --set backup.secretName=s3,backup.urlStyle=virtual,backup.timeout=20m
holds "is named in the host" '- "--s3-url-style=virtual"$'
holds "may be away for longer" '- "--s3-timeout=20m"$'
understood "a bucket with encryption" "${bucket[@]}" --set backup.secretName=s3,backup.encryption=aws:kms,backup.encryptionKeyId=alias/backups
holds "asks for it" '- --s3-encryption=aws:kms$'
holds "names the key" '- --s3-encryption-key-id=alias/backups$'
refused "a key's ID without KMS" 'needs backup.encryption' "${bucket[@]}" --set backup.secretName=s3,backup.encryptionKeyId=alias/backups
refused "a bucket without credentials" 'needs credentials' "${bucket[@]}"

# Layers in a bucket.
render
lacks "there is no bucket by default" 'bucket|saver'
layers=(--set 'bucket.url=s3://layers/r,bucket.endpoint=https://127.0.0.1:1,bucket.secretName=reader,bucket.saver.secretName=writer')
upgrades "layers in a bucket" "${layers[@]}"
holds "are in the document" '^      url: s3://layers/r$'
lacks "which leaves the zones to the mesh" '^      zones:'
release=flotilla-$(printf 'x%.0s' {1..44}) understood "a saver beside all jobs, under the longest name" "${all[@]}" "${layers[@]}"
render "${layers[@]}" --set bucket.caConfigMap=ca -s templates/statefulset.yaml
holds "the nodes have their key" 'secretRef: \{ name: "reader" \}'
holds "and the server's authority" 'name: AWS_CA_BUNDLE'
lacks "but not the saver's key" writer
understood "a saver" "${layers[@]}" -s templates/bucket.yaml --set serviceAccountName=nodes,bucket.caConfigMap=ca \
  --set bucket.saver.serviceAccountName=saves,bucket.saver.every=15m,bucket.saver.keepFor=3d,bucket.saver.encryption=AES256
for line in 'kind: Deployment' 'name: writer' 'serviceAccountName: saves' AWS_CA_BUNDLE --watch --every=15m --keep-for=3d --s3-encryption=AES256; do
  holds "the saver has $line" "$line\$"
done
lacks "and neither the nodes' key nor a claim" 'reader|nodes|claimName|restartPolicy: Never'
understood "a bucket in a second cluster" "${layers[@]}" --set 'join={a.example:5002}' --set-json 'bucket.zones=[]'
holds "may relieve no zone" '^      zones: \[\]$'
lacks "has no second saver" 'component: saver$'
understood "a take-over" -f "$work/manual.yaml" "${layers[@]}" --set restore.takeOver=true
holds "has its job" '- --take-over$'
holds "which knows the server" 'AWS_ENDPOINT_URL, value: "https://127.0.0.1:1"'
holds "and has the saver's key" 'secretRef: \{ name: "writer" \}'
lacks "neither saves nor mirrors meanwhile" 'component: saver$|^    upstreams:'
options=bucket.urlStyle=path,bucket.instanceRole=true,bucket.saver.timeout=20m,bucket.saver.encryption=aws:kms,bucket.saver.encryptionKeyId=alias/layers
render "${layers[@]}" --set "$options,bucket.saver.every=15m,bucket.saver.keepFor=3d" -s templates/bucket.yaml
check "the saver knows its flags" knows_args
render "${layers[@]}" --set "$options,restore.takeOver=true" -s templates/restore.yaml
check "and so does the take-over" knows_args
holds "which needs the style of URLs" '- --s3-url-style=path$'
refused "a take-over without a bucket" 'needs bucket.url' --set restore.takeOver=true
refused "a take-over of one repository" 'excludes restore' "${layers[@]}" --set restore.takeOver=true,restore.repository=app
refused "a bucket without a key to read" 'the nodes need credentials' "${layers[@]}" --set bucket.secretName=
refused "a bucket without a key to write" 'the saver needs credentials' "${layers[@]}" --set bucket.saver.secretName=
refused "a bucket at a site" 'excludes edge.of' "${layers[@]}" --set edge.of=https://registry.example
refused "a bucket in two clusters without zones" 'zones is required' "${layers[@]}" --set 'join={a.example:5002}'
refused "a bucket that replaces two zones" outlastsZones "${layers[@]}" --set 'bucket.zones={a,b}'
refused "an endpoint without a scheme" 'bucket[./]endpoint' "${layers[@]}" --set bucket.endpoint=s3.example
refused "an interval that is no duration" 'saver[./]every' "${layers[@]}" --set bucket.saver.every=hourly

# Scans.
render
lacks "nothing is scanned by default" 'component: scan$'
scan=(--set 'scan.enabled=true,scanning.robot=scanner,scan.secretFrom=scanner')
release=flotilla-$(printf 'x%.0s' {1..44}) understood "scans beside all jobs, under the longest name" "${all[@]}" "${scan[@]}"
understood "a scan" "${scan[@]}" -s templates/scan.yaml --set 'serviceAccountName=nodes,env.NODES_ONLY=1,scan.env.TRIVY_OFFLINE_SCAN=true'
lacks "has nothing of the nodes" 'flotilla-mesh|secret-file|claimName: "data-|serviceAccountName|65532|NODES_ONLY'
check "nor a token in either pod" equal "$(grep -c 'automountServiceAccountToken: false$' "$work/out.yaml")" 2
holds "has a user of its own" 'runAsUser: 65533$'
holds "has the scanner's settings" 'TRIVY_OFFLINE_SCAN, value: "true"'
holds "has a cache" '^kind: PersistentVolumeClaim'
understood "Grype" "${scan[@]}" --set 'scan.scanner=grype,scan.cache.existingClaim=own,scan.repositories={base/*},tls.secretName=tls'
holds "comes from its makers" 'image: "ghcr.io/anchore/grype:'
holds "scans more, over TLS" '"--insecure-tls","--repo=base/\*"\]$'
lacks "uses the existing claim" '^kind: PersistentVolumeClaim|component: bind'
understood "a watcher" "${scan[@]}" -s templates/scan.yaml --set scan.watch=true
holds "is a Deployment" '^kind: Deployment$'
holds "that watches" '"--watch"'
lacks "and has no job, and nothing of the nodes" '^kind: (Cron)?Job|restartPolicy: Never|flotilla-mesh|65532'
refused "a scan without a robot" 'needs scanning.robot' --set scan.enabled=true
refused "a scan without a secret" 'set scan.secretFrom' --set scan.enabled=true,scanning.robot=scanner
refused "a scan as the nodes' user" 'must differ' "${scan[@]}" --set podSecurityContext.runAsUser=65533
for value in {secretFrom,env.KEY.valueFrom.secretKeyRef.name,'extraVolumes[0].secret.secretName'}=release-flotilla-mesh \
  cache.existingClaim=data-release-flotilla-0 'extraVolumes[0].projected.sources[0].serviceAccountToken.path=token'; do
  refused "scan.$value" 'the scanner must not get' "${scan[@]}" --set "scan.$value"
done

# Ordinary values.
cat >"$work/ordinary.yaml" <<END
enabled: true
fullnameOverride: registry
image: {digest: "$digest"}
env:
  HTTPS_PROXY: {valueFrom: {secretKeyRef: {name: proxy, key: url}}}
  FLOTILLA_ZONE_RATE: 2000000
  FLOTILLA_ADVERTISE: \$(POD_NAME).example
extraVolumes: [{name: ca, configMap: {name: ca}}]
extraVolumeMounts: [{name: ca, mountPath: /etc/ssl/own}]
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
service: {clusterIP: 10.96.0.50}
hostNetwork: true
spread: required
recover: 20260301
END
sed -i 's/^version: .*/version: 0.1.0+abc/' "$work/live/Chart.yaml"
chart=$work/live understood "ordinary values" -f "$work/ordinary.yaml" --api-versions networking.gke.io/v1
holds "the image has its digest" "flotilla:[0-9.]+@$digest"
holds "a large number has no exponent" 'FLOTILLA_ZONE_RATE, value: "2000000"'
holds "nor has the ID of a recovery" 'FLOTILLA_RECOVER, value: "20260301@default"'
lacks "OpenShift may choose the user" 65532
holds "the machine's network has the cluster's DNS" 'dnsPolicy: ClusterFirstWithHostNet'
holds "nodes never share a machine" requiredDuringSchedulingIgnoredDuringExecution
holds "GKE admits the critical pods" '^kind: ResourceQuota$'

# Who may use the mesh.
bare=yes
for values in nodes=3 ingress.enabled=true 'upstreams[0].host=docker.io' edge.of=https://registry.example \
  restore.directory=old,restore.repository=app 'policy.immutable[0].repositories={release/**}'; do
  refused "a new mesh with only $values" 'admin.passwordFrom.*policy.anonymous.pull.*open=true' --set "$values"
  understood "an upgrade with only $values" --is-upgrade --set "$values"
done
refused "a new mesh with empty lists" 'who may use' --set-json 'accounts=[],robots=[],trust=[],policy={"anonymous": {"pull": []}}'
for values in admin.passwordFrom=admin 'robots[0].name=ci,robots[0].secretFrom=ci' \
  'login.issuer=https://id.example,login.client=a,login.who={*}' 'policy.anonymous.pull={pos/**}' 'join={a.example:5002}' restore.directory=old env.FLOTILLA_HTPASSWD=/etc/htpasswd; do
  understood "a new mesh with $values" --set "$values"
  lacks "is not open" 'FLOTILLA_OPEN|^      open:'
done
understood "an open mesh" --set open=true,settings.copies=2
holds "is open from the start" 'FLOTILLA_OPEN, value: "true"'
holds "and after an upgrade" '^      open: true$'
holds "beside the other settings" '^      copies: 2$'
lacks "which the chart does not complete" '^      survive:'
understood "a closed mesh" --set open=false
holds "is closed by an upgrade too" '^      open: false$'
lacks "and never open" FLOTILLA_OPEN
refused "open as a string" open --set-string open=false
refused "open in two places" 'same setting' --set open=false,settings.open=true
refused "an upgrade that shuts the machines out" 'machines need a login' --is-upgrade --set open=false,name=registry.internal
understood "a test of an open mesh" --set open=true,name=registry.internal --api-versions v1/Pod
holds "runs its image" 'image: "registry.internal/flotilla-test:latest"'
understood "a test with anonymous pulls" --set 'policy.anonymous.pull={pos/**},name=registry.internal' --api-versions v1/Pod
lacks "does not run an image that the machines may not pull" flotilla-test:latest
notes --set open=true,ingress.enabled=true
lacks "the notes do not warn of what the values state" WARNING
notes --set open=false,ingress.enabled=true
holds "and push to a closed mesh through a forwarded port" 'docker push 127.0.0.1:5000/'
unset bare

# The document has the whole policy, or nothing of it.
policy_keys='^    (rules|addUpRules|anonymous|immutable|limits):'
understood "a policy with one key" --set policy.addUpRules=true
check "clears the other four" equal "$(grep -cE "$policy_keys" "$work/out.yaml")" 5
holds "and keeps its own" '^    addUpRules: true$'
understood "accounts without a policy" --set admin.passwordFrom=admin,open=false,scanning.robot=scanner
lacks "leave it alone" "$policy_keys"
chart=$work/${releases[-1]}/deploy/helm render -f "$work/manual.yaml" -s templates/config.yaml
released_document=$(sed '1,/flotilla.yaml: |/d' "$work/out.yaml")
installed ConfigMap release-flotilla-config "$(cut -c 5- <<<"$released_document" | jq -Rs '{data: {"flotilla.yaml": .}}')"
chart=$work/live render -f "$work/manual.yaml" -s templates/config.yaml --is-upgrade
check "an upgrade with the same values undoes no command" equal "$(sed '1,/flotilla.yaml: |/d' "$work/out.yaml")" "$released_document"
chart=$work/live render -f "$work/manual.yaml" -s templates/config.yaml --is-upgrade --set settings.copies=2
check "one with other values has the whole policy" equal "$(grep -cE "$policy_keys" "$work/out.yaml")" 5
rm "$work/live/objects/ConfigMap.release-flotilla-config"

# The document replaces only the sections that the values set.
understood "a mirror alone" --set 'upstreams[0].host=docker.io'
lacks "leaves access and the other sections alone" '^    (accounts|robots|rules|syncs|pins|sitePins|retention|settings):|expectLogin|--username'
refused "a feature level below the support window" featureLevel --set featureLevel=11
understood "a section that is emptied" --set-json 'pins=[]'
holds "is in the document" '^    pins: \[\]$'
understood "a rule of one's own for the machines" -f "$work/manual.yaml" \
  --set-json 'policy.rules=[{"who": ["machines"], "repositories": ["team/**"], "allow": ["pull"]}]'
lacks "replaces the chart's" "^      - '\*\*'$"
refused "an account without an administrator" admin.passwordFrom --set 'accounts[0].name=ann,accounts[0].passwordFrom=ann'
refused "a closed mesh whose machines cannot log in" 'machines need a login' --set name=registry.internal,admin.passwordFrom=admin
understood "single sign-on" --set-json 'login={"issuer": "https://id.example", "client": "flotilla", "who": ["*"], "secretFrom": "oidc"}'
holds "has its secret from the key password" 'secrets/oidc/password'
refused "single sign-on whose machines cannot log in" 'machines need a login' --set name=registry.internal,login.issuer=https://id.example,login.client=a
understood "administrators from single sign-on" --set 'accounts[0].name=ann,accounts[0].passwordFrom=ann' \
  --set-json 'login={"issuer": "https://id.example", "client": "flotilla", "who": ["*"], "groups": "groups", "admins": ["platform"]}'
understood "a token server" \
  --set-json 'tokenServer={"realm": "https://id.example/auth", "service": "a", "issuer": "b", "rootCertBundleFrom": "signer", "jwksFrom": "keys"}'
holds "has its certificate from the key tls.crt" 'file: secrets/signer/tls.crt'
holds "and its keys from jwks.json" 'file: secrets/keys/jwks.json'
refused "a token server whose machines cannot log in" 'machines need a login' --set name=registry.internal,tokenServer.issuer=b
refused "a token server with an unknown field" rootcertbundle --set tokenServer.rootcertbundle=/etc/signer.crt
understood "teams, groups and an auditor" --set admin.passwordFrom=admin \
  --set-json 'teams=[{"name": "shop", "admins": ["group:leads"]}],accounts=[{"name": "ann", "groups": ["leads"], "passwordFrom": "ann"}]' \
  --set-json 'policy.rules=[{"who": ["ann"], "repositories": ["**"], "allow": ["audit"]}]'
holds "are in the document" '^    teams:$'
understood "an identity" --set-json 'signers=[{"name": "ci", "issuer": "https://id.example", "subject": "a@b.example", "trustedRootFrom": "sigstore"}]'
holds "has its root from a secret" 'file: secrets/sigstore/trusted_root.jsonl'
understood "keys from secrets" --set-json 'signers=[{"name": "release", "keysFrom": "cosign"}]' \
  --set-json 'trust=[{"issuer": "https://id.example", "audience": "a", "keysFrom": "issuer", "robots": []}]'
holds "a signer's are in the key cosign.pub" 'file: secrets/cosign/cosign.pub'
holds "an issuer's are in jwks.json" 'file: secrets/issuer/jwks.json'
# The values leave out the fields that would hold a secret, and take the URLs of upstreams and the bucket only as text.
check "the values have every section and field of the document" equal "$(jq -rn --slurpfile chart "$chart/values.schema.json" '
  input as $document | def resolve: if ."$ref" then (."$ref" | split("/")[1:]) as $path | $document | getpath($path) else . end;
  def fields: resolve | .items // . | resolve | .propertyNames.enum // (.properties // {} | keys);
  ($chart[0].properties | . + .policy.properties) as $values | $document.properties | del(."$schema", .anonymous, .immutable, .limits) | to_entries[]
  | .key + "." + ((.value | fields) - ($values[.key] | fields) - ["password", "secret", "clientKey"])[]' "$root/deploy/mesh.schema.json")" $'bucket.urlFrom\nupstreams.urlFrom'
refused "a team with rules" rules --set-json 'teams=[{"name": "shop", "rules": []}]'
refused "a robot that cannot log in" 'needs secretFrom, or an entry in trust' --set-json 'robots=[{"name": "ci"}],policy={}'
refused "a robot for the machines without a policy" 'needs a rule' --set name=registry.internal --set-json 'robots=[]'
refused "a second secret for the machines" machines.secretFrom -f "$work/manual.yaml" --set 'join={a.example:5002}'
refused "a name that hides an upstream" 'would hide' -f "$work/manual.yaml" --set name=docker.io
refused "a password in the values" password --set 'upstreams[0].host=docker.io,upstreams[0].password=x'
refused "an unknown value" "'node'|property node" --set node=3
refused "a mesh of none" nodes --set nodes=0,founders=0
refused "a zone that flotilla refuses" zone --set 'zone=new york'

# Sites and their centre.
understood "a centre" --set ingress.enabled=true,ingress.sites=true
holds "lets sites through its Ingress" 'path: /flotilla/v1/edge/list$'
lacks "and is no site itself" 'FLOTILLA_EDGE|name: edge'
understood "an Ingress for clients" --set ingress.enabled=true
lacks "has no path for sites" /flotilla/v1
understood "a mesh that is no site yet"
upgrades "a site" --set edge.of=https://registry.example,edge.tokenFrom=enrolment,edge.caFrom.name=centre,edge.caFrom.key=root.pem
holds "starts without its token" 'name: "enrolment", items: .*key: "token", path: token .*optional: true'
holds "but not without its CA" 'name: "centre", items: .*key: "root.pem", path: ca.crt .*optional: false'
holds "which the node reads" 'FLOTILLA_EDGE_CA, value: "/etc/flotilla/edge/ca.crt"'
upgrades "an enrolled site" --set edge.of=https://registry.example
lacks "needs no files" 'FLOTILLA_EDGE_(TOKEN_FILE|CA)|name: edge'
refused "a token without a centre" 'need edge.of' --set edge.tokenFrom=enrolment
refused "a token in the values" token --set edge.of=https://registry.example,edge.token=x
refused "a centre without a scheme" 'edge[./]of' --set edge.of=registry.example
refused "a site name that flotilla refuses" 'edge[./]name' --set edge.of=https://registry.example,edge.name=Shop

# A real node with the pod's files and environment. Only its addresses differ, and its upstreams are offline.
bare=yes
cat >"$work/sections.yaml" <<'END'
nodes: 1
accounts: [{name: alice, passwordFrom: {name: people, key: alice}}]
upstreams: [{host: upstream.test, url: "https://127.0.0.1:1", credentialsFrom: hub, minAge: 3d, checkAfter: 5m, offline: true}]
syncs: [{repo: upstream.test/base, tags: ["3.*"], every: 6h}]
pins: [{zone: default, repo: "team/*", tag: "v2.*"}]
sitePins: [{site: "shop-*", labels: [ring=1], repo: "team/**", tag: stable, newest: 2, together: true}]
retention: [{repositories: ["team/**"], tags: ["pr-*"], newest: 5, for: 14d}]
webhooks: [{name: flux, url: "http://127.0.0.1:1/hook", secretFrom: receiver, repositories: [none]}]
settings: {copies: 2, keepDeleted: 2d}
quotas: [{repositories: ["team/**"], bytes: 500000000000}]
require: [{repositories: ["team/**"], tags: [stable], signedBy: release}]
END
say "signers: [{name: release, keys: $(openssl ecparam -name prime256v1 -genkey | openssl pkey -pubout | jq -Rs .)}]" >>"$work/sections.yaml"
render -f "$work/manual.yaml" -f "$work/sections.yaml" "${layers[@]}"
accepts -node "$work/pod"
mapfile -t settings <"$work/pod/env"
free_port && public[1]=127.0.0.1:$port
spawn node1 env "${settings[@]}" FLOTILLA_JOIN= "$flotilla" serve --listen "${public[1]}" --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0
node_ready 1

# answers STATUS METHOD PATH [ACCOUNT SECRET/KEY]: the node answers a request below /v2/ so.
answers() {
  local login=()
  (($# == 3)) || login=(--user "$4:$(<"$work/pod/etc/flotilla/config/secrets/$5")")
  equal "$(curl -s -o /dev/null -w '%{http_code}' "${login[@]}" -X "$2" "http://${public[1]}/v2/$3")" "$1"
}
# The pin for sites rightly warns that no site has enrolled.
check "the node knows all its settings" test "$(sed 's/no site matches [^:]*: the pin has no effect//' "$work/node1.log" | grep -c 'has no effect')" = 0
check "a webhook has its secret from the key token" test -s "$work/pod/etc/flotilla/config/secrets/receiver/token"
FLOTILLA_SERVER=http://${public[1]} FLOTILLA_SECRET_FILE=$work/pod/etc/flotilla/secret "$flotilla" get --all >"$work/out.yaml"
for section in quotas signers require bucket; do holds "the mesh has its $section" "^$section:\$"; done
check "the mesh is closed from the start" answers 401 POST team/app/blobs/uploads/
check "the robot may push" answers 202 POST team/app/blobs/uploads/ ci ci-push/password
check "the administrator too" answers 202 POST other/blobs/uploads/ admin flotilla-admin/password
check "a user may log in" answers 200 GET '' alice people/alice
check "the machines may pull" answers 404 GET team/app/manifests/v1 machines release-flotilla-machines/machines
check "but not push" answers 403 POST team/app/blobs/uploads/ machines release-flotilla-machines/machines

# A real site with the pod's files and environment follows that node.
render --set "nodes=1,edge.of=http://${public[1]},edge.tokenFrom=enrolment,edge.name=shop-7,policy.anonymous.pull={team/**}"
accepts -node "$work/site"
FLOTILLA_SERVER=http://${public[1]} FLOTILLA_SECRET_FILE=$work/pod/etc/flotilla/secret \
  "$flotilla" edge token add shops --names 'shop-*' --uses 1 --allow 'team/**' >"$work/site/etc/flotilla/edge/token"
mapfile -t settings <"$work/site/env"
free_port && public[2]=127.0.0.1:$port
spawn node2 env "${settings[@]}" FLOTILLA_JOIN= "$flotilla" serve --listen "${public[2]}" --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0
node_ready 2

# enrolled NAME: the site follows its centre under this name.
enrolled() {
  local status
  status=$(FLOTILLA_SERVER=http://${public[2]} FLOTILLA_SECRET_FILE=$work/site/etc/flotilla/secret "$flotilla" edge status) &&
    grep -qE "^site +$1\$" <<<"$status"
}
check "the site enrols under its name" await 60 enrolled shop-7

# The scan's two containers run against a real node, with the pod's arguments and the rules that the chart adds.
render -f "$work/manual.yaml" --set 'nodes=1,upstreams=null,robots[0].name=scanner,robots[0].secretFrom=scanner,scanning.robot=scanner,scan.enabled=true'
end node2 && end node1
rm -r "$work/pod"
accepts -node "$work/pod"
mapfile -t settings <"$work/pod/env"
spawn node1 env "${settings[@]}" FLOTILLA_JOIN= "$flotilla" serve --listen "${public[1]}" --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0
node_ready 1
mkdir -p "$work/scan"/{opt/flotilla,etc/flotilla/robot}
cp "$work/pod/etc/flotilla/config/secrets/scanner/password" "$work/scan/etc/flotilla/robot/secret"
ln -s "$root/deploy/test/lib/fake-trivy.sh" "$work/scan/trivy"

# run_in_scan_pod FIELD [PROGRAM]: runs the args or the command that name the copied program, with the pod's paths below $work/scan.
run_in_scan_pod() {
  local words
  mapfile -t words < <(sed -n "\|/opt/flotilla/|s/^ *$1: //p" "$work/out.yaml" | jq -r '.[]' |
    sed -E "s,(^|=)/,\1$work/scan/,; s,release-flotilla:5000,${public[1]},")
  PATH=$work/scan:$PATH "${@:2}" "${words[@]}"
}
check "the init container copies the program" run_in_scan_pod args "$flotilla"
check "the copy scans" run_in_scan_pod command
check "and stores a result" answers 200 GET scans/manifests/latest scanner scanner/password
check "which the machines may not pull" answers 403 GET scans/manifests/latest machines release-flotilla-machines/machines
check "the scanner may pull images" answers 404 GET team/app/manifests/v1 scanner scanner/password
check "but not push them" answers 403 POST team/app/blobs/uploads/ scanner scanner/password

# start_pod PROGRAM FLAGS...: restarts the node with these values and its old volume. $service reaches it as another pod does.
start_pod() {
  end node1
  render --set nodes=1 "${@:2}"
  accepts -node "$work/pod"
  mapfile -t settings <"$work/pod/env"
  spawn node1 env "${settings[@]}" FLOTILLA_JOIN= "$1" serve --listen "${public[1]}" --peer-listen "$pod_peer" --gossip-listen "$pod_gossip"
  node_ready 1
}

# service_answers STATUS METHOD PATH: the node answers another pod's request below /v2/ so.
service_answers() { equal "$(curl -s -o /dev/null -w '%{http_code}' -X "$2" "$service/v2/$3")" "$1"; }

# run_job COMMAND...: runs a command as the chart's jobs do.
run_job() { "$flotilla" "$@" --server "$service" --plaintext --secret-file "$work/pod/etc/flotilla/secret" >"$work/job.log" 2>&1; }

end node1
rm -r "$work/pod"
free_port && pod_peer=127.0.0.1:$port
free_port && pod_gossip=127.0.0.1:$port
free_port && service=http://127.0.0.1:$port
spawn balancer "$root/bin/balancer" -listen "${service#http://}" -backends "${public[1]}" -forwarded

# A mirror without accounts serves anonymous pulls, the jobs and the agent, and nothing else.
mirror=(--set 'name=registry.internal,upstreams[0].host=upstream.test,upstreams[0].url=https://127.0.0.1:1,upstreams[0].offline=true')
start_pod "$flotilla" "${mirror[@]}" --set 'policy.anonymous.pull={upstream.test/**,team/**}'
check "a pod may pull what is listed" await 10 service_answers 404 GET team/app/manifests/v1
check "but nothing else" service_answers 401 GET other/manifests/v1
check "and may not push" service_answers 401 POST team/app/blobs/uploads/
check "a forwarded port may push" answers 202 POST team/app/blobs/uploads/
check "helm test passes" run_job chart check-push flotilla-test
check "the job that drains gets the status" run_job scale release-flotilla --nodes 1 --timeout 20s
check "the backup is made" run_job backup --incremental "$work/backup"
mkdir -p "$work/machine/etc/containerd"
spawn agent "$flotilla" mirror agent --server "$service" --root "$work/machine" --hosts-dir /etc/containerd/certs.d
check "the agent configures its machine" await 30 test -s "$work/machine/etc/containerd/certs.d/upstream.test/hosts.toml"
end agent || true
start_pod "$flotilla" --is-upgrade --set-json 'policy={}'
check "a value that is removed is cleared" await 30 service_answers 401 GET team/app/manifests/v1
start_pod "$flotilla" --is-upgrade --set open=true
check "an upgrade opens the mesh" await 30 service_answers 202 POST team/app/blobs/uploads/

# A mesh of the last release stays open until its values say otherwise, and with the level held, that release's image still runs with them.
build_commit "${releases[-1]}" "$work/released-flotilla"
end node1
rm -r "$work/pod"
chart=$work/${releases[-1]}/deploy/helm start_pod "$work/released-flotilla"
start_pod "$flotilla" --is-upgrade --set featureLevel=12
check "an upgrade stops no client" service_answers 202 POST team/app/blobs/uploads/
start_pod "$flotilla" --is-upgrade --set featureLevel=12,open=false
check "open=false closes the mesh" await 30 service_answers 401 POST team/app/blobs/uploads/
start_pod "$work/released-flotilla" --is-upgrade --set featureLevel=12,open=true
check "the old image serves with the new values" service_answers 404 GET team/app/manifests/v1
chart=$work/${releases[-1]}/deploy/helm start_pod "$work/released-flotilla"
check "and after a rollback" service_answers 404 GET team/app/manifests/v1

say "helm: $passed passed, $failed failed"
((failed == 0))
