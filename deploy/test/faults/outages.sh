#!/usr/bin/env bash
# Makes one of three nodes sick, behind a recipe of docs/guides/operate/proxies.md, and judges at the balancer's
# address. Every second, crane starts a push or a pull with its default retries. An outage is masked from the moment after which
# none that starts fails or is slow. Each case has its own networks and disks. As root on Debian.
#
#   outages.sh [OUTAGE/leader | OUTAGE/follower | shared_pause/all | no_quorum/all ...]    the default is all
#
# OUTAGE_PROXY is haproxy (the default), traefik or nginx. OUTAGE_JOBS cases run at once (2), and each lasts OUTAGE_SECONDS (50).
# OUTAGE_FALLBACK=0 removes HAProxy's first backend, as in a balancer that has only one check.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
PATH=$PATH:/usr/sbin:$cache/traefik/bin

outages=(frozen_disk slow_syncs no_descriptors one_link unread_log blocked_port read_only_disk starved expired_certificate clock_ahead
  packet_loss small_mtu partition dead_machine)
proxy=${OUTAGE_PROXY:-haproxy}
length=${OUTAGE_SECONDS:-50}
goal=30       # seconds until an outage is masked
slow_ms=5000  # a push or pull that takes longer is slow
give_up=40    # seconds after which it has failed
balancer=10.76.0.9
leap=${LEAP:-$root/bin/leap}

# filter RULE...: applies rules of nftables to the packets between nodes.
filter() {
  local rule
  for rule; do nft add rule inet outage forward "$rule"; done
}

# The outages. Each makes node $sick ill; $other is a follower if that is the leader, and else the leader.
cause_frozen_disk() { fsfreeze --freeze "$work/data/$sick"; }
cause_slow_syncs() { spawn cause strace -f -o /dev/null -p "${pid[node$sick]}" -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=1000000; }
cause_no_descriptors() { prlimit --pid "${pid[node$sick]}" --nofile=3:; }
cause_one_link() { filter "iifname n$sick oifname n$other drop" "iifname n$other oifname n$sick drop"; }
cause_blocked_port() { filter "oifname n$sick tcp dport 5001 drop"; }
cause_read_only_disk() { say outage >"/sys/fs/ext4/$(basename "$(findmnt -no SOURCE "$work/data/$sick")")/trigger_fs_error"; }
cause_starved() { spawn cause starve "${pid[node$sick]}"; }
cause_expired_certificate() { issue_certificate "$sick" -1; }
cause_clock_ahead() { "$leap" -wall 1h "${pid[node$sick]}"; }
cause_packet_loss() { filter {i,o}"ifname n$sick numgen random mod 100 < 20 drop"; }
cause_small_mtu() { filter {i,o}"ifname n$sick meta length > 1300 drop"; }
cause_partition() { filter {i,o}"ifname n$sick drop"; }
cause_dead_machine() { # the balancer's packets vanish too, without a reset or an ICMP error
  cause_partition
  nft add rule inet outage input "iifname n$sick drop"
}
cause_unread_log() {
  kill -STOP "${pid[log$sick]}"
  spawn cause curl -s "http://${public[sick]}/v2/$(printf %0200d 0)[1-4000]/tags/list" # fills the pipe and the node's queue
}

# starve PID: pauses a process for 190 of every 200 ms.
starve() {
  while kill -STOP "$1"; do
    sleep 0.19
    kill -CONT "$1"
    sleep 0.01
  done
}

# remove_cause OUTAGE
remove_cause() {
  end cause || true
  nft flush table inet outage
  kill -CONT "${pid[log$sick]}" "${pid[node$sick]}" || die "node $sick has exited: $(tail -n 3 "$work/log$sick.log")"
  case $1 in
    frozen_disk) thaw_disks ;;
    no_descriptors) prlimit --pid "${pid[node$sick]}" "--nofile=$(ulimit -Hn):" ;;
    expired_certificate) issue_certificate "$sick" 2 ;;
    clock_ahead) "$leap" -wall 0s "${pid[node$sick]}" ;;
    read_only_disk) # ext4 must be mounted again after an error
      end "node$sick" KILL || true
      end "log$sick" || true
      umount "$work/data/$sick"
      mount_disk "$sick"
      start_node "$sick"
      ;;
  esac
}

