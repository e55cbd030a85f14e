# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh reads and sets
# Links between two sites as they really are: far, thin, with losses. Sourced by lab.sh, whose hosts and nodes it uses. Two
# tap devices join the bridges of the sites; wirefilter between them delays, tbf on them limits the rate, and nftables in the
# hosts drops packets.
#
# LAB_IDLE (600) is for how many seconds nobody uses the mesh while its logs must stay calm. LAB_CC is how
# TCP controls congestion, such as reno; else as this machine has it. LAB_ONLY_PULLS=N measures N pulls over each link, and
# leaves out the burst, the idle time and the crashes.

# shellcheck source=deploy/test/lib/lib-goals.sh
source "$root/deploy/test/lib/lib-goals.sh"

# Name, ms one way, jitter, kbit/s to the site, from it, ms of queue, MTU, packets lost of 1000, hosts at the site; MiB and
# layers of the image that is pulled there.
links='
satellite 300 10   2000    256 400 1500 10 1   3 6
lte        40 20   5000   5000 300 1500  5 2   8 4
continent  75  0 200000 200000 100 1500  0 2 100 5
vpn        20  2  20000  20000 100 1380  0 2  20 4
'
burst=150 # pushes of one layer of 200 KiB

# link_tools installs what builds the links.
link_tools() { need vde_switch vde-switch && need wirefilter vde-wirefilter && need nft nftables; }

# patient COMMAND...: runs it with an input that never ends, which the programs of VDE take for a console.
patient() { exec "$@" 0<>"$work/console"; }

link_kinds=() # by site, where they differ

# link_set NAME: has link_up make a link of the table.
link_set() { read -r _ delay jitter down up queue mtu lost _ < <(awk -v n="$1" '$1 == n' <<<"$links"); }

