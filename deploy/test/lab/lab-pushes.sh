# shellcheck shell=bash disable=SC2154,SC2034 # sourced by lab.sh, whose variables it shares
# The runs of lab.sh that time pushes, each beside the last release. LAB_BASE names another commit or a binary; if it is
# empty, only this build runs.
#
#   slowleader   pushes of 2 MiB from 30 s after the leader's syncs began to take 1 s, against the same fault at a follower
#   lastput      the PUT that follows a PATCH of 96 MiB, with five owners at 100 Mbit/s; the slower of two blobs in a row
#
# These run only if they are named:
#
#   slowlink     as slowleader, with a link of 2 Mbit/s
#   slowprocess  as slowleader, with a process that is stopped for 0.9 s of every second
#   zoneput      as lastput, with 32 MiB, "survive zone" and 20 Mbit/s between two zones

# push_request HOST METHOD PATH [FLAGS...]: a request of $client. Prints the path at which an upload continues.
push_request() {
  on "$client" curl -sSf --max-time 120 -X "$2" -D - -o /dev/null "${@:4}" "http://$(address "$1"):5000$3" |
    sed -nE 's|^location:.*(/v2/[^\r]*)\r|\1|Ip'
}

# push_blob HOST FILE: uploads as docker does. Sets $digest, and $put_began to the time at which the last request began.
push_blob() {
  local location
  digest=$(hash "$2")
  location=$(push_request "$1" POST /v2/lab/image/blobs/uploads/) || return
  location=$(push_request "$1" PATCH "$location" -T "$2") || return
  put_began=$(date +%s%N)
  push_request "$1" PUT "$location?digest=$digest" -H 'Content-Length: 0' >/dev/null
}

push_seconds_since() { awk -v ns=$(($(date +%s%N) - $1)) 'BEGIN { printf "%.2f\n", ns / 1e9 }'; }

# push_images_until SECOND: pushes fresh images to h2 until $SECONDS has that value. Prints the time that each took.
push_images_until() {
  local began digest put_began layer=$work/layer.$BASHPID type=application/vnd.oci.image
  while ((SECONDS < $1)); do
    head -c 2M /dev/urandom >"$layer"
    began=$(date +%s%N)
    push_blob h2 "$layer" || return
    push_request h2 PUT /v2/lab/image/manifests/v1 -H "Content-Type: $type.manifest.v1+json" --data-binary \
      "{\"schemaVersion\":2,\"config\":$config,\"layers\":[$(descriptor "$type.layer.v1.tar" "$digest" $((2 << 20)))]}" >/dev/null || return
    push_seconds_since "$began"
    sleep 0.3
  done
}

# push_keep_stopping PID
push_keep_stopping() { while kill -STOP "$1" && sleep 0.9 && kill -CONT "$1"; do sleep 0.1; done; }

push_shape_host() { shape "$lab-$1" eth0 "$2" && shape "$lab-core" "p$1" "$2"; }

# push_slow_down HOST: begins the fault of $run.
push_slow_down() {
  case $run in
  slowleader) spawn brake strace -f -o /dev/null -p "${pid[$1]}" -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=1s ;;
  slowlink) push_shape_host "$1" 2 ;;
  slowprocess) spawn brake push_keep_stopping "${pid[$1]}" ;;
  esac
}

# push_speed_up HOST: ends it.
push_speed_up() {
  end brake KILL || true
  kill -CONT "${pid[$1]}"
  push_shape_host "$1" "$rate"
}

