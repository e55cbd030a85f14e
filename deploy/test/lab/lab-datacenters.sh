# shellcheck shell=bash disable=SC2154,SC2034 # sourced by lab.sh, whose variables it shares
# The runs of lab.sh between datacenters: links of 1 Gbit/s with a real delay of each packet, and default settings.
# "datacenters" names all runs.
#
# LAB_BASE (version 0.8.0) is the commit or the binary whose figures are printed alongside; empty, there is none. LAB_CASES chooses
# cases, such as "100ms vpn". LAB_CC ("cubic bbr") lists the congestion controls. LAB_MIB (96) is the size of a release's layer
# (40 in dcsite), and LAB_WAYS ("pull pin site") says how it arrives.

# Run, and its cases. measure_RUN CASE prints lines of "NAME|FIGURE|OPERATOR|GOAL". The last two may be empty. A further
# "|limit" allows no tolerance.
datacenter_runs='
dcmembers 10ms
dccaches  10ms
dcnear    10ms
dcrepair  100ms
dcrelease 10ms,100ms
dclan     0ms
dcsite    2mbit,20mbit,90mbit,400mbit,1000mbit,400mbit+proxy
dcpush    10ms,100ms
dcthin    vpn,lte,satellite,vpn+burst,lte+burst,satellite+burst
dcthinned vpn,vpn+burst,satellite
'

