# shellcheck shell=bash disable=SC2154 # kube.sh sources this after lib.sh
# A Kubernetes cluster of several hosts, each a set of namespaces and cgroups: "control" has the control plane, DNS and the
# network's bridge, "upstream" is a registry with TLS, and n1, n2, ... are machines with kubelet, kube-proxy and containerd.
# Machine 2 has Debian's containerd 1.6, and the others have containerd 2.
# Machine N is 10.77.0.1N, its pods are in 10.78.N.0/24, and services in 10.79.0.0/24. Names under .test, and ghcr.io, are the upstream's.

kube_dir=$(realpath -m "${KUBE_DIR:-$cache/kube}")
tools=$kube_dir/tools state=$kube_dir/state
cluster=kube$(cksum <<<"$kube_dir" | cut -d ' ' -f 1) # prefix of network namespaces and cgroups
control_ip=10.77.0.1 upstream_ip=10.77.0.2
read -ra machines <<<"${KUBE_MACHINES:-1 2 3}"
namespace=registry # for kubectl and helm
timeout=${KUBE_TIMEOUT:-300} # seconds for each step
controllers=(cpu cpuacct cpuset memory devices freezer blkio pids systemd)
host_environment=(env -i "PATH=$tools/conda/bin:$tools/debian/usr/bin:$tools/debian/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
  "HOME=$state" "KUBECONFIG=$state/kubeconfig" "SSL_CERT_FILE=$state/authority.crt")

# check_host prints why this host cannot run the cluster, and then fails.
check_host() {
  local controller
  ((EUID == 0)) || { say "needs root" && return 1; }
  [[ -d $tools/conda ]] || command -v micromamba >/dev/null || { say "needs micromamba, to install Kubernetes" && return 1; }
  for controller in "${controllers[@]}"; do
    [[ -f /sys/fs/cgroup/$controller/tasks && ! -L /sys/fs/cgroup/$controller ]] ||
      { say "needs cgroup v1, with a separate hierarchy for $controller" && return 1; }
  done
}

