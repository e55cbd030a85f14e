#!/usr/bin/env bash
# Measures flotilla beside the reference registry on this machine, both with TLS and a login, as the guides set them up.
# Ratios count; the machine's noise is in the spread. BENCH_PARTS chooses among:
#
#   start   the time to the first answer
#   file    one large blob with curl, beside nginx with the same file
#   one     idle memory, and every workload of "flotilla bench" over HTTP/1.1 and HTTP/2
#   open    the same workloads with TLS but no login, so that neither registry checks a password
#   three   the same workloads for a mesh of three
#   mesh    what only a mesh has: reads at a follower, and the first pull of a blob
#
# ROUNDS (5) is the number of rounds. BENCH_FLAGS goes to "flotilla bench", such as "--quick". BENCH_COMMITS adds the builds of
# these commits to the parts "file", "one" and "open".
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/bench/reference.sh
source "$(dirname "$0")/reference.sh"
rounds=${ROUNDS:-5}
read -ra bench_flags <<<"--rounds $rounds ${BENCH_FLAGS:-}"
read -ra parts <<<"${BENCH_PARTS:-start file one open three mesh}"
read -ra commits <<<"${BENCH_COMMITS:-}"
password='password-of-the-benchmark'
login=bench:$password
declare -A address=() # of each server, by the name of its process

# start_server NAME: starts the reference, or a mesh of one with this build or that of a commit.
start_server() {
  local program=$flotilla
  if [[ $1 == reference ]]; then
    reference_start
    address[reference]=$reference
    return
  fi
  [[ $1 == flotilla ]] || program=$work/flotilla-$1
  free_port && address[$1]=127.0.0.1:$port
  spawn "$1" "$program" serve --name alone --data "$work/$1" --listen "${address[$1]}" --peer-listen 127.0.0.1:0 \
    --gossip-listen 127.0.0.1:0 "${every[@]}"
}

stop_servers() {
  local name
  for name; do
    end "$name" || true
    rm -rf "${work:?}/$name"
  done
}

# add_account HOST DATA: from the first account on, the mesh requires a login. The default rate limit would refuse a benchmark.
add_account() {
  local mesh=(--server "https://$1" --secret-file "$2/mesh.secret")
  {
    "$flotilla" user add bench --admin --password-stdin "${mesh[@]}" <<<"$password" &&
      "$flotilla" apply -f - "${mesh[@]}" <<<'limits: {accountRequests: 1000000}'
  } &>"$work/account" || die "$(<"$work/account")"
}

start_servers() {
  local name
  for name; do
    start_server "$name"
    await 30 answers "${address[$name]}"
    if [[ $name != reference ]]; then
      await 30 ask -sf "https://${address[$name]}/readyz?write"
      add_account "${address[$name]}" "$work/$name"
    fi
    equal "$(curl -s -o /dev/null -w '%{http_code}' "https://${address[$name]}/v2/")" 401
  done
}

start_mesh() {
  mesh_start "$@"
  add_account "${public[1]}" "$work/data/1"
}

answers() { ask -sf -o "$work/answer" "https://$1/v2/"; }
median() { sort -n | awk '{ v[NR] = $1 } END { print v[int((NR + 1) / 2)] }'; }
milliseconds() { echo $((($(date +%s%N) - $1) / 1000000)); }

# starts NAME: median time, in ms, from the start of an empty registry to its first 200 on /v2/. The asking costs some of it.
starts() {
  local i begun
  for ((i = 0; i < rounds; i++)); do
    begun=$(date +%s%N)
    start_server "$1"
    until answers "${address[$1]}"; do :; done
    milliseconds "$begun" >>"$work/starts"
    stop_servers "$1"
  done
  median <"$work/starts"
  rm -f "$work/starts"
}

resident() { awk '/^VmRSS/ { printf "%.0f MiB", $2 / 1024 }' "/proc/${pid[$1]}/status"; }

# metric HOST NAME: one figure of a node.
metric() { ask -sf "https://$1/metrics" | awk -v name="$2" '$1 == name { printf "%.0f", $2 }'; }

# crowd HOST WORKLOAD: rates at 1, 8 and 64 clients, and what the reads cost the leader.
crowd() {
  local n before after report
  for n in 1 8 64; do
    before=$(metric "$1" flotilla_raft_read_rounds_total)
    report=$("$flotilla" bench --rounds "$rounds" --workloads "$2" --workers "$n" --json "https://$login@$1")
    after=$(metric "$1" flotilla_raft_read_rounds_total)
    jq -r --arg n "$n" --arg rounds "$((after - before))" '.results[0] | "  \($n) clients: \(.median | round) requests/s (spread ±\(.spread_percent | round) %), " +
      "median \(.p50_ms) ms; \([.samples[].operations] | add) requests in the measured rounds, \($rounds) rounds to the leader in all"' <<<"$report"
  done
}