# start_delayed_lab SITES MS...: hosts as for lab_up, and the round trip from the first site to each other. The last one repeats.
start_delayed_lab() {
  local site device host
  sites=$1 rate=10000 thin=1000 fault=-
  lab_up
  for site in "${site_names[@]:1}"; do
    (($# == 1)) || shift
    ip -n "$lab-core" link del "to$site"
    for device in "to$site" "from$site"; do
      ip -n "$lab-core" tuntap add dev "$device" mode tap
      shape "$lab-core" "$device" "$thin"
    done
    delay_link "$site" "$1"
    ip -n "$lab-core" link set "to$site" master br0 up
    ip -n "$lab-core" link set "from$site" master "br$site" up
  done
  for host in "${hosts[@]}"; do
    ip -n "$lab-$host" route change 10.77.0.0/24 dev eth0 src "$(address "$host")" congctl "$congestion"
  done
}

# delay_link SITE MS: sets the round trip of a site's link. Its connections stay open.
delay_link() {
  end "delay$1" || true
  spawn "delay$1" ip netns exec "$lab-core" nice -n -15 "$root/bin/delayline" "to$1" "from$1" "$((${2%ms} * 500))us"
}

# start_node HOST FLAG...: starts or restarts a node, and waits for it.
start_node() {
  end "$1"
  spawn "$1" ip netns exec "$lab-$1" "$flotilla" serve --name "$1" --data "$work/data/$1" --listen :5000 --advertise "$(address "$1")" "${@:2}"
  await_node "$1"
}

# start_member HOST FLAG...: start_node in the mesh of h0, with the host's site as its zone.
start_member() {
  local join=(--join "$(address h0):5002" --secret-file "$work/data/h0/mesh.secret")
  [[ $1 != h0 ]] || join=()
  start_node "$1" --zone "site${site_of[$1]}" "${join[@]}" "${@:2}"
}

# list_blobs HOST...: the name and the size of each copy on their disks.
list_blobs() {
  local host
  for host; do
    [[ ! -d $work/data/$host/blobs ]] || find "$work/data/$host/blobs" -type f -path '*/sha256/*' -printf '%f %s\n'
  done
}

sum_sizes() { awk '{ n += $2 } END { printf "%.0f", n }'; }
has_blobs() { (($(list_blobs "$1" | wc -l) >= $2)); }
seconds_since() { awk -v a="$1" -v b="$EPOCHREALTIME" 'BEGIN { printf "%.2f", b - a }'; }

# are_copies_stable HOST...: they get no copy for three seconds.
are_copies_stable() {
  local copies
  copies=$(list_blobs "$@" | wc -l)
  sleep 3
  (($(list_blobs "$@" | wc -l) == copies))
}

# push_random HOST REPOSITORY MIB LAYERS
push_random() { on "$1" "$root/bin/puller" -push "$(($3 << 20))" -shape "$4" "http://127.0.0.1:5000/v2/$2" v1 >/dev/null; }

# measure_excess NAME COMMAND...: the bytes on the wire into the second site beyond the blobs that are new there, as a share of
# the copies that its hosts, $zone, make after the command.
measure_excess() {
  local crossed copies distinct
  await 120 are_copies_stable "${hosts[@]}" || die "the copies before $1 do not end"
  crossed=$(wire "$lab-core" to1)
  copies=$(list_blobs "${zone[@]}" | sum_sizes)
  distinct=$(list_blobs "${zone[@]}" | sort -u | sum_sizes)

  "${@:2}" >&2
  await 120 are_copies_stable "${zone[@]}" || die "the copies of $1 do not end"
  crossed=$(($(wire "$lab-core" to1) - crossed))
  copies=$(($(list_blobs "${zone[@]}" | sum_sizes) - copies))
  distinct=$(($(list_blobs "${zone[@]}" | sort -u | sum_sizes) - distinct))
  ((copies > 0)) || die "$1 has made no copy"
  say "excess / copied bytes: $1|$(over "$((crossed - distinct * 1514 / 1448))" "$copies")|<=|0.05" # without the packets' headers
}

# add_member HOST FLAG...: start_member, until its first copy.
add_member() {
  start_member "$@"
  await 120 has_blobs "$1" 1 || die "$1 gets no copy"
}

# drain_member HOST: returns once its node has ended.
drain_member() {
  manage_at h0 drain --yes "$1" >&2
  timeout 300 tail --pid="${pid[$1]}" -f /dev/null || die "$1 does not leave"
  end "$1" || true
}

# replace_member DEAD NEW
replace_member() {
  await 120 manage_at h0 remove --yes "$1" || die "$1 cannot be removed"
  add_member "$2"
}

measure_dcmembers() {
  local host zone=(h2 h3 h4 h5)
  start_delayed_lab 2,4,2 "$1"
  for host in h0 h1 h2 h3 h6 h7; do start_member "$host"; done
  await 60 manage_at h0 settings set survive zone || die "the mesh cannot survive a zone"
  push_random h0 app 96 120 # too small to leave further copies on entry nodes

  measure_excess 'a new node' add_member h4
  measure_excess 'a drain' drain_member h2
  end h3 KILL || true
  zone=(h4 h5)
  measure_excess 'a replaced node' replace_member h3 h5
}

measure_dccaches() {
  local zone=(h1 h2)
  start_delayed_lab 1,2 "$1"
  start_member h0
  push_random h0 pinned 12 24
  push_random h0 cached 12 24
  start_member h1 --weight 0 --voter=false
  manage_at h0 pin add --zone site1 --repo pinned >&2
  await 120 has_blobs h1 24 || die "the pin stays incomplete"
  pull_layer h1 cached v1 >&2

  measure_excess 'a second node for a pin' add_member h2 --weight 0 --voter=false
  measure_excess 'a pull beside a cache' pull_layer h2 cached v1
  push_random h1 pushed 12 24
  measure_excess 'a pull beside a push' pull_layer h2 pushed v1
}

# measure_dcnear MS: a zone without weight is that far from one owner, and 200 ms from two others.
measure_dcnear() {
  local host near
  start_delayed_lab 2,1,1,1 "$1" 200
  start_member h0
  for host in h2 h3 h4; do start_member "$host"; done
  push_random h0 app 36 36
  start_member h1 --weight 0 --voter=false
  drain_member h0

  pull_layer h1 app v1 >&2
  near=$(on h1 curl -sSf http://127.0.0.1:5000/metrics | grep '^flotilla_zone_bytes_total.*from="site1"' | sum_sizes)
  say "share from the near zone|$(over "$near" "$(zone_bytes h1)")|>=|0.95"
}

measure_dcrepair() {
  local i
  start_delayed_lab 1,1 "$1"
  start_member h0
  for i in {1..8}; do on h0 "$root/bin/puller" -push 102400 -shape 100 "http://127.0.0.1:5000/v2/app$i" v1 >&2; done
  add_member h1
  await 300 are_copies_stable h1 || die "the repairs do not end"
  has_blobs h1 800 || die "the repairs have paused"
  find "$work/data/h1/blobs" -type f -path '*/sha256/*' -printf '%C@\n' | sort -n | awk -v ms="${1%ms}" '
    NR == 1 { first = $1 }
    END { printf "small blobs repaired in a round trip|%.1f|>=|25\n", NR * ms / 1000 / ($1 - first) }'
}

# make_release MIB [VERSIONS BYTES]: two or more versions of a layer, which differ in one file of 150 kB, or of so many bytes.
make_release() {
  local version
  head -c "$(($1 << 20))" /dev/urandom >"$work/same"
  for version in $(seq "${2:-2}"); do
    head -c "${3:-150000}" /dev/urandom >"$work/changed"
    tar -C "$work" -c same changed | "$root/bin/packer" docker >"$work/layer.$version"
  done
  rm "$work/same"
}

# start_receiver pull|pin|site FLAG...: starts or restarts h1, as a zone without weight or as a site.
start_receiver() {
  if [[ $1 == site ]]; then
    start_node h1 --edge-of "http://$(address h0):5000" --edge-token-file "$work/token" "${@:2}"
  else
    start_member h1 --weight 0 --voter=false "${@:2}"
  fi
}

# prepare_release pull|pin|site MS [COMMAND...]: h1 has app:v1, and h0 has app:v2 too. The command may change the link first.
prepare_release() {
  start_delayed_lab 1,1 "$2"
  "${@:3}"
  start_member h0
  push_layer app v1 "$work/layer.1"
  push_layer app v2 "$work/layer.2"
  if [[ $1 == site ]]; then
    head -c 18 /dev/urandom | base64 | manage_at h0 user add ann --admin --password-stdin >&2
    manage_at h0 edge add h1 --allow app >"$work/token"
  fi
  start_receiver "$1"
  deliver_release "$1" 1
}

# deliver_release pull|pin|site VERSION: returns once h1 has the layer.
deliver_release() {
  case $1 in
  pull) pull_layer h1 app "v$2" ;;
  pin) manage_at h0 pin add --zone site1 --repo app --tag "v$2" ;;
  site) manage_at h0 pin add --site h1 --repo app --tag "v$2" ;;
  esac >&2
  await 600 has_large_blobs h1 "$2" || die "the layer of v$2 does not arrive"
}

