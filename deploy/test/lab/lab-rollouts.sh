# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh and lab-hosts.sh read and set
# The runs of lab.sh that roll an image out to a cluster; "rollouts" names them all. Each build has one mesh with the default settings:
# h0 takes the pushes, and LAB_NODES (12) more nodes pull. This build runs first, then each of LAB_BASE (see lab-crowds.sh).
#
# Each run has LAB_IMAGES (5) images of LAB_MIB (16), over links of LAB_MBIT (10). Its row gives the median and the worst of the images,
# and this build's median is judged. An image's figure is the slowest client's time, as a multiple of the link's time.
# A last row counts the nodes that this build's planner has moved, although all are healthy.
#
#   rollfresh       the pulls start as soon as a push from another machine is confirmed; a second row has the time of that push
#   rollspread      the starts are spread over 4 s, and each time counts from its own start
#   rollarch        an index of two architectures, each of the full size and pulled by half of the nodes
#   rollunpack      until a runtime would have unpacked the layers in order, as fast as the link; a second row has the median client
#   rollbalancer    three machines without a node pull, and send each request to the next node
#   rollmany        many small layers
#   rollshuffle     each client requests the layers in its own random order
#   rollcontainerd  as rollfresh, with a real containerd on each host, until the image is unpacked
#   rollupdate      every fourth machine needs everything, and starts 0.5 s early; the other clients lack only seven small layers.
#                   Times are less one second, and relative to the machine's own missing bytes. So are the bytes that its node receives.
#   rollcached      as rollupdate, but those clients' nodes have the base too
#   rollruntime     as rollupdate, with a real containerd on each host
#   rolllocal       how many images leave h0 when a client on h0 pushes LAB_LOCAL_MIB (96), over links of LAB_LOCAL_MBIT (100)
#   rollcentral     as rollfresh, with one image, and with CNCF distribution on h0 instead of a mesh

# Name, layers, push, and goal. Layers are equal, except in "real": one of 52 %, five smaller ones and eight tiny ones.
# "settled" images are pushed over fast links before the first run.
rollout_runs='
rollfresh      real   remote  1.15
rollspread     real   settled 1.15
rollarch       real   settled 1.25
rollunpack     12     settled 1.45
rollbalancer   12     settled 1.10
rollmany       110    settled 1.10
rollshuffle    12     settled 1.40
rollcontainerd real   remote  -
rollupdate     update settled 1.30
rollcached     update settled 1.30
rollruntime    update settled 1.30
rolllocal      real   local   1.10
'
rollout_architectures=(amd64 arm64)
# The shape "update" of deploy/test/puller: the layers of its base, and the share of the others in its bytes.
update_base_layers=5
update_share=0.14

# rollout_hosts_up: makes $hosts for the nodes and three $clients without one, all with fast links.
rollout_hosts_up() {
  sites=$((n + 4)) rate=10000 fault=copies
  lab_up
  clients=("${hosts[@]:n+1}")
  hosts=("${hosts[@]:0:n+1}")
}

shape_rollout_hosts() {
  local host
  for host in "${hosts[@]}" "${clients[@]}"; do shape_host "$host" "$mbit"; done
}

# are_links_idle SECONDS: no node receives more than 250 kB/s in that time, which leaves room for gossip and Raft.
are_links_idle() {
  { read_links && sleep "$1" && read_links; } |
    awk -v seconds="$1" '$1 in received && $3 - received[$1] > 250000 * seconds { exit 1 } { received[$1] = $3 }'
}

await_idle_links() { await 120 are_links_idle "$1" || die "the links do not become idle, or a node has ended"; }

# push_rollout HOST: pushes $image of $run from the host to h0, and prints the nanoseconds that it took.
push_rollout() {
  local flags=(-push "$((mib << 20))" -shape "$layers")
  [[ $run != rollarch ]] || flags+=(-arch "$(IFS=, && say "${rollout_architectures[*]}")")
  [[ $layers != update ]] || flags+=(-base "$update_base_layers")
  on "$1" timeout 900 "$root/bin/puller" "${flags[@]}" "http://$(address h0):5000/v2/$run/$image" v1
}