thaw_disks() {
  local i
  for i in "${nodes[@]}"; do
    if mountpoint -q "$work/data/$i"; then fsfreeze --unfreeze "$work/data/$i" 2>/dev/null || true; fi
  done
}

mount_disk() { mount -o loop,errors=remount-ro "$work/disk$1" "$work/data/$1"; }

# issue_certificate NODE DAYS: a negative number of days gives one that has expired.
issue_certificate() {
  openssl req -new -key "$work/registry.key" -subj "/CN=node$1" |
    openssl x509 -req -CA "$work/authority.crt" -CAkey "$work/authority.key" -days "$2" -out "$work/issued.crt" \
      -extfile <(say "subjectAltName=IP:10.76.$1.2") 2>/dev/null
  mv "$work/issued.crt" "$work/node$1.crt"
}

# add_machine NODE: gives it a network, which this namespace routes, and a disk.
add_machine() {
  ip netns add "n$1"
  ip link add "n$1" up type veth peer eth0 netns "n$1"
  ip address add "10.76.$1.1/24" dev "n$1"
  printf '%s\n' "address add 10.76.$1.2/24 dev eth0" 'link set lo up' 'link set eth0 up gso_max_segs 1' "route add default via 10.76.$1.1" |
    ip -n "n$1" -batch -
  public[$1]=10.76.$1.2:5000
  mkdir -p "$work/data/$1"
  truncate -s 2G "$work/disk$1"
  mkfs.ext4 -q -E lazy_journal_init=1,nodiscard "$work/disk$1"
  mount_disk "$1"
  issue_certificate "$1" 2
  mkfifo "$work/node$1.log"
}

start_node() {
  local flags=(--name "node$1" --data "$work/data/$1" --advertise "10.76.$1.2" --public-url "https://$balancer" --secret-file "$work/mesh.secret")
  [[ ! -e $work/mesh.secret ]] || flags+=(--join '10.76.1.2:5002,10.76.2.2:5002')
  [[ $scheme == http ]] || flags+=(--tls-cert "$work/node$1.crt" --tls-key "$work/registry.key")
  spawn "log$1" cat "$work/node$1.log"
  spawn "node$1" nsenter "--net=/run/netns/n$1" "$flotilla" serve "${flags[@]}"
  await 60 ask -sf "$scheme://${public[$1]}/readyz" || die "node $1 is not ready: $(tail -n 5 "$work/log$1.log")"
}

# print_recipe LANGUAGE [NUMBER]: a block of the guide, with the addresses and the files of this case.
print_recipe() {
  proxy_example "$@" | sed -e "s/a\.example:5000/${public[1]}/; s/b\.example:5000/${public[2]}/; s/c\.example:5000/${public[3]}/" \
    -e "s/registry\.example/$balancer/; s|http://|$scheme://|; s|/etc/ssl/|$work/|; s|/etc/traefik/|$work/|"
}

start_haproxy() {
  local edits=''
  [[ $scheme == http ]] || edits+="s|default-server .*|& ssl ca-file $work/authority.crt|;"
  [[ ${OUTAGE_FALLBACK:-1} == 1 ]] || edits+='/use_backend/d'
  cat "$work"/registry.{crt,key} >"$work/registry.pem"
  print_recipe haproxy | sed "$edits" >"$work/haproxy.conf"
  spawn haproxy haproxy -db -f "$work/haproxy.conf"
}

start_nginx() {
  print_recipe nginx | nginx_config nginx >"$work/nginx.conf"
  spawn nginx nginx -e stderr -c "$work/nginx.conf"
}

start_traefik() {
  print_recipe yaml 1 >"$work/traefik.yaml"
  print_recipe yaml 2 >"$work/registry.yaml"
  spawn traefik traefik --configFile "$work/traefik.yaml"
}

start_balancer() {
  "start_$proxy"
  await 30 ask -sf "https://$balancer/readyz" || die "$proxy does not answer: $(<"$work/$proxy.log")"
}

