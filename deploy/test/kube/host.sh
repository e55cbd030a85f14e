#!/usr/bin/env bash
# The first process of one host of the cluster: host.sh HOST KUBE_DIR CONTROLLER... It runs in new namespaces, so every mount
# here is the host's own, and ends with it.
set -euo pipefail
(($$ == 1)) || { echo "host.sh: only cluster.sh starts this" >&2 && exit 1; }
host=$1 tools=$2/tools state=$2/state home=$2/state/$1 control_ip=10.77.0.1 upstream_ip=10.77.0.2
repository=$(dirname "$0")/../../..

# supervise LOG COMMAND...: runs a command in the background, and again two seconds after it has ended.
supervise() { while true; do "${@:2}" || true; sleep 2; done >>"$home/$1.log" 2>&1 & }

mount_private_files() {
  hostname "$host"
  mkdir -p "$home"/{etc,etc.work,lib,log}
  mount -t overlay overlay -o "lowerdir=/etc,upperdir=$home/etc,workdir=$home/etc.work" /etc
  mount -t tmpfs tmpfs /run
  if [[ -e $home/disk ]]; then mount -o loop "$home/disk" /var/lib; else mount --bind "$home/lib" /var/lib; fi
  mount --bind "$home/log" /var/log
  rm -f /etc/{resolv.conf,hosts,machine-id}
  echo "nameserver $control_ip" >/etc/resolv.conf
  echo "127.0.0.1 localhost $host" >/etc/hosts
  md5sum <<<"$host" | cut -c 1-32 >/etc/machine-id
}

start_control_plane() {
  # As in real networks, the machines' name server knows nothing of the cluster's services.
  cat >/run/Corefile <<END
. {
  template IN A test ghcr.io {
    answer "{{ .Name }} 60 IN A $upstream_ip"
  }
  template IN A registry.example {
    answer "{{ .Name }} 60 IN A 10.77.0.21"
    answer "{{ .Name }} 60 IN A 10.77.0.22"
    answer "{{ .Name }} 60 IN A 10.77.0.23"
  }
  template ANY ANY test ghcr.io registry.example
  template ANY ANY . {
    rcode NXDOMAIN
  }
}
END
  supervise coredns coredns -conf /run/Corefile
  supervise etcd etcd --data-dir /var/lib/etcd --unsafe-no-fsync --log-level warn
  supervise apiserver kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $control_ip \
    --service-cluster-ip-range 10.79.0.0/24 --tls-cert-file "$state/api.crt" --tls-private-key-file "$state/api.key" \
    --token-auth-file "$state/tokens.csv" --service-account-key-file "$state/api.crt" --service-account-signing-key-file "$state/api.key" \
    --service-account-issuer https://kubernetes.default.svc --authorization-mode RBAC --allow-privileged \
    --kubelet-preferred-address-types InternalIP
  supervise controller-manager kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
    --root-ca-file "$state/authority.crt" --service-account-private-key-file "$state/api.key" --flex-volume-plugin-dir /var/lib/flex \
    --kube-api-qps 200 --kube-api-burst 200
  supervise scheduler kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
}

# start_upstream serves one store twice: to anybody on port 443, and on port 5443 to "guest" with "a secret of node 2".
start_upstream() {
  echo "guest:\$2a\$04\$4t1Nd5iGgkYOiVoUXLUGQupBv1vV3bH2CdmL2qwb3oENJWL1CQ0Fu" >/run/htpasswd
  cat >/run/registry.yaml <<END
version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: /var/lib/registry}}
http: {addr: ":443", secret: test, tls: {certificate: $state/upstream.crt, key: $state/upstream.key}}
END
  sed 's/:443/:5443/; $a auth: {htpasswd: {realm: test, path: /run/htpasswd}}' /run/registry.yaml >/run/private.yaml
  supervise registry docker-registry serve /run/registry.yaml
  supervise private docker-registry serve /run/private.yaml
}

