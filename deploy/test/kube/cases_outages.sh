# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, which reads the variables
# Cases in which the upstream is silent: what ran must start again, and the mesh must not need itself to start.

# holds_all IMAGES MACHINES: status counts so many running images and machines, and all is well with them.
holds_all() {
  { manage status || true; } | grep -F "$1 of $1 running images are stored; $2 of $2 Kubernetes nodes pull through the mesh" || { manage machines && return 1; }
}

# remove_image N REPOSITORY: removes a repository's images from machine N, and waits until their layers are gone too.
remove_image() {
  local ctr=(on_machine "$1" ctr -n k8s.io) digest layer names
  for digest in $("${ctr[@]}" images ls | awk -v repo="$2" 'index($1, repo) == 1 { print $3 }' | sort -u); do
    layer=$("${ctr[@]}" content get "$digest" | jq -r '.layers[0].digest // empty')
    mapfile -t names < <("${ctr[@]}" images ls | awk -v digest="$digest" '$3 == digest { print $1 }')
    "${ctr[@]}" images rm --sync "${names[@]}"
    [[ -z $layer ]] || eventually "$timeout" lacks_layer "$1" "$layer"
  done
}

# lacks_layer N DIGEST: the layers of write_layout are not compressed, so a snapshot has the name of its layer.
lacks_layer() { { on_machine "$1" ctr -n k8s.io content ls -q && on_machine "$1" ctr -n k8s.io snapshots ls; } | sed -n "/$2/p" | diff - /dev/null; }

list_tags() { manage tags "$1" --json | jq -r '[.. | .tag? // empty] | sort | join(" ")'; }
has_tags() { equal "$(list_tags "$1")" "$2"; }

# case_running_images never pulls the five images through the mesh: it knows of them only from the agents.
case_running_images() {
  local apps=(one two three four five) images=() i n tag upstreams started
  reset_cluster
  write_values
  publish_image "$hasty_image" flotilla:hasty
  kubectl create secret docker-registry pull --docker-server=private.test:5443 --docker-username=guest '--docker-password=a secret of node 2'
  for i in "${!apps[@]}"; do
    publish_app "${apps[i]}"
    images[i]=upstream.test/library/${apps[i]}
  done
  images[3]+=@$(crane digest "$upstream_ip/library/four")
  images[4]=private.test:5443/library/five
  for i in "${!apps[@]}"; do pod_fields='imagePullSecrets: [{name: pull}]' start_pods "${apps[i]}" "${images[i]}" $((i % 3 + 1)); done
  kubectl wait --for=condition=Ready pods --all "--timeout=${timeout}s"

  upstreams=$(add_private_upstream)
  install_release -f "$work/values.yaml" --set image.tag=hasty,persistence.capacity=200MiB "$upstreams"
  find_mesh
  await_healthy 3
  eventually "$timeout" holds_all 8 3 # with flotilla, pause and CoreDNS

  # Newer builds of the same repositories overflow the cache, and leave the running ones last in the order of retention.
  asking=(-u 'admin:a password of the admin')
  for tag in older newer; do
    for i in 0 1 2 3; do
      publish_large "library/${apps[i]}:$tag" 40M
      serves "$(server)" "upstream.test/library/${apps[i]}" "$work/images/large" "$tag"
    done
  done
  eventually 60 is_evicted upstream.test/library/one:older
  manage apply -f - --confirm-deletions 4 <<<'retention: [{repositories: ["upstream.test/library/*"], newest: 1, mirrored: true, ignore: [pulls]}]'
  eventually "$timeout" has_tags upstream.test/library/three 'latest newer'

  drop_all_to_upstream
  kubectl delete pods -l "app in ($(IFS=, && echo "${apps[*]}"))"
  power_off n3
  started=$SECONDS
  route_services 1
  for i in "${!apps[@]}"; do for n in 1 2; do remove_image "$n" "${images[i]%@*}"; done; done
  for i in "${!apps[@]}"; do start_pods "${apps[i]}" "${images[i]}" 1 2; done
  for i in "${!apps[@]}"; do for n in 1 2; do eventually "$timeout" has_printed "${apps[i]}-$n" "${apps[i]}"; done; done
  summarize "status held 8 of 8 running images; after eviction and retention, without the upstream, five workloads ran on both other machines $((SECONDS - started)) s after one was lost"
}

is_evicted() { { manage where "$1" || true; } | tee /dev/stderr | grep -qE '\b[01] of 2\b'; }