# push_settled_images: pushes the settled images of the $selected runs. The nodes then restart, to forget the speed of the fast links.
push_settled_images() {
  local run layers push image host
  while read -r run layers push _; do
    [[ $push == settled ]] || continue
    for ((image = 0; image < images; image++)); do push_rollout "${clients[0]}" >/dev/null; done
  done <<<"$selected"
  await_idle_links 2
  for host in "${hosts[@]}"; do end "$host" KILL || true; done
  shape_rollout_hosts
  for host in "${hosts[@]}"; do node_up "$host"; done
}

# start_containerds: starts containerd on each pulling host. Each has its own /run, where containerd writes whatever its flags say.
start_containerds() {
  local host folder
  cat >"$work/containerd.toml" <<EOF
version = 3
imports = []
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images", "io.containerd.cri.v1.runtime",
  "io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
EOF
  for host in "${hosts[@]:1}"; do
    folder=$work/data/containerd.$host
    spawn "containerd.$host" ip netns exec "$lab-$host" unshare --mount sh -c 'mount -t tmpfs tmpfs /run && exec "$@"' - \
      containerd --config "$work/containerd.toml" --root "$folder/root" --state "$folder/state" --address "$folder/socket"
  done
  for host in "${hosts[@]:1}"; do
    await 60 ctr_on "$host" version || die "containerd does not start; $(tail -n 5 "$work/containerd.$host.log")"
  done
}

ctr_on() { CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=1 on "$1" timeout 900 ctr --address "$work/data/containerd.$1/socket" "${@:2}"; }

uses_containerd() { [[ $run == rollcontainerd || $run == rollruntime ]]; }

# has_base HOST: its client needs only the update in this run.
has_base() { [[ $layers == update ]] && ((${1#h} % 4 != 1)); }

# fetch_bases: gives the bases of all images to the nodes or the runtimes that have them in this run, over fast links.
fetch_bases() {
  local host image
  mbit=10000 shape_rollout_hosts
  for host in "${hosts[@]:1}"; do
    has_base "$host" || continue
    for ((image = 0; image < images; image++)); do
      case $run in
      rollcached) on "$host" "$root/bin/puller" "http://127.0.0.1:5000/v2/$run/$image" base ;;
      rollruntime) ctr_on "$host" images pull --plain-http "$(address h0):5000/$run/$image:base" ;;
      esac >/dev/null
    done
  done
  sleep 6 # a node no longer takes these requests for the beginning of the next pull
}

# pull_rollout HOST INSTANT: pulls $image of $run on the host. The output ends with the nanoseconds that it took.
pull_rollout() {
  local i=${1#h} at=$2 server=127.0.0.1 flags=() host
  case $run in
  rollspread) at=$((at + 4000000000 * (i - 1) / (n - 1))) ;;
  rollarch) flags=(-arch "${rollout_architectures[i % 2]}") ;;
  rollshuffle) flags=(-shuffle) ;;
  rollunpack) flags=(-unpack-mbit "$mbit") ;;
  rollbalancer) flags=(-backends "$(for host in "${hosts[@]}"; do say "$(address "$host"):5000"; done | shuf | paste -sd ,)") ;;
  rollcentral) server=$(address h0) ;;
  rollupdate | rollcached)
    if has_base "$1"; then
      at=$((at + 500000000))
      flags=(-base "$update_base_layers")
    fi
    ;;
  rollcontainerd | rollruntime)
    ! has_base "$1" || sleep 0.5
    at=$(date +%s%N)
    ctr_on "$1" images pull --plain-http "$server:5000/$run/$image:v1" >/dev/null || return
    say "$(($(date +%s%N) - at))"
    return
    ;;
  esac
  on "$1" timeout 900 "$root/bin/puller" -at "$at" "${flags[@]}" "http://$server:5000/v2/$run/$image" v1
}

