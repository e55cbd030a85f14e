# shellcheck shell=bash disable=SC2154,SC2034 # sourced by lab.sh, whose variables it shares
# The runs of lab.sh in which one client reads at a node that lacks the blob. Every byte is verified. "downloads" names all runs.
#
# LAB_BASE (the last release) is the commit or the binary whose figures are printed alongside; empty, there is none. LAB_CASES chooses
# cases, such as "site ollama". The cases of a run and both builds are measured at the same time, since links bound them.

# Run, its cases, MiB of a layer, goal, and what the figure is. download_RUN CASE prints the measured value and its divisor.
download_runs='
tail       zone,site,mirror  192 1    s for the last 51 bytes
scattered  zone,site,mirror  192 1.3  s for 400 reads / straight from the source
ranges     ollama,containerd 256 1.05 MiB received / of the layer
slowholder -                  12 2    s of the slowest pull / with healthy holders
holders    -                  96 1.2  s / what the three links need together
lossy      -                   8 1.2  s / eight plain connections
'
shared_layer=$work/shared-layer # read by all labs of a run
lab_marks=$work/lab-marks       # has a file for each lab that is still being set up

# run_labs NAME:FUNCTION:CASE:BINARY...: runs FUNCTION CASE for each, at the same time and in namespaces of its own. Appends its
# output to $work/NAME.figures, or else reports its failure and creates $work/NAME.failed.
run_labs() {
  local spec name function case binary
  mkdir -p "$lab_marks"
  for spec; do : >"$lab_marks/${spec%%:*}"; done
  for spec; do
    IFS=: read -r name function case binary <<<"$spec"
    spawn "$name" run_own_lab "$name" "$function" "$case" "$binary"
  done
  for name in "${@%%:*}"; do
    if wait "${pid[$name]}"; then
      cat "$work/$name/figures" >>"$work/$name.figures"
    else
      say "  $name failed: $(tail -n 3 "$work/$name.log")" | tee "$work/$name.failed" >&2
    fi
    unset "pid[$name]"
  done
}

# run_own_lab NAME FUNCTION CASE BINARY: replaces the lab's variables, so it needs a subshell.
run_own_lab() {
  lab=$lab-$1 work=$work/$1 lab_mark=$lab_marks/$1 flotilla=$4 pid=()
  trap 'rm -f "$lab_mark"; lab_down' EXIT
  mkdir -p "$work"
  "$2" "$3" >"$work/figures"
}

# await_other_labs keeps their pushes from taking the CPU during a measurement.
await_other_labs() {
  rm -f "$lab_mark"
  await 300 are_labs_ready || die "another lab does not start"
}
are_labs_ready() { ! compgen -G "$lab_marks/*"; }

# await_node HOST
await_node() { await 60 on "$1" curl -sf 'http://127.0.0.1:5000/readyz?write' || die "$1 is not ready; $(tail -n 5 "$work/$1.log")"; }

# manage_at HOST COMMAND...: one of flotilla's commands at a host's node.
manage_at() { on "$1" env FLOTILLA_SERVER=http://127.0.0.1:5000 FLOTILLA_SECRET_FILE="$work/data/$1/mesh.secret" "$flotilla" "${@:2}"; }

# start_old_registry HOST: CNCF distribution serves on the host.
start_old_registry() {
  say "{version: 0.1, storage: {filesystem: {rootdirectory: $work/data/$1}}, http: {addr: ':5000'}}" >"$work/registry.yml"
  spawn "$1" ip netns exec "$lab-$1" "$old_registry" serve "$work/registry.yml"
  await 60 on "$1" curl -sf http://127.0.0.1:5000/v2/ || die "the registry does not start; $(tail -n 5 "$work/$1.log")"
}

# start_source PLACE: h0 has app:v1 with the shared layer, and h1 is behind 20 Mbit/s. A mirror's source is CNCF distribution.
start_source() {
  sites=1,1 rate=1000 thin=20 fault=-
  lab_up
  if [[ $1 == mirror ]]; then
    start_old_registry h0
  else
    node_up h0
    await_node h0
  fi
  push_layer app v1 "$shared_layer"
}

# start_place PLACE: h1 becomes a zone, a site or a mirror of the source, and serves the image in the repository $place_repo.
# A site's source needs a login from then on.
start_place() {
  local source serve=(ip netns exec "$lab-h1" "$flotilla" serve --name h1 --data "$work/data/h1" --listen :5000 --advertise "$(address h1)")
  source=http://$(address h0):5000 place_repo=app
  case $1 in
  zone) node_up h1 && await_node h1 ;;
  site)
    head -c 18 /dev/urandom | base64 | manage_at h0 user add ann --admin --password-stdin
    manage_at h0 edge add h1 --allow app >"$work/token"
    spawn h1 "${serve[@]}" --edge-of "$source" --edge-token-file "$work/token"
    await 60 on h1 curl -sf http://127.0.0.1:5000/v2/app/tags/list || die "the site does not enrol; $(tail -n 5 "$work/h1.log")"
    ;;
  mirror)
    spawn h1 "${serve[@]}"
    await_node h1
    manage_at h1 upstream add registry.example --url "$source"
    place_repo=registry.example/app
    ;;
  *) die "there is no place $1" ;;
  esac >&2
}