has_large_blobs() { (($(find "$work/data/$1/blobs" -type f -path '*/sha256/*' -size +1M | wc -l) >= $2)); }

# time_release pull|pin|site DELTAS: restarts h1, delivers app:v2, and ends the lab. Sets $took, and $crossed to the kB on the wire.
time_release() {
  local began
  start_receiver "$1" --deltas "$2"
  sleep 3 # what is said once at the start
  crossed=$(wire "$lab-core" to1)
  began=$EPOCHREALTIME
  deliver_release "$1" 2
  took=$(seconds_since "$began")
  crossed=$((($(wire "$lab-core" to1) - crossed) / 1000))
  lab_down
}

measure_dcrelease() {
  local way plain took crossed figure
  make_release "${LAB_MIB:-96}"
  for way in ${LAB_WAYS:-pull pin site}; do
    prepare_release "$way" "$1"
    time_release "$way" never
    plain=$took
    prepare_release "$way" "$1"
    time_release "$way" auto
    figure="s after a restart / without deltas: $way|$(over "$took" "$plain") ($took / $plain, $((crossed / 1000)) MB)"
    if [[ $way == site && $1 != 0ms ]]; then # beyond a LAN, a site gives seconds for bytes
      say "$figure||"
      say "bytes / layer: site|$(over "$((crossed * 1000))" "$(stat -c %s "$work/layer.2")") ($crossed kB)|<=|0.02|limit"
    else
      say "$figure|<=|1.3"
    fi
  done
}

measure_dclan() { LAB_WAYS=site measure_dcrelease "$1"; }

# start_sites URL: starts or restarts h1 as a site with default settings, and h2 as one that always takes deltas.
start_sites() {
  start_node h1 --edge-of "$1" --edge-token-file "$work/token.h1"
  start_node h2 --edge-of "$1" --edge-token-file "$work/token.h2" --deltas always
}

