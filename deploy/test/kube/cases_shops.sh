# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, and lib-pages.sh reads the variables
# The case that runs the shell blocks of docs/guides/kubernetes-shops.md. The cluster is shop-1. The workstation, the centre and the
# other shops are machines of lib-pages.sh in the cluster's network, with systemd and the Debian package. Flux, Helm, ORAS, Podman and
# Compose are real. The upstream stands in for the public registries, and the blocks change only in that registry.k8s.io becomes
# images.test. The case needs the output of "make packages", and runs on any number of machines.

shops_page=docs/guides/kubernetes-shops.md
centre_network=10.77.0.20/30 # host.sh gives these addresses the name registry.example

install_shop_tools() {
  local name
  for name in oras docker-compose; do install_conda_tool "$name"; done
  for name in "${flux_controllers[@]}"; do build_flux_controller "$name"; done
}

# join_machine NAME ADDRESS: creates a machine that reaches the cluster's pods, and trusts the upstream as it would a public registry.
join_machine() {
  local n disk
  create_machine "$1" "$2"
  for n in "${machines[@]}"; do ip -n "flotilla-$$-$1" route add "10.78.$n.0/24" via "10.77.0.1$n"; done

  disk=$(disk_of "$1")
  command install -D -m 0644 "$state/authority.crt" "$disk/etc/ssl/certs/upstream.pem"
  {
    say "127.0.0.1 localhost"
    say "$upstream_ip registry-1.docker.io ghcr.io images.test"
    say "10.77.0.30 workstation"
    for n in 1 2 3; do say "10.77.0.2$n hq-$n.example hq-$n registry.example"; done
  } >"$disk/etc/hosts"
}

# boot_debian_machines boots the workstation, the machines of the centre, and two shops without Kubernetes.
boot_debian_machines() {
  local n
  join_machine workstation 10.77.0.30
  for n in 1 2 3; do join_machine "hq-$n" "10.77.0.2$n"; done
  for n in 2 3; do join_machine "shop-$n" "10.77.0.3$n"; done
  ip -n "$cluster-control" link add office up master lan type veth peer cluster netns "flotilla-$$"
  ip -n "flotilla-$$" link set cluster up master lan
  power_on workstation hq-{1,2,3} shop-{2,3}

  enter_clone workstation
  ln -s "$root/deploy" "$lab/workstation/home/flotilla/"
  on workstation ln -s "$tools"/conda/bin/{kubectl,helm} "$tools/oras/bin/oras" /usr/local/bin/
  command install -D "$state/kubeconfig" -m 0600 "$lab/workstation/home/.kube/config"
  mkdir -p "$lab/shop-1/home"
}

# publish_guide_images pushes the public images that the guide names. The container of alpine exits at once.
publish_guide_images() {
  local name
  for name in nginx:1.28 nginx:1.29 nginx:1.30 redis:8; do
    write_app "${name/:/-}"
    publish_image "$work/images/${name/:/-}" "library/$name"
  done
  write_layout "$work/images/alpine" "$work/images/redis-8.files" '{"User":"65535","Entrypoint":["/busybox","sh"]}'
  publish_image "$work/images/alpine" library/alpine:3
}

# run_printed PATTERN: runs the guide's block with a line that matches, and keeps its output in $lab/output.
run_printed() {
  local block n
  block=$(find_block "$shops_page" "$1")
  touch "$lab/ran/${block##*/}"
  if [[ $(list_machines "$block") == shop-1 ]]; then
    for n in "${machines[@]}"; do on_machine "$n" env -C "$lab/shop-1/home" bash -eu "$block"; done
  else
    run_where_printed "$block" 2>&1 | tee "$lab/output"
  fi
}

# at_workstation COMMAND...: runs a command in the reader's shell, without changing that shell's state.
at_workstation() {
  # shellcheck disable=SC2016 # the workstation's shell expands these
  on workstation bash -c 'source "$HOME/../session" && "$@"' bash "$@"
}