# start_holders: h0, h1 and h2 own every blob, and h3 in their zone none. Links are fast, so that pushes are short.
start_holders() {
  sites=4 rate=10000 fault=copies
  lab_up
  hosts=(h0 h1 h2)
  nodes_up
  await 60 upload_has_voters || die "the mesh does not have three voters"
  fault=-
  node_up h3
  await_node h3
}

# pushed_layer: the digest of the last image's layer.
pushed_layer() { jq -r '.layers[0].digest' "$work/manifest"; }

# push_to_holders TAG FILE
push_to_holders() {
  push_layer app "$1" "$2"
  await 120 upload_is_everywhere "$(pushed_layer)" || die "a holder lacks the layer of $1"
}

# shape_holders HOLDER-MBIT RECEIVER-MBIT: what each holder can send, and what h3 can receive.
shape_holders() {
  local host
  for host in h0 h1 h2; do shape "$lab-$host" eth0 "$1"; done
  shape "$lab-core" ph3 "$2"
}

# read_ranges CLIENT-HOST SERVER-HOST REPOSITORY FLAGS...: the seconds for the manifest of v1 and the ranges on the input.
read_ranges() {
  on "$1" timeout 300 "$root/bin/puller" -at "$(date +%s%N)" -ranges-of "$shared_layer" -parallel 1 "${@:4}" \
    "http://$(address "$2"):5000/v2/$3" v1 | awk '{ printf "%.2f\n", $2 / 1e9 }'
}

# list_parts COUNT: the layer as that many equal ranges.
list_parts() { seq -f "%.0f $((bytes / $1))" 0 "$((bytes / $1))" "$((bytes - 1))"; }

# list_scattered: 400 ranges of 50 kB at pseudo-random offsets, which are the same in every run.
list_scattered() {
  local i state=1
  for ((i = 0; i < 400; i++)); do
    state=$((state * 48271 % 2147483647))
    say "$((state % (bytes - 50000))) 50000"
  done
}

# is_receiver_idle: for a second, h3 gets little more than gossip and heartbeats.
is_receiver_idle() {
  local before
  before=$(wire "$lab-core" ph3)
  sleep 1
  (($(wire "$lab-core" ph3) - before < 50000))
}

# The last 51 bytes are the footer of eStargz, which a lazy reader needs first.
download_tail() {
  start_source "$1"
  start_place "$1"
  await_other_labs
  read_ranges h1 h1 "$place_repo" <<<"$((bytes - 51)) 51"
}

download_scattered() {
  local straight took
  start_source "$1"
  await_other_labs
  straight=$(list_scattered | read_ranges h1 h0 app)
  start_place "$1"
  took=$(list_scattered | read_ranges h1 h1 "$place_repo")
  say "$took $straight"
}

# What arrives after the client's last byte counts too. Headers do not: a frame of 1,514 bytes carries 1,448.
download_ranges() {
  local before
  start_holders
  push_to_holders v1 "$shared_layer"
  shape_holders 200 200
  await_other_labs
  before=$(wire "$lab-core" ph3)
  case $1 in
  ollama)
    # It looks for a redirect with a plain GET first, and hangs up after the headers. So does curl, with status 63.
    on h3 curl -sf --max-time 30 --max-filesize 1 "http://127.0.0.1:5000/v2/app/blobs/$(pushed_layer)" || (($? == 63))
    list_parts 16 | read_ranges h3 h3 app -parallel 16
    ;;
  containerd) list_parts "$((mib / 8))" | read_ranges h3 h3 app -parallel 8 -open-ended ;;
  esac >&2
  await 120 is_receiver_idle || die "the download does not end"
  say "$((($(wire "$lab-core" ph3) - before) * 1448 / 1514 >> 20)) $mib"
}