# release_to_sites VERSION: returns once both sites have reported it.
release_to_sites() {
  manage_at h0 tag "app:v$1" live
  manage_at h0 where app:live --site '*' --wait 10m
} >&2

# compare_sites VERSION WHEN: releases a version, and compares the bytes on the wire to h1 with those to h2 and with the forecast.
compare_sites() {
  local forecast crossed least
  forecast=$(manage_at h0 edge forecast "app:v$1" --site h1 --json | jq .bytes)
  crossed=$(wire "$lab-core" to1) least=$(wire "$lab-core" to2)
  release_to_sites "$1"
  crossed=$(($(wire "$lab-core" to1) - crossed)) least=$(($(wire "$lab-core" to2) - least))
  say "bytes / with --deltas always: $2|$(over "$crossed" "$least") ($((crossed / 1000)) / $((least / 1000)) kB)|<=|1.2|limit"
  say "error of the forecast: $2|$(over "$((forecast > crossed ? forecast - crossed : crossed - forecast))" "$crossed") ($((forecast / 1000)) kB)|<=|0.15|limit"
}

# measure_dcsite RATEmbit[+proxy]: two sites get the first version over a LAN, which is the worst that they can remember. Their
# links then fail over to that rate and 30 ms, without breaking a connection. A proxy at each site may end TCP.
measure_dcsite() {
  local host site version mib=${LAB_MIB:-40} url
  url=http://$(address h0):5000
  make_release "$mib" 3 "$(((mib << 20) * 3 / 100))"
  start_delayed_lab 1,1,1 0
  start_member h0
  for version in 1 2 3; do push_layer app "v$version" "$work/layer.$version"; done
  head -c 18 /dev/urandom | base64 | manage_at h0 user add ann --admin --password-stdin >&2
  for host in h1 h2; do
    manage_at h0 edge add "$host" --allow app >"$work/token.$host"
    [[ $1 != *+proxy ]] || spawn "proxy.$host" ip netns exec "$lab-$host" socat TCP-LISTEN:5100,fork,reuseaddr,nodelay "TCP:$(address h0):5000,nodelay"
  done
  [[ $1 != *+proxy ]] || url=http://127.0.0.1:5100
  manage_at h0 pin add --site '*' --repo app --tag live >&2
  start_sites "$url"
  release_to_sites 1

  for site in 1 2; do delay_link "$site" 30; done
  links_carry "${1%mbit*}"
  sleep 65 # a poll and a report, from which the centre learns of the failover
  compare_sites 2 failover

  start_sites "$url"
  sleep 5 # what is said once at the start
  compare_sites 3 restart
}

# thin_out LINK[+burst]: gives the link the rates of one in links.sh, without its losses.
thin_out() {
  local delay jitter down up queue mtu lost burst=8
  [[ $1 != *+burst ]] || burst=1024
  link_set "${1%+burst}"
  tc -n "$lab-core" qdisc replace dev to1 root tbf rate "${down}kbit" burst "${burst}kb" latency "${queue}ms"
  tc -n "$lab-core" qdisc replace dev from1 root tbf rate "${up}kbit" burst "${burst}kb" latency "${queue}ms"
}

# measure_dcthin LINK[+burst]: both versions cross a thin link.
measure_dcthin() {
  local way took crossed delay jitter down up queue mtu lost
  link_set "${1%+burst}"
  make_release "$((2 + down / 2500))" # over three seconds of the link
  for way in ${LAB_WAYS:-pull pin site}; do
    prepare_release "$way" "$((2 * delay))" thin_out "$1"
    time_release "$way" auto
    say "kB after a restart: $way|$crossed ($took s)||"
  done
}

# measure_dcthinned LINK[+burst]: the link was fast for the first version, which is the most that measuring can cost.
measure_dcthinned() {
  local way took crossed delay jitter down up queue mtu lost
  link_set "${1%+burst}"
  make_release "${LAB_MIB:-96}"
  for way in ${LAB_WAYS:-pull pin}; do
    prepare_release "$way" "$((2 * delay))"
    thin_out "$1"
    time_release "$way" auto
    say "kB after a restart: $way|$crossed ($took s)||"
  done
}