# install_tools unpacks the servers instead of installing them, so that the host gets no new service.
install_tools() {
  local command package packages
  for command in ip/iproute2 iptables conntrack curl jq openssl mkfs.ext4/e2fsprogs pgrep/procps; do need "${command%/*}" "${command#*/}"; done
  mkdir -p "$tools"
  if [[ ! -d $tools/debian ]]; then
    apt-get update -qq
    (cd "$work" && apt-get download -qq containerd runc containernetworking-plugins busybox-static docker-registry 2>/dev/null) ||
      die "cannot download Debian's containerd and registry"
    for package in "$work"/*.deb; do dpkg -x "$package" "$work/debian"; done
    mv "$work/debian" "$tools/debian"
  fi
  if [[ $(cat "$tools/conda/packages" 2>/dev/null) != "$kubernetes_packages" ]]; then
    rm -rf "$tools/conda"
    read -ra packages <<<"$kubernetes_packages"
    micromamba create -qy -p "$tools/conda" -c conda-forge "${packages[@]}"
    say "$kubernetes_packages" >"$tools/conda/packages"
  fi
  if [[ $(cat "$tools/containerd2/package" 2>/dev/null) != "$containerd" ]]; then
    (cd / && GOBIN=$tools/containerd2 CGO_ENABLED=0 GOFLAGS=-buildvcs=false \
      go install -trimpath -ldflags='-s -w' "$containerd" "${containerd/@/-shim-runc-v2@}")
    say "$containerd" >"$tools/containerd2/package"
  fi
}

# in_network COMMAND...: runs a client beside the control plane, from where it reaches machines, pods and services.
in_network() { nsenter "--net=/run/netns/$cluster-control" "${host_environment[@]}" "$@"; }
kubectl() { in_network kubectl -n "$namespace" "$@"; }
helm() { in_network helm -n "$namespace" "$@"; }
crane() { in_network crane "$@"; }
ask() { in_network curl "${asking[@]}" "$@"; } # replaces that of lib.sh

# on_machine N COMMAND...: runs a command with the files, network and processes of a machine.
on_machine() { nsenter -t "$(<"$state/n$1/pid")" -m -n -p -u -i "${host_environment[@]}" "${@:2}"; }

# eventually SECONDS COMMAND...: like await, but slow enough for costly commands. At the deadline it shows the last output.
eventually() {
  local deadline=$((SECONDS + $1)) output
  until output=$("${@:2}" 2>&1); do
    ((SECONDS < deadline)) || { say "not true after $1 s: ${*:2}"$'\n'"$output" >&2 && return 1; }
    sleep 1
  done
}

is_running() { grep -qs "/$cluster-$1" "/proc/$(cat "$state/$1/pid" 2>/dev/null || say none)/cgroup"; }
is_cluster_up() { [[ -e $state/ready ]] && is_running control; }

# start_host HOST: starts the first process of a host. Its cgroups are children of the caller's, whose limits thus still hold.
start_host() {
  local controller group file
  mkdir -p "$state/$1"
  for controller in "${controllers[@]}"; do
    group=/sys/fs/cgroup/$controller$(awk -F: -v c="$controller" '$2 == c || $2 == "name=" c { print $3 }' /proc/self/cgroup)/$cluster-$1
    mkdir "$group"
    say "$group" >>"$state/$1/cgroups"
    [[ $controller != cpuset ]] || for file in cpuset.cpus cpuset.mems; do cat "$group/../$file" >"$group/$file"; done
  done
  (
    while read -r group; do say "$BASHPID" >"$group/cgroup.procs"; done <"$state/$1/cgroups"
    exec setsid "${host_environment[@]}" ip netns exec "$cluster-$1" unshare --mount --pid --uts --ipc --cgroup --fork --kill-child \
      --mount-proc bash "$root/deploy/test/kube/host.sh" "$1" "$kube_dir" "${controllers[@]}"
  ) </dev/null >>"$state/$1/host.log" 2>&1 &
  disown
  await 30 pgrep -P $!
  pgrep -P $! >"$state/$1/pid"
  await 60 test -e "/proc/$(<"$state/$1/pid")/root/run/booted" || die "$1 did not start: $(tail -n 5 "$state/$1/host.log")"
}

# power_off HOST: kills the first process of a host, and with it all its processes, mounts and pod networks. Its files stay.
power_off() {
  local group
  if is_running "$1"; then
    kill -KILL "$(<"$state/$1/pid")"
    await 60 test ! -e "/proc/$(<"$state/$1/pid")/ns/mnt"
  fi
  [[ ! -e $state/$1/cgroups ]] || while read -r group; do
    [[ ! -d $group ]] || await 60 find "$group" -depth -type d -delete
  done <"$state/$1/cgroups"
  rm -f "$state/$1"/{pid,cgroups}
  ip -n "$cluster-control" link del "$1" 2>/dev/null || true
  ip netns del "$cluster-$1" 2>/dev/null || true
}

# connect_host HOST ADDRESS: creates the network of a host. The MAC address is fixed, so that neighbours find it after a reboot.
connect_host() {
  ip netns add "$cluster-$1"
  ip -n "$cluster-control" link add "$1" up master lan type veth peer eth0 address "$(printf '02:77:00:00:00:%02d' "${2##*.}")" netns "$cluster-$1"
  ip -n "$cluster-$1" -batch - <<END
address add $2/24 dev eth0
link set lo up
link set eth0 up
route add default via $control_ip
END
}

boot_upstream() {
  connect_host upstream "$upstream_ip"
  start_host upstream
  eventually 60 in_network curl -sSf "https://$upstream_ip/v2/"
}

# These drop packets, as a dead link does: those of all but the test's own clients, or those that machines forward for their pods.
drop_all_to_upstream() { ip netns exec "$cluster-upstream" iptables -A INPUT -i eth0 ! -s "$control_ip" -j DROP; }
drop_pods_to_upstream() {
  local n
  for n in "${machines[@]}"; do on_machine "$n" iptables -t raw -A PREROUTING -d "$upstream_ip" -j DROP; done
}

restore_upstream() {
  local n
  ip netns exec "$cluster-upstream" iptables -F INPUT
  for n in "${machines[@]}"; do on_machine "$n" iptables -t raw -F PREROUTING; done
}

# boot_machine N: starts a new machine, or one with the files that it had.
boot_machine() {
  local other
  connect_host "n$1" "10.77.0.1$1"
  ip -n "$cluster-control" route replace "10.78.$1.0/24" via "10.77.0.1$1"
  for other in {1..9}; do ((other == $1)) || say "route add 10.78.$other.0/24 via 10.77.0.1$other"; done | ip -n "$cluster-n$1" -batch -
  start_host "n$1"
}

await_machine() { eventually "$timeout" kubectl wait --for=condition=Ready "node/n$1"; }

# route_services N: clients reach services through this machine's kube-proxy, as through a load balancer.
route_services() { ip -n "$cluster-control" route replace 10.79.0.0/24 via "10.77.0.1$1"; }

# add_volumes N...: gives these machines six unclaimed local volumes each. A volume serves one claim, and is never used again.
add_volumes() {
  local n i name available
  available=$(kubectl get pv -o 'jsonpath={range .items[?(@.status.phase=="Available")]}{.metadata.name}{"\n"}{end}')
  for n; do
    for ((i = $(grep -c "^n$n-" <<<"$available" || true); i < 6; i++)); do
      name=n$n-$SRANDOM
      on_machine "$n" mkdir -p "/var/lib/volumes/$name"
      cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name, labels: {machine: n$n}}
spec:
  capacity: {storage: 1Ti}
  accessModes: [ReadWriteOnce]
  storageClassName: local
  local: {path: /var/lib/volumes/$name}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n$n]}]}]}}
END
    done
  done >"$work/volumes.yaml"
  [[ ! -s $work/volumes.yaml ]] || kubectl create -f "$work/volumes.yaml" >/dev/null
}

create_credentials() {
  local token
  token=$(openssl rand -hex 16)
  say "$token,admin,admin,system:masters" >"$state/tokens.csv"
  authority authority
  certificate authority api serverAuth "IP:$control_ip,IP:10.79.0.1,DNS:kubernetes.default.svc"
  certificate authority upstream serverAuth \
    "IP:$upstream_ip,DNS:upstream.test,DNS:private.test,DNS:images.test,DNS:centre.test,DNS:registry-1.docker.io,DNS:ghcr.io"
  cp "$work"/{authority,api,upstream}.{crt,key} "$state/"
  cat >"$state/kubeconfig" <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://$control_ip:6443", certificate-authority: $state/authority.crt}}]
users: [{name: admin, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: admin, namespace: registry}}]
current-context: test
END
  chmod 0600 "$state/kubeconfig"
}

# list_containerd_files N: prints the name, type, mode, owner and digest of everything in a machine's /etc/containerd.
list_containerd_files() {
  on_machine "$1" find /etc/containerd -printf '%p %y %m %U:%G\n' -type f -exec sha256sum {} + | sort
}

cluster_up() {
  local n started=$SECONDS
  mkdir -m 0700 "$state"
  create_credentials
  ip netns add "$cluster-control"
  ip -n "$cluster-control" -batch - <<END
link set lo up
link add lan address 02:77:00:00:00:01 up type bridge
address add $control_ip/24 dev lan
END
  start_host control
  boot_upstream
  publish_system_images
  eventually "$timeout" kubectl get --raw /readyz || die "the API server did not start: $(tail -n 5 "$state/control/apiserver.log")"
  for n in "${machines[@]}"; do
    boot_machine "$n"
    list_containerd_files "$n" >"$state/n$n/containerd-files"
  done
  route_services 1
  kubectl -n kube-system apply -f "$root/deploy/test/kube/addons.yaml" >/dev/null
  for n in "${machines[@]}"; do await_machine "$n"; done
  kubectl -n kube-system rollout status deployment/coredns "--timeout=${timeout}s" >/dev/null
  touch "$state/ready"
  say "${#machines[@]} machines are ready after $((SECONDS - started)) s: $(kubectl get nodes -o 'jsonpath={..containerRuntimeVersion}')"
}

cluster_down() {
  local folder
  [[ -d $state ]] || return 0
  for folder in "$state"/n? "$state/upstream" "$state/control"; do power_off "${folder##*/}"; done
  rm -rf --one-file-system "$state"
}