install_proxy() {
  if [[ $proxy != traefik ]]; then
    need "$proxy"
  elif ! command -v traefik >/dev/null; then
    command -v micromamba >/dev/null || die "install Traefik 3.7, or micromamba"
    micromamba create -q -y -p "$cache/traefik" -c conda-forge "$traefik_package"
  fi
}

start_mesh() {
  local i
  mkdir -p /run/netns
  mount -t tmpfs tmpfs /run/netns
  ip link set lo up
  ip address add "$balancer/32" dev lo
  say 1 >/proc/sys/net/ipv4/ip_forward
  nft 'add table inet outage; add chain inet outage forward { type filter hook forward priority 0; }'
  nft 'add chain inet outage input { type filter hook input priority 0; }'
  authority authority
  certificate authority registry serverAuth "IP:$balancer"
  export SSL_CERT_FILE=$work/authority.crt SSL_CERT_DIR=$work/none DOCKER_CONFIG=$work/docker NO_PROXY='*' no_proxy='*'
  asking=(--cacert "$SSL_CERT_FILE" --max-time 10)
  for i in "${nodes[@]}"; do add_machine "$i" && start_node "$i"; done
  for i in "${nodes[@]}"; do await 60 voters "$i" || die "node $i does not see three voters"; done
  leader=$(ask -sf "$scheme://${public[1]}/flotilla/v1/status" | jq -r '.members[] | select(.role == "leader").name | ltrimstr("node")')
  start_balancer
  say 'a secret of root' | "$flotilla" user add root --admin --password-stdin --server "https://$balancer" --secret-file "$work/mesh.secret" >"$work/user.log" 2>&1
  crane auth login "$balancer" -u root -p 'a secret of root' 2>/dev/null
}

push_image() {
  head -c 100K /dev/urandom >"$work/content$1"
  tar -C "$work" -cf "$work/layer$1" "content$1"
  timeout "$give_up" crane append -f "$work/layer$1" -t "$balancer/app:$1" && say "$1" >>"$work/confirmed"
}

# pull_image TAG: the image must have the content that was pushed.
pull_image() { timeout "$give_up" crane export "$balancer/app:$1" - | tar -xO | cmp - "$work/content$1"; }