push_status() { on h2 curl -sf http://127.0.0.1:5000/flotilla/v1/status | jq -er "$1"; }

# push_past_slow_node: prints the median time of a push with a slow leader and with a slow follower, the elections meanwhile,
# and whether the status names the slow node.
push_past_slow_node() {
  local sites=3 rate=1000 client=h2 config digest put_began following leading term i
  lab_up
  nodes_up
  await 60 upload_has_voters || die "the mesh does not have three voters"
  printf '{}' >"$work/config"
  push_blob h2 "$work/config" || return
  config=$(descriptor application/vnd.oci.image.config.v1+json "$digest" 2)
  push_slow_down h1
  following=$(push_images_until $((SECONDS + 8)) | medians) || return
  push_speed_up h1
  term=$(push_status 'select(any(.members[]; .name == "h0" and .role == "leader")) | .term') || return
  push_slow_down h0
  for i in 1 2 3; do spawn "pusher$i" push_images_until $((SECONDS + 25)); done # the handover must succeed under load
  push_images_until $((SECONDS + 30)) >"$work/$run.times" || return
  leading=$(push_images_until $((SECONDS + 8)) | medians) || return
  say "$leading $following $(($(push_status .term) - term)) $(push_status 'any(.warnings[]?; .code == "member-slow" and (.message | startswith("h0 ")))')"
  push_speed_up h0
}

# push_has_copies DIGEST: three nodes have the blob.
push_has_copies() { (($(find "$work"/data/*/blobs -name "${1#sha256:}" | wc -l) >= 3)); }

# push_large_blobs: prints the time of the slower last PUT, and of both pushes together.
push_large_blobs() {
  local sites=6 rate=100 thin=20 mib=96 client=h1 i began digest put_began digests=()
  [[ $run != zoneput ]] || sites=4,2 mib=32
  lab_up
  hosts=(h0 h2 h3 h4 h5)
  nodes_up
  await 60 upload_has_voters || die "the mesh does not have three voters"
  [[ $run != zoneput ]] ||
    FLOTILLA_SECRET_FILE=$work/data/h0/mesh.secret await 30 on h0 "$flotilla" settings set survive zone --server http://127.0.0.1:5000 || return
  for i in 1 2; do head -c "${mib}M" /dev/urandom >"$work/layer$i"; done
  began=$(date +%s%N)
  for i in 1 2; do
    push_blob h0 "$work/layer$i" || return
    push_seconds_since "$put_began"
    digests+=("$digest")
  done >"$work/$run.times"
  say "$(sort -n "$work/$run.times" | tail -n 1) $(push_seconds_since "$began")"
  for digest in "${digests[@]}"; do await 90 push_has_copies "$digest" || return; done
}

# push_play BINARY: plays $run. Sets $figures, and $cell to their description.
push_play() {
  local flotilla=$1 fault=copies play=push_large_blobs format='%s s (both pushes: %s s)'
  [[ $run != slow* ]] || play=push_past_slow_node format='%s s (as a follower: %s s; elections: %s; named: %s)'
  "$play" >"$work/figures" || verdict+=' round'
  lab_down
  read -ra figures <"$work/figures" || true
  # shellcheck disable=SC2059 # the format is one of the two above
  printf -v cell "$format" "${figures[@]}"
}

# pushes_measure [RUN...]: plays the runs named, else slowleader and lastput, and adds them to $played and $missed.
pushes_measure() {
  local run base=${LAB_BASE-${releases[-1]}} figures cell before goal verdict has_header=0
  for run in slowleader slowlink slowprocess lastput zoneput; do
    [[ " ${*:-slowleader lastput} " == *" $run "* ]] || continue
    if ((has_header++ == 0)); then
      need jq && need strace
      printf '%s\n' '' "| run | before${base:+: ${base##*/}} | this build | goal | |" '| --- | --- | --- | --- | --- |'
      [[ -z $base || -f $base ]] || { build_commit "$base" "$work/base" && base=$work/base; }
    fi
    cell=-
    [[ -z $base ]] || push_play "$base"
    before=$cell verdict='' goal=2
    push_play "$flotilla"
    if [[ $run == slow* ]]; then
      goal=$(awk -v s="${figures[1]:-0}" 'BEGIN { print s + 0.1 }') # the client's processes vary by that much
      keeps elections "${figures[2]:-}" '<=' 2                      # a handover may need a second round
      [[ ${figures[3]:-} == true ]] || verdict+=' status'
    fi
    reaches time "${figures[0]:-}" '<=' "$goal"
    row "$run" "$before" "$cell" "$goal s"
  done
}
