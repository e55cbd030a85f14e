# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh and lab-hosts.sh read and set
# The runs of lab.sh in which a mesh with the default settings pulls; "crowds" names them all. Owners are random, so each run has
# LAB_MESHES (5) meshes, and the median of their slowest pulls is judged. LAB_BASE (the last release) is the commit or the binary
# whose figures are printed alongside; empty, there is none. LAB_CROWD='PULLERS LAYERS' replaces these numbers in every run.
#
# A mesh that misses the goal prints the timeline of its links, and with LAB_TIMELINE=1 every mesh does. The timeline has a digit
# for each half second: the tenths of the bandwidth that were used, or "#" from 95 %.

# Name, pulling hosts, layers, and the goal for the slowest pull. The image has 24 MiB, and links have 10 Mbit/s. All hosts start
# at the same instant, except:
#   base      every second host has the first half of the layers
#   two       every second host pulls another image
#   both      every host pulls two images of half the size
#   upstream  the image is at an upstream, whose link is like a host's
#   slow      one host has a quarter of the bandwidth, and its own time does not count
#   mixed     every second host runs the base, which must be within the support window
crowd_runs='
crowd8         8  4 1.10
crowd24       24  4 1.15
crowdbase     24  4 1.20
crowdtwo      24  4 1.20
crowdboth     24  4 1.20
crowdupstream 24  4 1.20
crowdslow     24  4 1.20
crowdmixed    24  4 1.50
'
crowd_bytes=$((24 << 20))
crowd_mbit=10

# shape_host HOST MBIT
shape_host() { shape "$lab-$1" eth0 "$2" && shape "$lab-core" "p$1" "$2"; }

# prepare_crowd: starts the mesh and pushes, and sets $repositories to what the hosts pull. Links are fast until the pulls begin.
prepare_crowd() {
  local i host layer_bytes=$((crowd_bytes / layer_count)) upstream=h$((n + 1))
  sites=$((n + 1)) rate=10000 fault=copies repositories=(lab/image)
  [[ $run != crowdupstream ]] || sites=$((n + 2))
  lab_up
  hosts=("${hosts[@]:0:n+1}")
  binary_of=()
  if [[ $run == crowdmixed && -n $base ]]; then
    for ((i = 0; i <= n; i += 2)); do binary_of[h$i]=$base; done
  fi
  nodes_up
  case $run in
  crowdupstream)
    start_old_registry "$upstream"
    pusher=$upstream push_image v1 "$layer_count" "$layer_bytes"
    shape_host "$upstream" "$crowd_mbit"
    manage_at h0 upstream add registry.example --url "http://$(address "$upstream"):5000" >/dev/null
    repositories=(registry.example/lab/image)
    ;;
  crowdboth) layer_bytes=$((layer_bytes / 2)) ;&
  crowdtwo)
    repository=lab/other push_image v1 "$layer_count" "$layer_bytes"
    repositories+=(lab/other)
    ;;
  esac
  [[ $run == crowdupstream ]] || push_image v1 "$layer_count" "$layer_bytes"
  if [[ $run == crowdbase ]]; then
    for ((i = 1; i <= n; i += 2)); do
      jq -r --argjson half "$((layer_count / 2))" '"http://127.0.0.1:5000/v2/lab/image/blobs/" + .layers[:$half][].digest' "$work/manifest" |
        on "h$i" xargs curl -sSf >/dev/null
    done
  fi
  sleep 10 # elections, gossip and repairs end
  for host in "${hosts[@]}"; do shape_host "$host" "$crowd_mbit"; done
  [[ $run != crowdslow ]] || shape_host "h$((n / 2))" "$(awk -v r="$crowd_mbit" 'BEGIN { print r / 4 }')"
}

# read_links: prints each host with the bytes that it has sent and received.
read_links() {
  local host files=()
  for host in "${hosts[@]}"; do files+=("host=$host" "/proc/${pid[$host]}/net/dev"); done
  awk '$1 == "eth0:" { print host, $10, $2 }' "${files[@]}"
}

# sample_links: repeats read_links twice a second.
sample_links() { while read_links; do sleep 0.49; done; }