read_milliseconds() { say $((${EPOCHREALTIME//[!0-9]/} / 1000)); }

# record KIND TAG: runs a push or pull, and notes its start within the outage, its duration and its exit code.
record() {
  local began status=0
  began=$(read_milliseconds)
  "$1_image" "$2" >>"$work/clients.log" 2>&1 || status=$?
  say "$1 $((began - caused_at)) $(($(read_milliseconds) - began)) $status" >>"$work/results"
}

# run_clients KIND...: starts these kinds in turn while the outage lasts, and waits for all. A pull takes the newest image.
run_clients() {
  local kinds=("$@") kind tag n clients=()
  caused_at=$(read_milliseconds)
  for ((n = 0; n < length; n++)); do
    kind=${kinds[n % $#]} tag=t$n
    [[ $kind == push ]] || tag=$(tail -n 1 "$work/confirmed")
    record "$kind" "$tag" &
    clients+=($!)
    sleep 1
  done
  wait "${clients[@]}"
}

# check_recovery: every node passes both checks again, and serves all confirmed images.
check_recovery() {
  local i tag
  for i in "${nodes[@]}"; do
    await 60 is_recovered "$i" || die "node $i has not recovered: $(ask -s "$scheme://${public[i]}/readyz?preferred&write")"
  done
  while read -r tag; do pull_image "$tag" || die "the confirmed image $tag is lost"; done <"$work/confirmed"
}

# is_recovered NODE: it must learn of that without any client.
is_recovered() { ask -sf "$scheme://${public[$1]}/readyz?preferred&write"; }

count_failed() { awk -v kind="$1" '$1 == kind { all++; failed += $4 != 0 } END { print failed + 0, "of", all }' "$work/results"; }

# run_outage OUTAGE ROLE
run_outage() {
  local masked_after check verdict status=0
  [[ $1 != expired_certificate ]] || scheme=https
  start_mesh
  sick=$leader other=$((leader % 3 + 1))
  [[ $2 == leader ]] || sick=$other other=$leader
  push_image before >"$work/clients.log" 2>&1 || die "no push: $(<"$work/clients.log")"
  "cause_$1"
  run_clients push pull
  check=$(ask -sk -o /dev/null -w '%{http_code}' --max-time 3 "$scheme://${public[sick]}/readyz?preferred") || check=silent
  masked_after=$(awk -v slow="$slow_ms" '($4 != 0 || $3 > slow) && $2 + 1000 > last { last = $2 + 1000 } END { print int(last / 1000) }' "$work/results")
  verdict=$(judge_goal "$masked_after" '<=' "$goal") || status=1
  say "$1/$2: $(count_failed push) pushes and $(count_failed pull) pulls failed; masked after $masked_after s ($verdict); its check: $check"
  remove_cause "$1"
  check_recovery
  return "$status"
}

# run_shared_pause freezes the disks of all nodes during a push. No pull may fail, and no node may exit.
run_shared_pause() {
  local i
  start_mesh
  push_image before >"$work/clients.log" 2>&1
  for i in "${nodes[@]}"; do fsfreeze --freeze "$work/data/$i"; done
  spawn cause crane tag "$balancer/app:before" during
  run_clients pull
  thaw_disks
  say "shared_pause/all: $(count_failed pull) pulls failed; the slowest took $(sort -nk 3 "$work/results" | awk 'END { print $3 }') ms"
  [[ $(count_failed pull) == "0 of $length" ]]
  check_recovery
  push_image after >>"$work/clients.log" 2>&1
}

# run_no_quorum cuts all links between the nodes. The pushes fail, and must not make the balancer give up the pulls.
run_no_quorum() {
  local i
  start_mesh
  push_image before >"$work/clients.log" 2>&1
  for i in "${nodes[@]}"; do await 60 has_whole_image "$i" || die "node $i lacks a blob of the first image"; done
  filter drop
  run_clients push pull
  say "no_quorum/all: $(count_failed pull) pulls failed"
  [[ $(count_failed pull) == "0 of "* ]]
  nft flush table inet outage
  check_recovery
}

# has_whole_image NODE: it stores two blobs, a config and a layer.
has_whole_image() { (($(find "$work/data/$1/blobs/sha256" -type f | wc -l) >= 2)); }

if [[ ${1:-} == --case ]]; then
  trap 'status=$?; thaw_disks; kill -CONT "${pid[@]}" 2>/dev/null || true; (exit "$status") || cleanup; cleanup' EXIT
  if [[ $2 == */all ]]; then "run_${2%/*}"; else run_outage "${2%/*}" "${2#*/}"; fi
  exit
fi

[[ $proxy == @(haproxy|traefik|nginx) ]] || die "OUTAGE_PROXY must be haproxy, traefik or nginx"
cases=("$@")
if (($# == 0)); then
  for outage in "${outages[@]}"; do cases+=("$outage"/{leader,follower}); done
  cases+=({shared_pause,no_quorum}/all)
fi
for name in "${cases[@]}"; do
  [[ $name == @(shared_pause|no_quorum)/all || (" ${outages[*]} " == *" ${name%/*} "* && $name == */@(leader|follower)) ]] || die "there is no case $name"
done
if ((EUID != 0)) || ! unshare --net --mount true || [[ ! -e /dev/loop-control ]]; then
  say "outages: SKIPPED: needs root, namespaces and loop devices"
  exit
fi
faults_tools
for command in jq curl openssl; do need "$command"; done
install_proxy
install_tool crane
[[ -n ${FLOTILLA:-} && -n ${LEAP:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla ./cmd/faults/leap
printf '%s\n' "${cases[@]}" | xargs -P "${OUTAGE_JOBS:-2}" -n 1 unshare --net --mount "$0" --case || die "outages: a case has failed"
say "outages: ${#cases[@]} cases passed behind $proxy in $SECONDS s"