# time_pull NAME N: pulls the image NAME on machine N, and prints the seconds that the kubelet has measured.
time_pull() {
  start_pods "$1" "upstream.test/library/$1" "$2" >&2
  eventually "$timeout" read_pull_time "$1-$2"
  read_pull_time "$1-$2"
  delete_app "$1" >&2
}

read_pull_time() {
  kubectl get events --field-selector "reason=Pulled,involvedObject.name=$1" -o json | jq -er '.items[0].message // ""
    | capture(" in ((?<m>[0-9]+)m(?!s))?(?<n>[0-9.]+)(?<unit>m?s) ") | (.m // 0 | tonumber) * 60 + (.n | tonumber) / (if .unit == "ms" then 1000 else 1 end)'
}

# case_silent_upstream drops only the packets of pods, so the machines can fall back. Each image has six layers.
case_silent_upstream() {
  local n first later=() verdicts
  need_release
  for n in 0 1 2 3; do
    layout "$work/images/silent$n" 6 1 "$architecture"
    publish_image "$work/images/silent$n" "library/silent$n:latest"
  done
  drop_pods_to_upstream
  first=$(time_pull silent0 2)
  for n in "${machines[@]}"; do later+=("$(time_pull "silent$n" "$n")"); done
  say "first $first s, later ${later[*]} s"
  eventually 60 status_is 'any(.notes[]?; test("upstream.test"))'
  restore_upstream
  verdicts=$(judge_goal "$first" '<=' 15)
  verdicts+=", $(judge_goal "$(printf '%s\n' "${later[@]}" | sort -g | tail -n 1)" '<=' 1)"
  forget_release # its nodes back off from the upstream
  summarize "the first uncached pull took $first s (goal 15), later ones ${later[*]} s (goal 1): $verdicts; status named the upstream"
}

# case_new_machine gives a machine image the configuration that the release's notes advise, and boots it during an outage.
case_new_machine() {
  local command booted
  reset_cluster
  write_values
  install_release -f "$work/values.yaml"
  find_mesh
  publish_app late
  run_app late upstream.test/library/late 1
  eventually "$timeout" holds_all 4 3
  command=$(helm get notes flotilla | sed -n '/get secret/,/--node/p')
  in_network env "ROOT=$state/n4/image" bash -euo pipefail -c "flotilla() { '$flotilla' \"\$@\"; }; $command"
  drop_all_to_upstream
  boot_machine 4
  booted=$SECONDS
  await_machine 4
  start_pods late upstream.test/library/late 4
  eventually "$timeout" has_printed late-4 late
  booted=$((SECONDS - booted))
  eventually "$timeout" holds_all 4 4
  summarize "without the upstream, a new machine ran a pod $booted s after its boot; pause and the agent came from the mesh"
}

# case_pod_network reboots all machines without a pod network. The pod that installs it has an image that only the mesh has.
case_pod_network() {
  local n booted
  reset_cluster
  write_values
  install_release -f "$work/values.yaml" --set hostNetwork=true
  find_mesh
  await_healthy 3
  push_app network
  for n in "${machines[@]}"; do on_machine "$n" rm /etc/cni/net.d/10-pods.conflist && power_off "n$n"; done
  kubectl create -f - <<END
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: network}
spec:
  selector: {matchLabels: {app: network}}
  template:
    metadata: {labels: {app: network}}
    spec:
      hostNetwork: true
      terminationGracePeriodSeconds: 0
      tolerations: [{operator: Exists}]
      securityContext: {runAsUser: 0}
      containers:
        - name: network
          image: registry.internal/team/network
          command: [/busybox, sh, -c, /busybox cp /cni/10-pods.conflist /cni/net.d/ && exec /busybox sleep inf]
          volumeMounts: [{name: cni, mountPath: /cni}]
      volumes: [{name: cni, hostPath: {path: /etc/cni}}]
END
  drop_all_to_upstream
  for n in "${machines[@]}"; do boot_machine "$n"; done
  booted=$SECONDS
  for n in "${machines[@]}"; do eventually "$timeout" on_machine "$n" test -e /etc/cni/net.d/10-pods.conflist; done
  booted=$((SECONDS - booted))
  start_pods after registry.internal/team/network "${machines[@]}"
  for n in "${machines[@]}"; do eventually "$timeout" has_printed "after-$n" network; done
  summarize "with hostNetwork, every machine had its pod network from the mesh $booted s after a reboot without it and without the upstream"
}