as_administrator() { at_workstation env -u FLOTILLA_SERVER flotilla "$@"; }
public_digest() { crane digest "$upstream_ip/library/$1"; }

# cut_shop_link drops the packets between the shop's machines or pods and the centre or the upstream. restore_upstream ends that.
cut_shop_link() {
  local n far
  for n in "${machines[@]}"; do
    for far in "$centre_network" "$upstream_ip"; do
      on_machine "$n" iptables -t raw -A PREROUTING -s "$far" -j DROP
      on_machine "$n" iptables -t raw -A PREROUTING -d "$far" -j DROP
    done
  done
}

list_shop_pods() { namespace=pos kubectl get pods -o json | jq '[.items[] | select(.metadata.deletionTimestamp | not)]'; }

# shop_runs IMAGE: the shop has one pod, whose containers are ready and run this public image and redis.
shop_runs() {
  local found
  found=$(list_shop_pods | jq -r '[.[].status.containerStatuses[] | "\(.name) \(.ready) \(.imageID | sub(".*@"; ""))"] | sort | join(", ")')
  equal "$found" "cache true $(public_digest redis:8), till true $(public_digest "$1")"
}

# has_crashing_pod: the image of the third release has started, and ended, more than once.
has_crashing_pod() {
  list_shop_pods | jq -e --arg digest "$(public_digest alpine:3)" \
    'any(.[].status.containerStatuses[]; (.imageID | endswith($digest)) and .restartCount > 1)'
}

# ring_names RING IMAGE VERSION: at the site, the ring's tags name this public image and these manifests.
ring_names() {
  equal "$(crane digest --insecure "$(server)/pos/till:$1")" "$(public_digest "$2")" || return
  equal "$(crane digest --insecure "$(server)/pos/deploy:$1")" "$(at_workstation oras resolve "registry.example/pos/deploy:$3")"
}

# judge_delay WHAT SECONDS GOAL: adds the figure to $findings, and notes a missed goal, so that the case can still go on.
judge_delay() {
  local verdict
  verdict=$(judge_goal "$2" '<=' "$3") || touch "$lab/missed"
  findings+="; $1 after $2 s (goal $3 s: $verdict)"
}

# judge_gate IMAGE: the pipeline has just ended. The pod runs the image, and has been ready for the 30 s that the gate promises.
judge_gate() {
  local now=$EPOCHSECONDS ready
  shop_runs "$1"
  ready=$(list_shop_pods | jq '.[0].status.conditions[] | select(.type == "Ready").lastTransitionTime | fromdate')
  judge_limit $((now - ready)) '>=' 30
  judge_delay "the gate for $1 opened" $((now - ready)) 45
}

set_up_centre() {
  run_printed '^make packages'
  run_printed '^flotilla install'
  run_printed '^flotilla apply'
  run_printed '^helm push'
}

set_up_shop() {
  run_printed '^flotilla edge add'
  run_printed '/etc/containerd'
  run_printed '^kind: OCIRepository'
  namespace=flotilla find_mesh
  run_printed '^cat >release.sh'
}

check_first_release() {
  run_printed 'release.sh v1'
  judge_gate nginx:1.28
  eventually 60 ring_names stable nginx:1.28 v1
  equal "$(as_administrator releases 'pos/**:stable' | awk 'NR == 3 { print $4 }')" ci

  # The manifests name redis, which this release leaves out.
  if at_workstation bash release.sh partial pos/till:v1 >"$lab/output" 2>&1; then return 1; fi
  grep -x registry.example/pos/redis "$lab/output"
  if at_workstation oras resolve registry.example/pos/deploy:partial; then return 1; fi
}