# After three pulls, one holder drops from 200 to 2 Mbit/s. Each holder is the slow one for three more pulls, because a node
# may start all its downloads at the same holder. A pull of over 20 s decides the verdict, and ends the run.
download_slowholder() {
  local i took healthy=() slowest=0
  start_holders
  for i in {1..12}; do
    head -c "$bytes" /dev/urandom >"$work/layer"
    push_to_holders "v$i" "$work/layer"
  done
  shape_holders 200 200
  await_other_labs
  for i in 1 2 3; do healthy[i]=$(pull_layer h3 app "v$i"); done
  for i in {4..12}; do
    shape_holders 200 200
    shape "$lab-h$(((i - 4) / 3))" eth0 2
    took=$(pull_layer h3 app "v$i")
    say "pull of v$i: $took s" >&2
    slowest=$(printf '%s\n' "$slowest" "$took" | sort -g | tail -n 1)
    ((${took%.*} < 20)) || break
  done
  say "$slowest $(median_of "${healthy[@]}")"
}

download_holders() {
  local took
  start_holders
  push_to_holders v1 "$shared_layer"
  shape_holders 50 1000
  await_other_labs
  took=$(pull_layer h3 app v1)
  printf '%s %.2f\n' "$took" "$(over "$((bytes * 8))" 150000000)"
}

# Another zone is 80 ms away and loses 0.5 % of the packets. Losses are random, so both times are medians of three. Each
# image has a repository of its own, where no earlier one looks like a base for a delta.
download_lossy() {
  local i plain=() took=() delay=40 jitter=0 down=100000 up=100000 queue=100 mtu=1500 lost=5
  sites=1,1 rate=1000 fault=link
  LAB_CC=${LAB_CC:-reno} lab_up
  fault=-
  nodes_up
  push_layer plain v1 "$shared_layer"
  for i in 1 2 3; do repository=app$i push_image v1 1 "$bytes"; done
  await_other_labs
  for i in 1 2 3; do
    plain[i]=$(list_parts 8 | read_ranges h1 h0 plain -parallel 8)
    took[i]=$(pull_layer h1 "app$i" v1)
  done
  say "pulls: ${took[*]} s; plain: ${plain[*]} s" >&2
  say "$(median_of "${took[@]}") $(median_of "${plain[@]}")"
}

# format_figure NAME: the medians of a lab's rounds, as "QUOTIENT (VALUE / DIVISOR)" or as the value alone.
format_figure() {
  [[ ! -e $work/$1.failed ]] || { say failed && return; }
  [[ -e $work/$1.figures ]] || { say - && return; }
  medians <"$work/$1.figures" | awk 'NF == 1 { print } NF == 2 { printf "%.2f (%s / %s)\n", $1 / $2, $1, $2 }'
}

# downloads_measure [RUN...]: plays the runs named, else all, and adds them to $played and $missed.
downloads_measure() {
  local run cases mib bytes goal meaning case chosen labs round figure verdict='' has_header=0 base=${LAB_BASE-${releases[-1]}}
  while read -r run cases mib goal meaning <&3; do
    [[ -n $run ]] || continue
    (($# == 0)) || [[ " $* " == *" $run "* || " $* " == *" downloads "* ]] || continue
    if ((has_header++ == 0)); then
      need jq
      printf '%s\n' '' "| run | case | figure | before${base:+: ${base##*/}} | this build | goal | |" '| --- | --- | --- | --- | --- | --- | --- |'
      [[ -z $base || -f $base ]] || { build_commit "$base" "$work/base" && base=$work/base; }
    fi
    [[ $run != lossy ]] || link_tools || die "cannot install what builds links"
    bytes=$((mib << 20)) chosen=() labs=()
    for case in ${cases//,/ }; do
      [[ " - ${LAB_CASES:-$case} " == *" $case "* ]] || continue
      [[ $case != mirror ]] || unpack_old_registry
      chosen+=("$case")
      labs+=("$run.$case.new:download_$run:$case:$flotilla" ${base:+"$run.$case.base:download_$run:$case:$base"})
    done
    head -c "$bytes" /dev/urandom >"$shared_layer"
    for ((round = 0; round < ${LAB_ROUNDS:-1}; round++)); do run_labs "${labs[@]}"; done
    for case in "${chosen[@]}"; do
      figure=$(format_figure "$run.$case.new")
      reaches "$run" "${figure%% *}" '<=' "$goal"
      row "$run" "$case" "$meaning" "$(format_figure "$run.$case.base")" "$figure" "$goal"
    done
  done 3<<<"$download_runs"
}