# draw_timeline: draws the output of sample_links.
draw_timeline() {
  awk -v capacity="$((crowd_mbit * 1000000 / 8 / 2))" '
    function draw(bytes, tenths) { tenths = int(10 * bytes / capacity + 0.5); return tenths > 9 ? "#" : tenths }
    $1 in sent { up[$1] = up[$1] draw($2 - sent[$1]); down[$1] = down[$1] draw($3 - received[$1]) }
    !($1 in sent) { order[++count] = $1 }
    { sent[$1] = $2; received[$1] = $3 }
    END { for (i = 1; i <= count; i++) printf "  %-4s out %s  in %s\n", order[i], up[order[i]], down[order[i]] }'
}

# await_pulls NAME...: waits for all these processes, and fails if one did.
await_pulls() {
  local name failed=0
  for name; do
    wait "${pid[$name]}" || { failed=1 && say "  $name failed: $(tail -n 1 "$work/$name.log")" >&2; }
    unset "pid[$name]"
  done
  return "$failed"
}

# measure_crowd: plays $run in a new mesh, and prints the slowest pull as a multiple of the link's time.
measure_crowd() {
  local i j start name repositories pulls=() failed=0
  prepare_crowd >&2
  rm -f "$work"/pull.* "$work/links.log"
  start=$(($(date +%s%N) + 1000000000))
  for ((i = 1; i <= n; i++)); do
    for j in "${!repositories[@]}"; do
      [[ $run != crowdtwo ]] || ((i % 2 == j)) || continue
      name=pull.$i.$j
      if [[ $run == crowdslow ]] && ((i == n / 2)); then name=slowpull; else pulls+=("$name"); fi
      spawn "$name" ip netns exec "$lab-h$i" timeout 180 "$root/bin/puller" -at "$start" "http://127.0.0.1:5000/v2/${repositories[j]}" v1
    done
  done
  spawn links sample_links
  await_pulls "${pulls[@]}" || failed=1
  end links || true
  ((failed == 0)) || return
  awk -v limit="$((crowd_bytes * 8 * 1000 / crowd_mbit))" '$2 > last { last = $2 } END { printf "%.3f\n", last / limit }' "$work"/pull.*.log
}

# play_crowd BINARY FILE: adds the figure of one mesh to the file.
play_crowd() {
  local flotilla=$1
  measure_crowd >>"$2" || verdict+=' round'
  lab_down
}

# summarize_crowd FILE: the median and the worst of its figures.
summarize_crowd() { sort -n "$1" | awk '{ v[NR] = $1 } END { print NR ? v[int(NR / 2) + 1] ", " v[NR] : "-" }'; }

# crowds_measure [RUN...]: plays the runs named, else all, and adds them to $played and $missed.
crowds_measure() {
  local run n layer_count goal mesh figures verdict='' has_header=0 base=${LAB_BASE-${releases[-1]}}
  while read -r run n layer_count goal <&3; do
    [[ -n $run ]] || continue
    (($# == 0)) || [[ " $* " == *" $run "* || " $* " == *" crowds "* ]] || continue
    [[ -z ${LAB_CROWD:-} ]] || read -r n layer_count <<<"$LAB_CROWD"
    if ((has_header++ == 0)); then
      need jq
      printf '%s\n' '' "| run | hosts, layers | slowest / limit, median and worst: before${base:+, ${base##*/}} | this build | goal | |" \
        '| --- | --- | --- | --- | --- | --- |'
      [[ -z $base || -f $base ]] || { build_commit "$base" "$work/base" && base=$work/base; }
    fi
    [[ $run != crowdupstream ]] || unpack_old_registry
    : >"$work/crowd.base" && : >"$work/crowd.new"
    for ((mesh = 0; mesh < ${LAB_MESHES:-5}; mesh++)); do
      [[ -z $base ]] || play_crowd "$base" "$work/crowd.base"
      play_crowd "$flotilla" "$work/crowd.new"
      if [[ -n ${LAB_TIMELINE:-} ]] || ! judge_limit "$(tail -n 1 "$work/crowd.new")" '<=' "$goal" >/dev/null; then
        say "  $run, a mesh with $(tail -n 1 "$work/crowd.new"):" >&2
        draw_timeline <"$work/links.log" >&2
      fi
    done
    figures=$(summarize_crowd "$work/crowd.new")
    reaches time "${figures%%,*}" '<=' "$goal"
    row "$run" "$n, $layer_count" "$(summarize_crowd "$work/crowd.base")" "$figures" "$goal"
  done 3<<<"$crowd_runs"
  binary_of=()
}