# time_pushes MS DELTAS: starts a mesh that must survive a zone, and sets $times to the seconds of seven uploads of 2 MiB.
time_pushes() {
  local host i began repository=app
  start_delayed_lab 2,2,2 "$1"
  for host in "${hosts[@]}"; do start_member "$host" --deltas "$2"; done
  await 60 manage_at h0 settings set survive zone || die "the mesh cannot survive a zone"
  head -c 1000000 /dev/urandom | gzip -1 >"$work/layer"
  push_layer app v1 "$work/layer"

  times=()
  for i in {1..7}; do
    head -c "$((2 << 20))" /dev/urandom | gzip -1 >"$work/layer"
    sleep 2
    began=$EPOCHREALTIME
    put "$work/layer" layer >/dev/null
    on h0 curl -sSf -X PUT -H 'Content-Length: 0' "$(tail -n 1 "$work/ends")"
    times+=("$(seconds_since "$began")")
  done
  say "$2: ${times[*]} s" >&2
  lab_down
}

# count_round_trips MS SECONDS PLAIN-SECONDS
count_round_trips() { awk -v ms="${1%ms}" -v a="$2" -v b="$3" 'BEGIN { printf "%.1f (%s - %s s)", (a - b) * 1000 / ms, a, b }'; }

measure_dcpush() {
  local times plain
  time_pushes "$1" never
  plain=("${times[@]}")
  time_pushes "$1" auto
  say "further round trips of a push: median|$(count_round_trips "$1" "$(median_of "${times[@]}")" "$(median_of "${plain[@]}")")|<=|2"
  say "further round trips of a push: first|$(count_round_trips "$1" "${times[0]}" "${plain[0]}")||"
}

# compare_builds RUN CASE: measures one build after the other, and prints the rows.
compare_builds() {
  local id=$1.$2.$congestion meaning figure operator goal kind before
  run_labs "$id.new:measure_$1:$2:$flotilla"
  [[ -z $base ]] || run_labs "$id.base:measure_$1:$2:$base"
  touch "$work/$id".{new,base}.figures
  if [[ -e $work/$id.new.failed ]]; then
    verdict=' run'
    row "$1" "$2, $congestion" - - failed -
  fi
  while IFS='|' read -r meaning figure operator goal kind; do
    before=$(awk -F '|' -v name="$meaning" '$1 == name { print $2 }' "$work/$id.base.figures")
    if [[ $kind == limit ]]; then
      keeps "$1" "${figure%% *}" "$operator" "$goal"
    elif [[ -n $goal ]]; then
      reaches_named_goal "$1" "$2-$congestion-${meaning##* }" "${figure%% *}" "$operator"
    fi
    row "$1" "$2, $congestion" "$meaning" "${before:--}" "$figure" "${goal:--}"
  done <"$work/$id.new.figures"
}

# datacenters_measure [RUN...]: plays the runs named, else all, and adds them to $played and $missed.
datacenters_measure() {
  local run cases case congestion verdict='' has_header=0 base=${LAB_BASE-30795c2}
  while read -r run cases <&3; do
    [[ -n $run ]] || continue
    (($# == 0)) || [[ " $* " == *" $run "* || " $* " == *" datacenters "* ]] || continue
    [[ $run != dcsite ]] || { need socat && need jq; } || die "cannot install socat and jq"
    if ((has_header++ == 0)); then
      go_build "$root" -o bin/ ./deploy/test/{delayline,packer}
      printf '%s\n' '' "| run | case | figure | before${base:+: ${base##*/}} | this build | goal | |" '| --- | --- | --- | --- | --- | --- | --- |'
      [[ -z $base || -f $base ]] || { build_commit "$base" "$work/base" && base=$work/base; }
    fi
    for case in ${cases//,/ }; do
      [[ " ${LAB_CASES:-$case} " == *" $case "* ]] || continue
      for congestion in ${LAB_CC:-cubic bbr}; do compare_builds "$run" "$case"; done
    done
  done 3<<<"$datacenter_runs"
}