# divide_by_link_time: converts the nanoseconds at the end of each line.
divide_by_link_time() { awk -v bits="$((mib << 23))" -v mbit="$mbit" '{ printf "%.3f\n", $NF / (bits * 1000 / mbit) }'; }

# measure_rollout: prints the slowest pull of $image, and adds its other figures to their files.
measure_rollout() {
  local host start pullers=("${hosts[@]:1}")
  [[ $run != rollbalancer ]] || pullers=("${clients[@]}")
  rm -f "$work"/pull.*
  [[ $push == settled ]] || push_rollout "${clients[0]}" | divide_by_link_time >>"$work/rollout.push" || return
  start=$(($(date +%s%N) + 10000000 * n)) # the clients' processes need time to start
  for host in "${pullers[@]}"; do spawn "pull.$host" pull_rollout "$host" "$start"; done
  await_pulls "${pullers[@]/#/pull.}" || return
  tail -qn 1 "$work"/pull.*.log | divide_by_link_time | sort -n >"$work/times"
  medians <"$work/times" >>"$work/rollout.median"
  tail -n 1 "$work/times"
}

# measure_update: prints the slowest update to $image, and adds the slowest whole pull and the most bytes to their files.
measure_update() {
  local host share
  read_links >"$work/links.before"
  measure_rollout >/dev/null || return
  await_idle_links 0.5
  read_links >"$work/links.after"
  for host in "${hosts[@]:1}"; do
    share=1
    ! has_base "$host" || share=$update_share
    say "$host $share $(tail -n 1 "$work/pull.$host.log")"
  done | awk -v bytes="$((mib << 20))" -v mbit="$mbit" -v files="$work/rollout" '
    function keep_highest(name, value) { if (value > most[name]) most[name] = value }
    FILENAME ~ /before$/ { received[$1] -= $3; next }
    FILENAME ~ /after$/ { received[$1] += $3; next }
    {
      keep_highest($2 < 1 ? "update" : "whole", ($NF / 1e9 - 1) / ($2 * bytes * 8 / mbit / 1e6))
      keep_highest("bytes", received[$1] / ($2 * bytes))
    }
    END {
      printf "%.3f\n", most["update"]
      printf "%.3f\n", most["whole"] >>(files ".whole")
      printf "%.3f\n", most["bytes"] >>(files ".bytes")
    }' "$work/links.before" "$work/links.after" -
}

# print_moves_row: counts the moves in the nodes' logs, and prints their reasons.
print_moves_row() {
  grep -h 'a node moves to the end of a queue' "$work"/h*.log >"$work/moves" || true
  cat "$work/moves" >&2
  row all 'moves of healthy nodes' "$build" "$(wc -l <"$work/moves")" - -
}

# measure_local_push: prints how many times $image leaves h0, with the copies that follow the confirmation.
measure_local_push() {
  local before
  before=$(wire "$lab-h0" eth0)
  push_rollout h0 >/dev/null || return
  await_idle_links 2
  awk -v sent="$(($(wire "$lab-h0" eth0) - before))" -v bytes="$((mib << 20))" 'BEGIN { printf "%.3f\n", sent / bytes }'
}

# print_rollout_row WHAT FILE KIND: summarizes the file. The median of this build "reaches" a goal, or "keeps" a limit.
print_rollout_row() {
  local figures goal=$goal
  [[ $build == 'this build' ]] || goal=-
  figures=$(summarize_crowd "$2")

  if [[ $goal != - && $3 == keeps ]]; then
    keeps "$run" "${figures%%,*}" '<=' "$goal"
  elif [[ $goal != - ]]; then
    reaches_named_goal "$run" "$n/${1// /-}" "${figures%%,*}" '<='
  fi
  row "$run" "$1" "$build" "$figures" "$goal" "$(paste -sd ' ' "$2")"
}