# prepare_kernel CONTROLLER...
prepare_kernel() {
  local controller setting file
  mount -t tmpfs tmpfs /sys/fs/cgroup
  for controller; do
    mkdir "/sys/fs/cgroup/$controller"
    mount -t cgroup -o "${controller/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$controller"
  done
  # The kubelet would change these for the whole kernel. It is shown files with the values that it wants instead.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /
  sysctl -q net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
  iptables -t nat -A POSTROUTING -s 10.78.0.0/16 -d $upstream_ip -j MASQUERADE
}

# configure_machine N: writes the files of a new machine. Later boots find them as the machine left them.
configure_machine() {
  # The real host's disk may be nearly full. Only a machine with a disk of its own has the usual thresholds for eviction.
  local eviction='evictionHard: {memory.available: 100Mi}, imageGCHighThresholdPercent: 100,'
  [[ ! -e $home/disk ]] || eviction=''
  rm -rf /etc/containerd /etc/cni # those of the real host, in the overlay only
  mkdir -p /etc/containerd /etc/cni/net.d
  tee /etc/cni/10-pods.conflist >/etc/cni/net.d/10-pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "subnet": "10.78.$1.0/24"}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
END
  cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.internal.v1.opt"]
  path = "/var/lib/containerd-opt"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "images.test/pause:1"
  restrict_oom_score_adj = true
  disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "$tools/debian/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = "/etc/containerd/certs.d"
END
  # Machine 1 has settings of its own for the upstream, machine 2 has an empty directory for them, and the others have none.
  (($1 > 2)) || mkdir /etc/containerd/certs.d
  if (($1 == 1)); then
    mkdir -m 0750 /etc/containerd/certs.d/upstream.test
    printf '# Written by hand.\nserver = "https://upstream.test"\n\n[host."https://upstream.test"]\n  ca = "%s"\n' "$state/authority.crt" |
      install -m 0640 /dev/stdin /etc/containerd/certs.d/upstream.test/hosts.toml
  fi
  [[ ! -d $home/image ]] || cp -r "$home/image/etc/." /etc/ # what a case has added to the machine's image
  # syncFrequency, a minute by default, is how long a changed ConfigMap or Secret takes to reach a pod.
  cat >/etc/kubelet.yaml <<END
--- {apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, $eviction
 authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}, authorization: {mode: AlwaysAllow},
 clusterDNS: [10.79.0.10], clusterDomain: cluster.local, cgroupDriver: cgroupfs, failCgroupV1: false, failSwapOn: false,
 oomScoreAdj: 0, maxOpenFiles: $(ulimit -Hn), volumePluginDir: /var/lib/flex, syncFrequency: 10s}
END
  # The manual's credential provider, for the registry of the case workload_identity only.
  install -D -t /etc/credential-providers "$repository/deploy/flotilla-credential-provider"
  sed -n '/^apiVersion: kubelet.config/,/tokenAttributes/p' "$repository/docs/guides/access/workload-identity.md" |
    sed "s/\[registry.example/['$control_ip:5000'/; s/registry.example/registry.test/" >/etc/credential-providers.yaml
}

# start_machine N CONTROLLER...
start_machine() {
  prepare_kernel "${@:2}"
  [[ -e $home/etc/kubelet.yaml ]] || configure_machine "$1"
  (($1 == 2)) || PATH=$tools/containerd2:$PATH
  supervise containerd containerd
  supervise kubelet kubelet --config /etc/kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.77.0.1$1" \
    --node-labels "topology.kubernetes.io/zone=zone-$1" \
    --image-credential-provider-bin-dir /etc/credential-providers --image-credential-provider-config /etc/credential-providers.yaml
  supervise kube-proxy kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.78.0.0/16 --conntrack-max-per-core 0 --oom-score-adj 0
  # Hard links keep the logs of deleted pods.
  mkdir -p "$home/log/pods" "$home/pod-logs"
  supervise host cp -rln "$home/log/pods/." "$home/pod-logs"
}

mount_private_files
case $host in
  control) start_control_plane ;;
  upstream) start_upstream ;;
  *) start_machine "${host#n}" "${@:3}" ;;
esac
touch /run/booted
wait
