# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh and edge.sh read and set
# The hosts of a laboratory: network namespaces on bridges, their nodes, and images to push. Sourced after lib.sh.

lab=flotilla-lab-$$
declare -A deltas_of=() # what a host has instead of "auto"
declare -A binary_of=() # what a host runs instead of $flotilla
hosts=() # h0 is the seed: it alone owns blobs, but for "copies"
site_names=()

trap 'status=$?; lab_down; set +e; (exit $status); cleanup' EXIT

# on HOST COMMAND...: runs a command in a host.
on() {
  local host=$1
  shift
  ip netns exec "$lab-$host" "$@"
}

# shape NAMESPACE DEVICE MBIT: what leaves through the device. The burst is larger than any packet that the kernel cuts later.
shape() { tc -n "$1" qdisc replace dev "$2" root tbf rate "${3}mbit" burst 256kb latency 60ms; }

# wire NAMESPACE DEVICE: bytes that left through the device, headers included.
wire() { tc -n "$1" -s qdisc show dev "$2" | awk '/Sent/ { print $2; exit }'; }

# lab_up: a bridge for each site, all bridges joined to the first, and a namespace for each host.
lab_up() {
  local site count i=0 host
  hosts=() lines=()
  declare -gA site_of=()
  ip netns add "$lab-core"
  for count in ${sites//,/ }; do
    site=${#site_names[@]}
    site_names+=("$site")
    ip -n "$lab-core" link add "br$site" type bridge stp_state 0
    ip -n "$lab-core" link set "br$site" up
    for ((; count > 0; count--, i++)); do
      host=h$i
      hosts+=("$host")
      site_of[$host]=$site
      ip netns add "$lab-$host"
      ip -n "$lab-core" link add "p$host" type veth peer name eth0 netns "$lab-$host"
      ip -n "$lab-core" link set "p$host" master "br$site" up
      ip -n "$lab-$host" link set lo up
      ip -n "$lab-$host" addr add "$(address "$host")/24" dev eth0
      ip -n "$lab-$host" link set eth0 up
      ip -n "$lab-$host" route add default dev eth0
      shape "$lab-$host" eth0 "$rate"
      shape "$lab-core" "p$host" "$rate"
    done
    ((site > 0)) || continue
    lines+=("to$site" "from$site")
    [[ $fault != link ]] || { link_up "to$site" "from$site" && continue; }
    ip -n "$lab-core" link add "to$site" type veth peer name "from$site"
    ip -n "$lab-core" link set "to$site" master br0 up
    ip -n "$lab-core" link set "from$site" master "br$site" up
    shape "$lab-core" "to$site" "$thin"
    shape "$lab-core" "from$site" "$thin"
  done
  [[ $fault != link ]] || link_hosts
}

address() { echo "10.77.0.$((10 + ${1#h}))"; }

# lab_down ends the nodes and removes what lab_up made.
lab_down() {
  local name
  for name in "${!pid[@]}"; do end "$name" KILL || true; done
  for name in $(ip netns list 2>/dev/null | awk '{ print $1 }' | grep "^$lab-" || true); do
    ip netns pids "$name" | xargs -r kill -KILL 2>/dev/null || true # what a killed subshell had started there
    ip netns del "$name" || true
  done
  awk -v at="$work/data/" 'index($2, at) == 1 { print $2 }' /proc/mounts | xargs -r umount -l
  rm -rf "$work/data"
  site_names=() mtu_of=() lost_of=()
}

# node_up HOST: starts its node. The first founds, and owns all blobs unless all do.
node_up() {
  local host=$1 flags=(--join "$(address h0):5002" --secret-file "$work/data/h0/mesh.secret")
  [[ $host != h0 ]] || flags=()
  case $fault in
  copies | link) ;;
  *) if [[ $host == h0 ]]; then flags=(--replicas 1); else flags+=(--weight 0); fi ;;
  esac
  flags+=(--deltas "${deltas_of[$host]:-auto}")
  spawn "$host" ip netns exec "$lab-$host" "${binary_of[$host]:-$flotilla}" serve --name "$host" --data "$work/data/$host" --listen :5000 \
    --peer-listen :5001 --gossip-listen :5002 --advertise "$(address "$host")" --zone "site${site_of[$host]}" "${flags[@]}"
}

# nodes_up: a node on each host, which serves.
nodes_up() {
  local host
  for host in "${hosts[@]}"; do
    node_up "$host"
    [[ $host != h0 ]] || await 30 on h0 curl -sf http://127.0.0.1:5000/readyz || die "the seed is not ready"
  done
  for host in "${hosts[@]}"; do
    await 60 on "$host" curl -sf http://127.0.0.1:5000/readyz || die "$host is not ready; $(tail -n 5 "$work/$host.log")"
  done
}

# located: the URL that an answer's headers name, at the host's own node.
located() {
  local location
  location=$(tr -d '\r' | awk 'tolower($1) == "location:" { print $2 }')
  say "http://127.0.0.1:5000/v2/${location#*/v2/}"
}

# put FILE TYPE: uploads a blob to the seed or $pusher, for $repository, and prints its descriptor. The URL that ends the upload goes to
# $work/ends.
put() {
  local digest location
  digest=$(hash "$1")
  location=$(on "${pusher:-h0}" curl "${asking[@]}" -sSf -X POST -D - -o /dev/null "http://127.0.0.1:5000/v2/${repository:-lab/image}/blobs/uploads/" | located)
  location=$(on "${pusher:-h0}" curl "${asking[@]}" -sSf -X PATCH -T "$1" -H 'Content-Type: application/octet-stream' -D - -o /dev/null "$location" | located)
  [[ $location == *\?* ]] && location+="&digest=$digest" || location+="?digest=$digest"
  say "$location" >>"$work/ends"
  descriptor "$2" "$digest" "$(stat -c %s "$1")"
}

# push_image TAG LAYERS BYTES: an image of fresh content, each layer of so many bytes. All uploads end together: until then
# no other node has a byte. Over a link, $before is what had crossed it by then.
push_image() {
  local i layers='' config type=application/vnd.oci.image
  rm -f "$work/ends"
  for ((i = 0; i < $2; i++)); do
    head -c "$3" /dev/urandom >"$work/layer"
    layers+=,$(put "$work/layer" "$type.layer.v1.tar")
  done
  printf '{"architecture":"amd64","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":[]}}' >"$work/config"
  config=$(put "$work/config" "$type.config.v1+json")
  printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' "$type.manifest.v1+json" "$config" "${layers#,}" >"$work/manifest"
  [[ $fault != link ]] || before=$(wire "$lab-core" to1)
  on "${pusher:-h0}" xargs curl "${asking[@]}" -sSf --fail-early -X PUT -H 'Content-Length: 0' <"$work/ends"
  on "${pusher:-h0}" curl "${asking[@]}" -sSf -T "$work/manifest" -H "Content-Type: $type.manifest.v1+json" -o /dev/null \
    "http://127.0.0.1:5000/v2/${repository:-lab/image}/manifests/$1"
  rm -f "$work/layer"
}

# need_namespaces ends the script if no network namespace can be made.
need_namespaces() {
  if ! { ((EUID == 0)) && need ip iproute2 && need tc iproute2 && ip netns add "$lab-try" 2>/dev/null; }; then
    say "INCOMPLETE: nothing was measured: no network namespace can be made here"
    [[ ${LAB_OPTIONAL:-} == 1 ]]
    exit
  fi
  ip netns del "$lab-try"
}