check_release_without_link() {
  local pipeline n
  cut_shop_link
  run_printed 'release.sh v2' &
  pipeline=$!
  eventually "$timeout" grep -q 'pos/till:canary is now' "$lab/output"

  # The shop rebuilds its Deployment from the site's manifests and images, which are those of version 1.
  namespace=pos kubectl delete deployment till --cascade=foreground
  for n in "${machines[@]}"; do remove_image "$n" registry.example/pos/; done
  namespace=flux-system kubectl annotate --overwrite ocirepository/pos kustomization/pos "reconcile.fluxcd.io/requestedAt=$EPOCHSECONDS"
  eventually "$timeout" shop_runs nginx:1.28
  ring_names canary nginx:1.28 v1
  kill -0 "$pipeline"

  restore_upstream
  wait "$pipeline"
  judge_gate nginx:1.29
  eventually 60 ring_names stable nginx:1.29 v2
}

check_crashing_release() {
  local pipeline
  # This block must fail, so it prints no stack.
  (trap - ERR && run_printed 'release.sh v3') &
  pipeline=$!
  eventually 120 has_crashing_pod
  ring_names stable nginx:1.29 v2
  if wait "$pipeline"; then return 1; fi

  grep 'running at 0 of 1' "$lab/output"
  eventually "$timeout" shop_runs nginx:1.29
  ring_names canary nginx:1.29 v2
  ring_names stable nginx:1.29 v2
}

# list_warnings prints the code and message of each warning of the centre. It fails if the centre gives no status.
list_warnings() {
  { as_administrator status --json || true; } | jq -nr 'input | .warnings[]? | select(.severity != "info") | "\(.code): \(.message)"'
}

has_no_warnings() { list_warnings | diff - /dev/null; }
warns_of_blocked_image() { list_warnings | grep '^blocked-running:'; }
suspend_flux() { namespace=flux-system kubectl patch kustomization pos --type merge -p "{\"spec\": {\"suspend\": $1}}"; }

# check_recall holds Flux back, so that the blocked image runs for long enough to be seen.
check_recall() {
  local blocked
  eventually "$timeout" has_no_warnings
  suspend_flux true
  blocked=$SECONDS
  run_printed '^flotilla block add'
  eventually "$timeout" warns_of_blocked_image
  judge_delay 'the warning of a blocked image came' $((SECONDS - blocked)) 30

  eventually 60 ring_names canary nginx:1.28 v1
  ring_names stable nginx:1.28 v1
  shop_runs nginx:1.29
  eventually 60 as_administrator block list
  as_administrator block list --json | jq -e '[.running[].name] == ["shop-1"]'
  if as_administrator where pos/till:stable --site 'shop-*' --running; then return 1; fi

  suspend_flux false
  run_printed '^flotilla where pos/till:stable'
  shop_runs nginx:1.28
  eventually "$timeout" has_no_warnings
}

# check_upgrade gives the same image a higher version.
check_upgrade() {
  local clone=$lab/workstation/home/flotilla version=99.0.0
  rm "$clone/bin/packages"
  mkdir "$clone/bin/packages"
  cp -r "$packages/image" "$clone/bin/packages/"
  jq --arg version "$version" '.manifests[0].annotations[] = $version' "$packages/image/index.json" >"$clone/bin/packages/image/index.json"

  run_printed '^helm push'
  run_printed 'upgrade flotilla'
  equal "$(namespace=flotilla kubectl get pod flotilla-0 -o 'jsonpath={.spec.containers[0].image}')" "registry.example/base/flotilla:$version"
  eventually "$timeout" as_administrator where "base/charts/flotilla:$version" --site shop-1
  shop_runs nginx:1.28

  cut_shop_link
  helm show chart "oci://$(server)/base/charts/flotilla" --version "$version" --plain-http | grep -x "version: $version"
  restore_upstream
}

# install_plain_site MACHINE: installs a site as docs/guides/edge/edge-site.md says, and waits for its images.
install_plain_site() {
  as_administrator edge add "$1" --allow 'pos/**' --file "$lab/$1/home/site.flotilla"
  on "$1" dpkg -i "$lab/workstation/home/registry/flotilla.deb"
  on "$1" flotilla install --start "$lab/$1/home/site.flotilla"
  as_administrator where pos/till:stable --site "$1" --wait 5m
}

