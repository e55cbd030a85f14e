# shellcheck shell=bash disable=SC2034,SC2154 # shares its variables with transfer-bench.sh and the lab
# The images, hosts, jobs and rows of transfer-bench.sh. The upstream and the centre are on h0. The mirror, the site and the
# peers are on h1. A set of images is a folder of repositories; $work/SET.list has the repository, tag and digest of each.

read -ra peers <<<"${TRANSFER_PEERS-crane regsync skopeo}"
congestion=$(</proc/sys/net/ipv4/tcp_congestion_control)
upstream=$(address h0):5100
node=127.0.0.1:5000
job_timeout=${TRANSFER_TIMEOUT:-600}
missed=0

# use_build flotilla|base
use_build() {
  build=$1
  flotilla=${program_of[$1]}
}

forget_images() { rm -rf "$work/upstream" "$work"/*.list; }

# store_images SET LAYERS LAYER-BYTES [PLATFORMS]: gives the upstream a new image for each line "REPOSITORY TAG" of the input.
store_images() {
  local architectures
  architectures=$(seq -f 'arch%g' -s , "${4:-1}")
  "$root/bin/puller" -store "$work/upstream" -push "$(($2 * $3))" -shape "$2" \
    -arch "amd64${architectures#arch1}" >>"$work/$1.list"
}

# name_images SET IMAGES REPOSITORIES
name_images() { seq 0 "$(($2 - 1))" | awk -v set="$1" -v n="$3" '{ print set "/r" $1 % n, "t" $1 }'; }

# make_images SET IMAGES: images of the shape that the variables give.
make_images() {
  name_images "$1" "$2" "${TRANSFER_REPOSITORIES:-$((($2 + 9) / 10))}" |
    store_images "$1" "${TRANSFER_LAYERS:-3}" "${TRANSFER_LAYER_BYTES:-16000}" "${TRANSFER_PLATFORMS:-1}"
}

list_repositories() { cut -d ' ' -f 1 "$work/$1.list" | sort -u; }
count_images() { wc -l <"$work/$1.list"; }
count_stored_bytes() { find "$work/upstream" -name data -printf '%f %s\n' | sum_sizes; }

# start_distribution NAME HOST FOLDER: CNCF distribution on port 5100, with nothing that costs it time.
start_distribution() {
  cat >"$work/$1.yml" <<END
version: 0.1
log: {accesslog: {disabled: true}, level: error}
storage:
  filesystem: {rootdirectory: $3}
  cache: {blobdescriptor: inmemory}
http: {addr: ':5100', secret: bench}
END
  OTEL_TRACES_EXPORTER=none spawn "$1" ip netns exec "$lab-$2" registry serve "$work/$1.yml"
  await 30 on "$2" curl -sf http://127.0.0.1:5100/v2/ || die "distribution does not start; $(tail -n 5 "$work/$1.log")"
}

# start_link MS [MBIT]: two new hosts, and the upstream.
start_link() {
  lab_down
  start_delayed_lab 1,1 "$1"
  links_carry "${2:-${TRANSFER_MBIT:-1000}}"
  start_distribution upstream h0 "$work/upstream"
  await 30 on h1 curl -sf "http://$upstream/v2/" || die "the link carries nothing"
}

# start_zones MS: a new mesh of three zones that survives the loss of one, and the upstream. Each zone has half of the round
# trip to a hub without hosts.
start_zones() {
  local host
  lab_down
  start_delayed_lab 0,1,1,1 "$(($1 / 2))"
  links_carry "${TRANSFER_MBIT:-1000}"
  start_distribution upstream h0 "$work/upstream"

  for host in "${hosts[@]}"; do start_member "$host"; done
  must manage_at h0 settings set survive zone
  await_json h0 status '[.members[] | select(.role == "leader" or .role == "voter")] | length == 3' ||
    die "the three zones do not vote"
}

# start_mirror [HOST:PORT]: a node that mirrors the upstream as up.example.
start_mirror() {
  start_node h1
  must manage_at h1 upstream add up.example --url "http://${1:-$upstream}"
}

# load_node SET...: pushes the upstream's images to the node on h0.
load_node() {
  local set
  for set; do must copy_with_crane h0 "$set" "$node" 48; done
}

# start_centre SET...
start_centre() {
  start_node h0
  load_node "$@"
  head -c 18 /dev/urandom | base64 | must manage_at h0 user add ann --admin --password-stdin
}

# start_site TAGS [FLAG...]: enrols a site, and waits for the tags that are pinned for it. The flags go to "edge add".
start_site() {
  manage_at h0 edge add h1 --allow '**' "${@:2}" >"$work/token" 2>>"$work/commands.log"
  start_receiver site
  await_site "$1" || die "the site does not enrol; $(tail -n 5 "$work/h1.log")"
}

# must COMMAND...: a step that is not measured, and without which nothing can be.
must() { "$@" >>"$work/commands.log" 2>&1 || die "$* failed: $(tail -n 5 "$work/commands.log")"; }

# run_at HOST COMMAND...: runs a command of a job, and notes its CPU time and memory.
run_at() {
  on "$1" env "FLOTILLA_SERVER=http://$node" "FLOTILLA_SECRET_FILE=$work/data/$1/mesh.secret" \
    /usr/bin/time -q -a -o "$work/usage" -f '%U %S %M' timeout --foreground "$job_timeout" "${@:2}" >>"$work/commands.log" 2>&1
}

# await_response HOST PATH FILTER [FLAG...]: waits until a jq filter is true of what curl prints for the host's node. One curl
# asks 20 times a second; it does not send the fragment that counts its requests.
await_response() {
  local responses poller status=0
  exec {responses}< <(exec ip netns exec "$lab-$1" curl -sfN --rate 20/s "${@:4}" "http://$node/$2#[1-1000000]")
  poller=$!
  timeout "$job_timeout" jq -en "first(inputs | select($3)) | true" <&"$responses" >/dev/null || status=$?
  kill "$poller" 2>/dev/null || true
  exec {responses}<&-
  return "$status"
}

# await_json HOST ROUTE FILTER
await_json() { await_response "$1" "flotilla/v1/$2" "$3" -w '\n'; }

# await_site TAGS: the site has all of so many tags.
await_site() { await_json h1 edge/status ".state == \"complete\" and .tags == $1"; }

# await_stable REPOSITORY DIGEST: the site serves that image as "stable".
await_stable() {
  await_response h1 "v2/$1/manifests/stable" ". == \"$2\"" -I -o /dev/null -H "Accept: $accept" \
    -w '"%header{docker-content-digest}"\n'
}

read_sync() { on h1 curl -sf "http://$node/flotilla/v1/syncs/status" | jq -ce ".syncs[0] | $1"; }

# await_run [TIME]: a run ends at another time than that.
await_run() { await_json h1 syncs/status ".syncs[0] | (.state | IN(\"current\", \"behind\")) and .ended != ${1:-null}"; }

# await_sync: the first run ends, and has copied everything.
await_sync() { await_run && read_sync '., .state == "current"' >>"$work/commands.log"; }

sync_all() { run_at h1 "$flotilla" sync add --all up.example && await_sync; }

# sync_again TIME: the run after the one that ended then.
sync_again() { run_at h1 "$flotilla" sync run 'up.example/**' && await_run "$1"; }

# verify_nothing_new: the last run has found nothing to do, or it would hide a gap of the first. Like the check of a peer's
# copy, it is not timed.
verify_nothing_new() {
  [[ -n $problem ]] || read_sync '., (.state == "current" and .moved == 0 and .bytes == 0)' >>"$work/commands.log" ||
    problem='is behind, or has copied something'
}

# fill_site SET
fill_site() { run_at h0 "$flotilla" pin add --site h1 --repo "$1/**" && await_site "$(count_images "$1")"; }

# pull_images HOST URL SET [FLAG...]: the flags go to the puller.
pull_images() { run_at "$1" "$root/bin/puller" -list "http://$2" "${@:4}" <"$work/$3.list"; }

# copy_with_crane HOST SET TARGET JOBS: as few processes as that many jobs need. Crane's number also limits the blobs of an image.
copy_with_crane() {
  local tags=$(($(count_images "$2") / $(list_repositories "$2" | wc -l)))
  list_repositories "$2" | run_at "$1" xargs -P "$((($4 + tags - 1) / tags))" -I {} \
    crane copy --insecure --all-tags --jobs "$4" "$upstream/{}" "$3/{}"
}

# copy_with_regsync HOST SET TARGET JOBS
copy_with_regsync() {
  list_repositories "$2" | jq -Rn --arg from "$upstream" --arg to "$3" --argjson jobs "$4" '{
    version: 1,
    creds: [{registry: ($from, $to), tls: "disabled", reqConcurrent: ($jobs * 5)}],
    defaults: {parallel: $jobs, skipDockerConfig: true},
    sync: [inputs | {source: "\($from)/\(.)", target: "\($to)/\(.)", type: "repository"}]
  }' >"$work/regsync.yml"
  run_at "$1" regsync once --verbosity error --config "$work/regsync.yml"
}

# copy_with_skopeo HOST SET TARGET JOBS
copy_with_skopeo() {
  list_repositories "$2" | run_at "$1" xargs -P "$4" -I {} skopeo --insecure-policy sync --all --preserve-digests \
    --src docker --src-tls-verify=false --dest docker --dest-tls-verify=false "$upstream/{}" "$3/$2"
}

# list_job_counts PEER SET: the numbers to try. Of those that the set cannot use up, only the first is listed. Only crane copies
# several tags of a repository at once.
list_job_counts() {
  local usable
  usable=$(list_repositories "$2" | wc -l)
  [[ $1 != crane ]] || usable=$(count_images "$2")
  tr -s ' ' '\n' <<<"${TRANSFER_JOBS:-128 48 20}" | awk -v usable="$usable" '$1 < usable || !seen++'
}

# count_link_bytes: in both directions, with headers. Between zones, a packet crosses two lines.
count_link_bytes() {
  tc -n "$lab-core" -s -j qdisc show | jq --argjson crossings "$((${#hosts[@]} - 1))" \
    '[.[] | select(.dev | test("^(to|from)[0-9]")).bytes] | add / $crossings | floor'
}

# count_ticks PROCESS...
count_ticks() {
  local name
  for name; do cat "/proc/${pid[$name]}/stat"; done | awk '{ ticks += $14 + $15 } END { print ticks + 0 }'
}

# read_peak PROCESS...: the most MiB that one of them has had.
read_peak() {
  local name
  for name; do cat "/proc/${pid[$name]}/status"; done |
    awk '$1 == "VmHWM:" && $2 > peak { peak = $2 } END { printf "%.0f", peak / 1024 }'
}

# measure SERVERS COMMAND...: runs a job, and sets the figures of the next row. SERVERS names the processes that it keeps busy.
measure() {
  local servers ticks began
  read -ra servers <<<"$1"
  : >"$work/usage"
  problem='' verdicts=''
  link_bytes=$(count_link_bytes)
  ticks=$(count_ticks "${servers[@]}")

  began=$EPOCHREALTIME
  "${@:2}" || problem='did not finish'
  took=$(seconds_since "$began")

  link_bytes=$(($(count_link_bytes) - link_bytes))
  server_cpu=$(over "$(($(count_ticks "${servers[@]}") - ticks))" "$(getconf CLK_TCK)")
  server_peak=$(read_peak "${servers[@]}")
  read -r command_cpu command_peak < <(
    awk '{ cpu += $1 + $2 } $3 > peak { peak = $3 } END { printf "%f %.0f\n", cpu, peak / 1024 }' "$work/usage"
  )
}

# verify HOST URL SET: a client gets every tag with its digest, and every byte below it.
verify() { [[ -n $problem ]] || pull_images "$@" || problem="lacks images of the set $3"; }

# verify_mirror SET, verify_site SET: with nothing left from which the node could fetch what it lacks.
verify_mirror() {
  end upstream KILL || true
  must manage_at h1 upstream set up.example --offline
  verify h1 "$node/v2/up.example/" "$1"
}

verify_site() {
  end h0 KILL || true
  verify h1 "$node/v2/" "$1"
}

# verify_zones SET: at a node that did not receive the images from the client.
verify_zones() { verify h1 "$node/v2/" "$1" -clients 64; }

# add_ratio VALUE REFERENCE TEXT [OPERATOR GOAL]: adds a ratio to the next row, if the reference was measured. The goal is
# only for the build under test.
add_ratio() {
  local ratio
  [[ -n $2 ]] || return 0
  ratio=$(over "$1" "$2")
  verdicts+="${verdicts:+; }$(printf %.2f "$ratio") $3"
  [[ $# == 5 && $build != base ]] || return 0

  verdicts+=" (goal $4 $5)"
  ! judge_limit "$ratio" "$4" "$5" >/dev/null || return 0
  verdicts+=' BELOW GOAL'
  missed=$((missed + 1))
}

declare -A base_took=() base_bytes=() # by job

# print_row JOB [PEER [GOAL]]: a row of the build in use, or of a peer. Its time is compared with the base's for the same job,
# and should be at most GOAL times that. Only the build under test can fail the run.
print_row() {
  local who=${2:-$build}
  if [[ $who == base && -z $problem ]]; then
    base_took[$1]=$took
    base_bytes[$1]=$link_bytes
  elif [[ $who == flotilla ]]; then
    add_ratio "$took" "${base_took[$1]:-}" "of the base's time" ${3:+'<=' "$3"}
    ((server_peak <= 256 && command_peak <= 256)) || problem+="${problem:+, and }exceeds 256 MiB"
  fi

  if [[ -n $problem && $who == flotilla ]]; then
    verdicts="FAILED: $problem"
    failed=$((failed + 1))
    tail -n 5 "$work/commands.log" | sed 's/^/  /' >&2
  elif [[ -n $problem ]]; then
    verdicts=$problem
  fi
  printf '| %s | %s | %s | %.1f + %.1f | %d; %d | %.2f | %s |\n' "$1" "$who" "$took" "$server_cpu" "$command_cpu" \
    "$server_peak" "$command_peak" "$(over "$link_bytes" 1000000)" "$verdicts"
}