# link_up TO FROM: joins the bridge of a site to that of the first.
link_up() {
  local device kbit site=${1#to}
  [[ -z ${link_kinds[site]:-} ]] || link_set "${link_kinds[site]}"
  kbit=$down mtu_of[site]=$mtu lost_of[site]=$lost
  [[ -p $work/console ]] || mkfifo "$work/console"
  for device in "$1" "$2"; do
    ip -n "$lab-core" tuntap add dev "$device" mode tap
    ip -n "$lab-core" link set "$device" mtu "$mtu" up
    # Only the links that carry much have queues for large bursts.
    tc -n "$lab-core" qdisc replace dev "$device" root tbf rate "${kbit}kbit" burst "$((kbit > 50000 ? 256 : 8))kb" latency "${queue}ms"
    kbit=$up
  done
  rm -rf "$work/switch$site" # the socket of a killed switch would end the wait too early
  spawn "switch$site" patient ip netns exec "$lab-core" vde_switch --hub --tap "$1" --sock "$work/switch$site"
  await 10 test -S "$work/switch$site/ctl" || die "no switch; $(tail -n 5 "$work/switch$site.log")"
  spawn "filter$site" patient ip netns exec "$lab-core" wirefilter -v "$work/switch$site:tap://$2" -d "$delay+$jitter"
  ip -n "$lab-core" link set "$1" master br0
  ip -n "$lab-core" link set "$2" master "br$site"
}
mtu_of=() lost_of=() # by the site that a link leads to

# link_hosts: what the hosts know of the links, and lose by them.
link_hosts() {
  local host other site rules least
  least=$(printf '%s\n' "${mtu_of[@]}" | sort -n | head -n 1)
  for host in "${hosts[@]}"; do
    [[ -z ${LAB_CC:-} ]] || on "$host" sysctl -qw "net.ipv4.tcp_congestion_control=$LAB_CC"
    # As the gateways of most VPNs do, TCP is told of the MTU; large packets of UDP vanish.
    ip -n "$lab-$host" route change 10.77.0.0/24 dev eth0 src "$(address "$host")" advmss "$((least - 40))"
    rules=''
    for other in "${hosts[@]}"; do
      [[ $other != "$host" ]] || continue
      # Else a lost question for a neighbour's address would hold packets up for a second.
      ip -n "$lab-$host" neigh replace "$(address "$other")" lladdr "$(on "$other" cat /sys/class/net/eth0/address)" dev eth0 nud permanent
      [[ ${site_of[$other]} != "${site_of[$host]}" ]] || continue
      site=${site_of[$host]}
      ((site > 0)) || site=${site_of[$other]}
      rules+="ip saddr $(address "$other") numgen random mod 1000 < ${lost_of[$site]} drop; "
    done
    on "$host" nft -f - <<RULES
table ip link {
  chain loss { type filter hook input priority 0; $rules}
}
RULES
  done
}

# pull HOST TAG SINCE: the seconds from an instant until the site's first host has the image, from the node of a host. A
# node that cannot answer now is asked again, as clients do, and what that takes counts.
pull() {
  local try
  for try in 1 2 3 4 5; do
    on "$visitor" timeout 900 "$root/bin/puller" -at "$3" "http://$(address "$1"):5000/v2/lab/image" "$2" | awk '{ printf "%.2f\n", $2 / 1e9 }' && return
    say "  pull $try of $2 failed" >&2
  done
  return 1
}

# deliver TAG: pushes an image at the office and prints the seconds that a pull then takes at the site. Copies leave for
# the site while the push ends: what has crossed by then counts with the time that the link needs for it.
deliver() {
  local before crossed
  push_image "$1" "$layer_count" "$((mib * 1048576 / layer_count))"
  crossed=$(($(wire "$lab-core" to1) - before))
  pull "$visitor" "$1" "$(($(date +%s%N) - crossed * 8000000 / down))"
}

# status HOST: what its node says of the mesh.
status() { on "$1" curl -sf --max-time 5 http://127.0.0.1:5000/flotilla/v1/status; }

# calm: the site has all copies that were on their way.
calm() {
  local i
  for ((i = 0; i < 5; i++)); do
    [[ $(status "$visitor" | jq .transfersTotal) == 0 ]] || return 1
    sleep 1
  done
}

# push_burst: many small images, one after the other.
push_burst() {
  local i work=$work/burst
  mkdir -p "$work"
  for ((i = 0; i < burst; i++)); do push_image "burst$i" 1 204800; done
}

# settled: each node of the office says that the lead and most votes are there.
settled() {
  local host
  for host in h0 h1 h2; do
    status "$host" | jq -e '[.members[] | select(.role == "leader" or .role == "voter")] as $v
      | ($v | length) == 3 and ([$v[] | select(.zone == "site0")] | length) >= 2 and any($v[]; .role == "leader" and .zone == "site0")' || return
  done
}

# crash: kills the leader and starts it again; fails where all is not settled within a minute.
crash() {
  local leader
  leader=$(status h0 | jq -r '.members[] | select(.role == "leader").name')
  end "$leader" KILL || true
  sleep 5
  node_up "$leader"
  await 60 settled
}

# complaints SINCE: what the nodes said from then on that needs a cause.
complaints() {
  (cd "$work" && awk -v since="time=$1" '$1 >= since && /level=(WARN|ERROR)|node is down/ { print FILENAME ": " $0 }' h?.log)
}

# keeps NAME VALUE OPERATOR BOUND: notes a promise that is not kept.
keeps() { judge_limit "${@:2}" >/dev/null || verdict+=" $1"; }

# reaches_named_goal RUN NAME VALUE OPERATOR: judges the value against $goal, which may be the known miss lab/RUN/NAME. It notes
# a failure, and appends the result to $goal for the row.
reaches_named_goal() {
  local result
  result=$(judge_named_goal "lab/$1/$2" "$3" "$4" "$goal") || verdict+=" $1"
  goal+=": $result"
}

# reaches NAME VALUE OPERATOR GOAL: notes a goal that is missed, and reports a figure that is only near it.
reaches() {
  local result
  result=$(judge_goal "${@:2}") || verdict+=" $1"
  [[ $result != near ]] || say "  $1: $2 is near its goal of $4" >&2
}

# disturb_link: the burst, the idle time and the crashes. Sets $share, $said and $recovered for link_measure.
disturb_link() {
  local i busy crashes=0
  spawn burst push_burst
  sleep 10
  busy=$(deliver busy)
  wait "${pid[burst]}" || die "a push failed; $(tail -n 5 "$work/burst.log")"
  unset "pid[burst]"
  await 900 calm || die "copies do not end"
  sleep "${LAB_IDLE:-600}"
  complaints "$ready" >"$work/complaints"
  said=$(wc -l <"$work/complaints")
  head -n 20 "$work/complaints" >&2
  for ((i = 0; i < 3; i++)); do crash || crashes=$((crashes + 1)); done
  share=$(awk -v p="$plain" -v b="$busy" 'BEGIN { printf "%.2f", p / b }')
  reaches burst "$share" '>=' 0.7
  keeps logs "$said" '==' 0
  keeps lead "$crashes" '==' 0
  recovered="$((3 - crashes)) of 3"
}

# link_measure: one row of the table.
link_measure() {
  local i ready alone plain share=- said=- recovered=- verdict=''
  lab_up
  nodes_up
  await 60 settled || die "the office does not lead"
  ready=$(date -u +%FT%T)
  rm -f "$work/pulls"
  for ((i = 1; i <= ${LAB_ONLY_PULLS:-3}; i++)); do # one after the other, so that both have the same connections to begin with
    alone=$(deliver "alone$i")
    await 900 calm || die "copies do not end"
    plain=$(pull h0 "alone$i" "$(date +%s%N)")
    echo "$alone $plain" >>"$work/pulls"
  done
  read -r alone plain < <(medians <"$work/pulls")
  alone=$(awk -v p="$plain" -v a="$alone" 'BEGIN { printf "%.2f", a / p }')
  reaches pull "$alone" '<=' 1.3
  [[ -n ${LAB_ONLY_PULLS:-} ]] || disturb_link
  [[ -z $verdict ]] || missed=$((missed + 1))
  say "| $name | $plain | $alone | $share | $said | $recovered | ${verdict:+MISSED:}${verdict:-ok} |"
}

# links_measure [RUN...]: the links that are named, else all.
links_measure() {
  local name delay jitter down up queue mtu lost count mib layer_count visitor=h3 fault=link rate=1000 sites told=''
  while read -r name delay jitter down up queue mtu lost count mib layer_count; do
    [[ -n $name ]] || continue
    (($# == 0)) || [[ " $* " == *" $name "* ]] || continue
    link_tools || die "cannot install what builds links"
    [[ -n $told ]] || say $'\n'"| link | plain download s | pull / plain | share of plain in a burst | complaints | lead and votes back | |"
    [[ -n $told ]] || say "| --- | --- | --- | --- | --- | --- | --- |"
    told=yes played=$((played + 1)) sites=3,$count
    link_measure
    lab_down
  done <<<"$links"
}