# prepare_engines adapts Podman and Docker to machines that are containers themselves, and may not change their kernel's settings.
prepare_engines() {
  on shop-2 tee /etc/containers/storage.conf <<END
[storage]
driver = "vfs"
runroot = "/run/containers"
graphroot = "/var/lib/containers"
END
  on shop-2 tee /etc/containers/containers.conf <<END
[containers]
netns = "host"
default_sysctls = []
default_ulimits = []
pids_limit = 0
[engine]
runtime = "runc"
END

  start_docker shop-3
  on shop-3 mkdir -p /usr/local/lib/docker/cli-plugins
  on shop-3 ln -s "$tools/docker-compose/bin/docker-compose" /usr/local/lib/docker/cli-plugins/
}

# engines_run IMAGE: the containers of Podman and Compose are running, and have the content of this public image.
engines_run() {
  equal "$(on shop-2 podman exec till /busybox cat /name)" "${1/:/-}" || return
  equal "$(on shop-3 docker exec srv-till-1 /busybox cat /name)" "${1/:/-}"
}

# check_timers: only the timers of the two recipes bring a release, and its recall, to the containers.
check_timers() {
  local name
  prepare_engines
  for name in shop-{2,3}; do install_plain_site "$name"; done
  run_printed '^podman create'
  run_printed 'docker compose'
  eventually "$timeout" engines_run nginx:1.28

  as_administrator tag docker.io/library/nginx:1.30 pos/till:v4
  as_administrator tag pos/till:v4 pos/redis:8 pos/deploy:v1 stable
  eventually "$timeout" engines_run nginx:1.30
  as_administrator block add "pos/till@$(public_digest nginx:1.30)" --reason test --rollback
  eventually "$timeout" engines_run nginx:1.28
}

# abandon_shop has reset_cluster delete what the guide has created, and leaves the pods for save_diagnostics.
abandon_shop() {
  remove_flux
  kubectl label namespace flotilla pos test=case >/dev/null 2>&1 || true
}

# remove_shop leaves the cluster as other cases expect it.
remove_shop() {
  local n
  abandon_shop
  kubectl delete namespace -l test=case "--timeout=${timeout}s" >/dev/null
  for n in "${machines[@]}"; do
    on_machine "$n" rm -rf /etc/containerd/certs.d/registry.example
    # The guide has also created the directory above, on a machine that had none.
    grep -q '^/etc/containerd/certs.d ' "$state/n$n/containerd-files" || on_machine "$n" rm -rf /etc/containerd/certs.d
  done
}

prepare_shop() {
  prepare_machines
  remove_shop
  reset_cluster
  publish_guide_images
  install_flux
  boot_debian_machines
  sed -i 's/registry\.k8s\.io/images.test/g' "$(locate_blocks "$shops_page")"/*
  mkdir "$lab/ran"
}

case_shops() {
  local lab=$work/shops findings='' blocks_run=0 PACKAGES=${image%/*}
  [[ -z ${FLOTILLA:-} ]] || die "the case shops installs the packages of \"make packages\": unset FLOTILLA"
  # This library has functions of the same names as other cases, so only this case's shell loads it.
  # shellcheck source=deploy/test/release/lib-pages.sh
  source "$root/deploy/test/release/lib-pages.sh"
  machine_packages+=(podman)
  machine_folders+=("$kube_dir")
  trap 'remove_machines; abandon_shop' EXIT

  prepare_shop
  set_up_centre
  set_up_shop
  check_first_release
  check_release_without_link
  check_crashing_release
  check_recall
  check_upgrade
  check_timers
  diff <(ls "$(locate_blocks "$shops_page")") <(ls "$lab/ran")

  remove_shop
  remove_machines
  trap - EXIT
  say "${findings#; }"
  [[ ! -e $lab/missed ]]
  summarize "ran the guide with Flux: a release, one with the link cut, one that crashes, a recall, an upgrade, and the timers of Podman and Compose$findings"
}