# play_rollout RUN LAYERS PUSH GOAL: measures the images of one run, and prints its rows.
play_rollout() {
  local run=$1 layers=$2 push=$3 goal=$4 image host mib=$mib mbit=$mbit measure=measure_rollout
  [[ $push != local ]] || mib=${LAB_LOCAL_MIB:-96} mbit=${LAB_LOCAL_MBIT:-100} measure=measure_local_push
  [[ $layers != update ]] || measure=measure_update
  ! uses_containerd || start_containerds
  [[ $run != rollcached && $run != rollruntime ]] || fetch_bases
  truncate -s 0 "$work"/rollout.{main,push,median,whole,bytes}
  shape_rollout_hosts
  for ((image = 0; image < images; image++)); do
    [[ $run == rollcentral ]] || await_idle_links 0.5
    "$measure" >>"$work/rollout.main" || verdict+=' round'
  done
  case $run in
  rolllocal) print_rollout_row 'images sent' "$work/rollout.main" keeps ;;
  rollupdate | rollcached | rollruntime)
    print_rollout_row 'slowest update' "$work/rollout.main" reaches
    print_rollout_row 'slowest empty machine' "$work/rollout.whole" reaches
    goal=1.10 print_rollout_row 'most bytes received' "$work/rollout.bytes" reaches
    ;;
  *) print_rollout_row 'slowest client' "$work/rollout.main" reaches ;;
  esac
  case $run in
  rollfresh | rollcentral) print_rollout_row push "$work/rollout.push" reaches ;;
  rollunpack) print_rollout_row 'median client' "$work/rollout.median" reaches ;;
  rollcontainerd | rollruntime) for host in "${hosts[@]:1}"; do end "containerd.$host" KILL || true; done ;;
  esac
}

# play_rollouts LABEL BINARY: plays the $selected runs in one mesh.
play_rollouts() {
  local build=$1 flotilla=$2 host columns
  rollout_hosts_up
  nodes_up
  [[ $selected != *settled* ]] || push_settled_images
  for host in "${hosts[@]}"; do
    await 60 on "$host" curl -sf 'http://127.0.0.1:5000/readyz?write' || die "$host takes no writes; $(tail -n 5 "$work/$host.log")"
  done
  sleep 3 # gossip tells every node of the others
  while read -ra columns <&3; do play_rollout "${columns[@]}"; done 3<<<"$selected"
  [[ $build != 'this build' ]] || print_moves_row
  lab_down
}

play_central_rollout() {
  local build=distribution images=1
  unpack_old_registry
  rollout_hosts_up
  start_old_registry h0
  play_rollout rollcentral real remote -
  lab_down
}

# rollouts_measure [RUN...]: plays the runs named, else all, and adds their rows to $played and $missed.
rollouts_measure() {
  local n=${LAB_NODES:-12} images=${LAB_IMAGES:-5} mib=${LAB_MIB:-16} mbit=${LAB_MBIT:-10} base
  local names=" ${*:-rollouts} " label selected clients verdict=''
  selected=$(awk -v names="$names" 'NF && names ~ " (rollouts|" $1 ") "' <<<"$rollout_runs")
  [[ -n $selected || $names == *' rollcentral '* ]] || return 0
  ((n >= 2 && images >= 1)) || die "LAB_NODES must be at least 2, and LAB_IMAGES at least 1"
  if [[ $selected =~ rollcontainerd|rollruntime ]]; then
    install_tool containerd
    install_tool ctr
  fi
  printf '%s\n' '' "| run ($n nodes, $mib MiB, $mbit Mbit/s) | figure | build | median, worst | goal | each image | |" \
    '| --- | --- | --- | --- | --- | --- | --- |'
  if [[ -n $selected ]]; then
    play_rollouts 'this build' "$flotilla"
    for base in ${LAB_BASE-${releases[-1]}}; do
      label=${base##*/}
      [[ -f $base ]] || { build_commit "$base" "$work/base" && base=$work/base; }
      play_rollouts "$label" "$base"
    done
  fi
  [[ ! $names =~ \ roll(outs|central)\  ]] || play_central_rollout
}