# pull HOST DIGEST: seconds to fetch a blob.
pull() { ask -sf -o /dev/null -w '%{time_total}\n' "https://$1/v2/bench/blobs/$2"; }

# holds I DIGEST: node I has the blob on its disk.
holds() { [[ -e $work/data/$1/blobs/sha256/${2:7:2}/${2#sha256:} ]]; }

# cold: how much longer a pull takes at a node that must fetch the blob than at one that has it.
cold() {
  local i digest lacks has
  for ((i = 0; i < 2 * rounds + 1; i++)); do
    head -c 256M /dev/urandom >"$work/blob"
    digest=$(hash "$work/blob")
    ask -sf -o /dev/null -X POST -H 'Content-Type: application/octet-stream' --data-binary "@$work/blob" "https://${public[1]}/v2/bench/blobs/uploads/?digest=$digest"
    has='' lacks=''
    for n in "${nodes[@]}"; do if holds "$n" "$digest"; then has=$n; else lacks=$n; fi; done
    [[ -n $lacks ]] || continue
    pull "${public[has]}" "$digest" >/dev/null
    printf '%s %s\n' "$(pull "${public[lacks]}" "$digest")" "$(pull "${public[has]}" "$digest")"
    ask -sf -o /dev/null -X DELETE "https://${public[1]}/v2/bench/blobs/$digest"
    manage gc --deleted --yes >/dev/null
  done | tail -n +2 | awk '{ print $1 / $2, $1, $2 }' | sort -n | awk '{ r[NR] = $1; f[NR] = $2; h[NR] = $3 } END {
    m = int((NR + 1) / 2); printf "  256 MiB: %.2f times as long (%.2f to %.2f, %d pairs; such as %.0f ms after %.0f ms)\n", r[m], r[1], r[NR], NR, f[m] * 1000, h[m] * 1000 }'
}

# compare_protocols ARGUMENTS...: runs "flotilla bench" over both protocols.
compare_protocols() {
  say "-- HTTP/1.1"
  "$flotilla" bench "${bench_flags[@]}" "$@"
  say "-- HTTP/2"
  "$flotilla" bench "${bench_flags[@]}" --http2 "$@"
}

# read_cpu NAME: the CPU time of all threads of a process, in nanoseconds.
read_cpu() { awk '{ sum += $1 } END { printf "%.0f", sum }' "/proc/${pid[$1]}"/task/*/schedstat; }

# push_file HOST DIGEST: uploads $work/blob.
push_file() {
  local location separator='?'
  location=$(ask -sf -o /dev/null -w '%header{location}' -X POST "https://$1/v2/bench/blobs/uploads/")
  [[ $location == https://* ]] || location=https://$1$location
  [[ $location != *'?'* ]] || separator='&'
  ask -sf -o /dev/null -T "$work/blob" "$location${separator}digest=$2"
}

# pull_file NAME VERSION DIGEST: prints MiB/s, and the server's CPU seconds for each GiB.
pull_file() {
  local before result
  before=$(read_cpu "$1")
  result=$(ask -sf "--http$2" -o /dev/null -w '%{http_version} %{size_download} %{speed_download}' "https://${address[$1]}/v2/bench/blobs/$3")
  [[ $result == "$2 $((256 << 20)) "* ]] || die "$1 answered with this version, size and speed: $result"
  awk -v cpu="$(($(read_cpu "$1") - before))" '{ print $3 / 2^20, cpu / 1e9 / ($2 / 2^30) }' <<<"$result"
}

column_median() { cut -d ' ' -f "$2" "$1" | median; }

measure_start() {
  say "== start to the first 200 on /v2/, median of $rounds"
  say "  reference: $(starts reference) ms"
  say "  flotilla:  $(starts flotilla) ms"
}

measure_file() {
  local digest name version round sample of_reference
  say "== one blob of 256 MiB with curl, beside nginx without a login"
  head -c 256M /dev/urandom >"$work/blob"
  digest=$(hash "$work/blob")
  start_servers "${servers[@]}"
  for name in "${servers[@]}"; do push_file "${address[$name]}" "$digest"; done
  free_port && address[nginx]=127.0.0.1:$port
  nginx_config nginx >"$work/nginx.conf" <<END
server {
  listen ${address[nginx]} ssl http2;
  ssl_certificate $work/server.crt; ssl_certificate_key $work/server.key;
  ssl_protocols TLSv1.3; ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256; # what the registries choose
  location = /v2/ { return 200; }
  location = /v2/bench/blobs/$digest { alias $work/blob; }
}
END
  spawn nginx nginx -e stderr -c "$work/nginx.conf"
  await 30 answers "${address[nginx]}"
  for version in 1.1 2; do
    for ((round = 0; round <= 2 * rounds + 1; round++)); do # round 0 warms up
      for name in "${servers[@]}" nginx; do
        sample=$(pull_file "$name" "$version" "$digest")
        [[ $name != reference ]] || of_reference=$sample
        ((round == 0)) || awk '{ print $1, $2, $2 / $4 }' <<<"$sample $of_reference" >>"$work/$name-$version"
      done
    done
    for name in "${servers[@]}" nginx; do
      printf '  HTTP/%-4s %-10s %5.0f MiB/s  CPU %.2f s/GiB, %.2f of the reference\n' "$version" "$name" \
        "$(column_median "$work/$name-$version" 1)" "$(column_median "$work/$name-$version" 2)" "$(column_median "$work/$name-$version" 3)"
    done
  done
  stop_servers "${servers[@]}" nginx
}

measure_one() {
  local name targets=()
  say "== a mesh of one beside the reference registry"
  start_servers "${servers[@]}"
  sleep 5
  say "  idle memory: reference $(resident reference), flotilla $(resident flotilla)"
  for name in "${servers[@]}"; do targets+=(--pid "${pid[$name]}" "$name=https://$login@${address[$name]}"); done
  compare_protocols "${targets[@]}"
  say "  memory while 1 GiB is pushed and pulled, 8 at a time:"
  "$flotilla" bench --rounds 1 --workloads push-parallel,pull-parallel --parts 16 --part-size 64MiB --workers 8 "${targets[@]: -3}"
  stop_servers "${servers[@]}"
}

measure_open() {
  local name targets=() asking=() reference_is_open=1
  say "== a mesh of one beside the reference registry, without a login"
  for name in "${servers[@]}"; do
    start_server "$name"
    await 30 answers "${address[$name]}"
    [[ $name == reference ]] || await 30 ask -sf "https://${address[$name]}/readyz?write"
    targets+=(--pid "${pid[$name]}" "$name=https://${address[$name]}")
  done
  compare_protocols "${targets[@]}"
  stop_servers "${servers[@]}"
}

measure_three() {
  local url=https://$login@
  say "== a mesh of three on this machine, which does the work three times, beside the reference registry"
  start_servers reference
  start_mesh
  compare_protocols --pid "${pid[reference]}" "reference=$url$reference" "one-node=$url${public[1]}" \
    "all-nodes=$url${public[1]},$url${public[2]},$url${public[3]}"
  stop_servers reference
  mesh_stop
}

measure_mesh() {
  local leader follower
  start_mesh
  leader=$(ask -sf "https://${public[1]}/flotilla/v1/status" | jq -r '.leader as $l | .members[] | select(.id == $l) | .name')
  follower=$((${leader#node} % 3 + 1))
  say "== manifests by tag, linearizable, at a follower"
  crowd "${public[follower]}" manifest-get
  say "== manifest puts at a follower"
  crowd "${public[follower]}" manifest-put
  mesh_stop

  say "== a pull at a node that lacks the blob, beside one that has it"
  start_mesh --replicas 1
  cold
  mesh_stop
}

for part in "${parts[@]}"; do declare -F "measure_$part" >/dev/null || die "BENCH_PARTS: there is no part $part"; done
[[ -n ${FLOTILLA:-} ]] || build_all
need curl
need jq
need openssl
need nginx
need htpasswd apache2-utils
install_tool registry
for commit in "${commits[@]}"; do build_commit "$commit" "$work/flotilla-$commit"; done
servers=(reference "${commits[@]}" flotilla)

authority ca
certificate ca server serverAuth IP:127.0.0.1
htpasswd -Bbn bench "$password" >"$work/htpasswd" # as the reference's manual does; it checks this hash in every request
export SSL_CERT_FILE=$work/ca.crt CURL_CA_BUNDLE=$work/ca.crt
scheme=https
asking=(--user "$login")
every=(--tls-cert "$work/server.crt" --tls-key "$work/server.key")

for part in "${parts[@]}"; do "measure_$part"; done
