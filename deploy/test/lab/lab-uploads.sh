# shellcheck shell=bash disable=SC2154,SC2034 # sourced by lab.sh, whose variables it shares
# The runs of lab.sh in which a client on a fourth host pushes one large blob to a mesh of three. All four links are equal.
# The time until all three nodes have the blob is given as a multiple of what one link needs for its bytes.

# Name, request that carries the bytes, Mbit/s of each host, MiB, bound.
upload_runs='
uploadput   PUT   100 64 1.25
uploadpatch PATCH 100 64 1.25
'

# upload_request METHOD URL [FLAGS...]: a request of the client. Prints the URL at which the upload continues.
upload_request() {
  on h3 curl -sSf -X "$1" -D - -o /dev/null "${@:3}" "$2" | tr -d '\r' |
    awk -v node="http://$(address h0):5000" 'tolower($1) == "location:" { print ($2 ~ /^http/ ? "" : node) $2 }'
}

# upload_has_voters: the mesh has settled.
upload_has_voters() { (($(on h0 curl -sf http://127.0.0.1:5000/flotilla/v1/status | grep -oE '"role":"(leader|voter)"' | wc -l) == 3)); }

# upload_is_everywhere DIGEST
upload_is_everywhere() {
  local host
  for host in "${hosts[@]}"; do [[ -e $work/data/$host/blobs/sha256/${1:7:2}/${1#sha256:} ]] || return; done
}

# upload_measure METHOD: one round. Prints the times until the push is confirmed and until all copies exist, then the most
# bytes that one host sent.
upload_measure() {
  local digest location begun confirmed copied bytes=$((mib * 1048576))
  lab_up
  hosts=(h0 h1 h2)
  nodes_up
  await 60 upload_has_voters || die "the mesh does not have three voters"
  head -c "$bytes" /dev/urandom >"$work/layer"
  digest=$(hash "$work/layer")
  counters >"$work/before"
  begun=$(date +%s%N)
  location=$(upload_request POST "http://$(address h0):5000/v2/lab/image/blobs/uploads/") || return
  if [[ $1 == PATCH ]]; then
    location=$(upload_request PATCH "$location" -T "$work/layer") || return
    upload_request PUT "$location?digest=$digest" -H 'Content-Length: 0' >/dev/null || return
  else
    upload_request PUT "$location?digest=$digest" -T "$work/layer" >/dev/null || return
  fi
  confirmed=$(date +%s%N)
  await 120 upload_is_everywhere "$digest" || return
  copied=$(date +%s%N)
  counters | awk -v bytes="$bytes" -v rate="$rate" -v confirmed=$((confirmed - begun)) -v copied=$((copied - begun)) '
    NR == FNR { before[$1] = $2; next }
    { if ($2 - before[$1] > most) most = $2 - before[$1] }
    END { limit = bytes * 8 / rate * 1e3; printf "%.3f %.3f %.3f\n", confirmed / limit, copied / limit, most / bytes }' "$work/before" -
}

# uploads_measure [RUN...]: plays the runs named, else all, and adds them to $played and $missed.
uploads_measure() {
  local name method rate mib bound round confirmed copied sent verdict='' has_header=0 sites=4 fault=copies
  while read -r name method rate mib bound; do
    [[ -n $name ]] || continue
    (($# == 0)) || [[ " $* " == *" $name "* ]] || continue
    ((has_header++ > 0)) || printf '%s\n' '| run | confirmed / limit | all copies / limit | busiest node out / B | |' '| --- | --- | --- | --- | --- |'
    rm -f "$work/rounds"
    for ((round = 0; round < ${LAB_ROUNDS:-1}; round++)); do
      upload_measure "$method" >>"$work/rounds" || verdict=' round'
      lab_down
    done
    read -r confirmed copied sent < <(medians <"$work/rounds") || true
    reaches time "$copied" '<=' "$bound"
    row "$name" "$confirmed" "$copied" "$sent"
  done <<<"$upload_runs"
}
