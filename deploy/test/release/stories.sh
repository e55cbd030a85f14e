#!/usr/bin/env bash
# Three first uses, with the program of the Debian package that "make packages" made and the commands of its manual: a laptop,
# three machines with TLS and accounts, and forty shops behind slow links. Then the lists that people read, with 100,000 tags.
# It is an optional check, run by hand, as root: one shop has a small disk. All nodes listen on loopback; a slow link is
# --zone-rate, and a cut one is a paused process. STORIES names those to do, SHOPS (40) how many shops there are.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-goals.sh
source "$root/deploy/test/lib/lib-goals.sh"
unset FLOTILLA_OPEN # a first use has the defaults

# took: the seconds since the last call, in $took.
took() {
  took=$(awk -v a="${since:-0}" -v b="$EPOCHREALTIME" 'BEGIN { printf "%.1f s", b - a }')
  since=$EPOCHREALTIME
}

# says PATTERN COMMAND...: the command prints the pattern, whether it succeeds or not.
says() {
  "${@:2}" >"$work/said" 2>&1 || true
  grep -qE -- "$1" "$work/said" || { say "${*:2} does not say $1:" && cat "$work/said" && return 1; }
}

# soon SECONDS COMMAND...: await, which shows what the last attempt said.
soon() { await "$@" || "${@:2}"; }

story_laptop() {
  layout "$work/small" 2 1 amd64
  free_port
  took
  spawn dev "$flotilla" dev --listen "127.0.0.1:$port" --data "$work/data"
  soon 30 grep -q "docker push" "$work/dev.log"
  crane push "$work/small" "127.0.0.1:$port/app:v1"
  serves "127.0.0.1:$((port + 20))" app "$work/small" v1
  took
  export FLOTILLA_SERVER=127.0.0.1:$port
  says ': complete' "$flotilla" where "127.0.0.1:$port/app:v1"
  says '^app +1 +v1' "$flotilla" images
  says 'v1' "$flotilla" where app
  says 'was removed' "$flotilla" rm --yes app:v1
  says 'flotilla tag app@' "$flotilla" history
  says '<title>' curl -sf -H 'Accept: text/html' "http://127.0.0.1:$port/"
  say "first pull after $took; listed, located, removed" >"$work/summary"
}

story_machines() {
  local up
  layout "$work/app" 2 1 amd64
  openssl req -x509 -newkey rsa:2048 -nodes -days 90 -subj /CN=registry -addext subjectAltName=IP:127.0.0.1 -keyout "$work/key.pem" -out "$work/cert.pem"
  scheme=https every=(--tls-cert "$work/cert.pem" --tls-key "$work/key.pem") asking=(--cacert "$work/cert.pem")
  took
  mesh_start
  took && up=$took
  says 'use https://' "$flotilla" status --server "http://${public[1]}"
  says '--ca' manage status
  export FLOTILLA_CA=$work/cert.pem SSL_CERT_FILE=$work/cert.pem
  manage user add ann --admin --password-stdin <<<'a long password'
  "$flotilla" login "https://${public[2]}" --user ann --password-stdin <<<'a long password'
  crane auth login "${public[1]}" -u ann --password-stdin <<<'a long password'
  crane push "$work/app" "${public[1]}/team/app:v1"
  says '^team/app .* ann$' "$flotilla" images
  "$flotilla" backup "$work/backup.tar"
  mesh_stop
  mesh_start
  manage restore --yes "$work/backup.tar"
  asking+=(-u 'ann:a long password')
  serves "${public[3]}" team/app "$work/app" v1
  took
  say "three nodes with TLS after $up; account, login, push, backup and restore to a new mesh in $took" >"$work/summary"
}

# join I NAME FLAGS...: starts one more node.
join() {
  [[ -n ${public[$1]:-} ]] || { free_port && public[$1]=127.0.0.1:$port && free_port && peer[$1]=127.0.0.1:$port && free_port && gossip[$1]=127.0.0.1:$port; }
  spawn "node$1" "$flotilla" serve --name "$2" --data "$work/data/$1" --listen "${public[$1]}" --peer-listen "${peer[$1]}" \
    --gossip-listen "${gossip[$1]}" --advertise 127.0.0.1 --join "${gossip[1]}" --secret-file "$work/data/1/mesh.secret" "${@:3}"
}

# shop I: starts node 1NN as shop-NN, behind 2 Mbit/s.
shop() { join "$1" "shop-${1#1}" --zone "shop-${1#1}" --weight 0 --voter=false --zone-rate 256KiB; }

# pins FILTER: jq finds the filter true of the status of the pins.
pins() { { manage pin status --json || true; } | jq -e ".pins | $1"; }

# views_agree: for each zone, pin status has a number of missing bytes between those that where has before and after it,
# and the same reason, if where has one.
views_agree() {
  manage where pos/till:v1 --json >"$work/before"
  sleep 3 # one answer about the pins serves all requests for a while
  manage pin status --json >"$work/pins" || true
  manage where pos/till:v1 --json >"$work/after"
  jq -s -e '. as [$before, $pins, $after]
    | def at($zone): .zones[] | select(.zone == $zone) | .left = .missing - (.received // 0);
    [$pins.pins[] | . as $pin | ($before | at($pin.zone)) as $b | ($after | at($pin.zone)) as $a
      | select(.missingBytes > $b.left or .missingBytes < $a.left or ($a.why // .why) != .why) | [$b, ., $a]] | ., length == 0' \
    "$work/before" "$work/pins" "$work/after"
}

# Shop 1 is off during the push, 2 has a disk that is too small, and 3 loses power during its download.
story_shops() {
  local i shops joined pinned pushed held back count=${SHOPS:-40}
  mapfile -t shops < <(seq 101 $((100 + count)))
  layout "$work/till" 1 22 amd64
  layout "$work/other" 1 1 amd64
  every=(--zone hq)
  mesh_start
  mkdir "$work/data/102"
  mount -t tmpfs -o size=4G,mode=700 tmpfs "$work/data/102"
  took
  for i in "${shops[@]}"; do shop "$i"; done
  for i in "${shops[@]}"; do soon 120 ask -sf "http://${public[i]}/readyz"; done
  took && joined=$took
  for i in "${shops[@]}"; do manage pin add --zone "shop-${i#1}" --repo 'pos/*'; done
  took && pinned=$took
  end node101
  # Leaves 10 MiB above the 1 GiB that the node keeps free.
  mount -o "remount,size=$(($(df --output=used -k "$work/data/102" | tail -n 1) + (1024 + 10) * 1024))k" "$work/data/102"

  took
  crane push "$work/till" "${public[1]}/pos/till:v1"
  took && pushed=$took
  soon 60 pins '.[2:] | all(.missingBytes < 20 * 1048576)'
  views_agree
  says '^shop-01 .*no member of the zone is up' manage pin status
  says '^shop-02 .*not enough free disk space' manage pin status
  says "pinned blobs are missing at shop-02, .* and $((count - 5)) more" manage status
  says 'shop-02 could not copy 1 blob: not enough free disk space' manage status
  end node103 KILL || true
  shop 103
  manage where pos/till:v1 --zone shop-03 --wait 5m
  soon 120 pins '.[2:] | all(.holds)'
  took && held=$took
  soon 10 says 'pinned blobs are missing at shop-02;' manage status

  says 'pins may be incomplete without shop-01;' manage status
  mount -o remount,size=4G "$work/data/102"
  soon 40 pins '.[1] | .timeToGo > 0 and .missingBytes < 21 * 1048576'
  shop 101
  soon 300 manage pin status
  took && back=$took

  for i in "${shops[@]}"; do kill -s STOP "${pid[node$i]}"; done
  crane push "$work/other" "${public[2]}/office/tool:v1"
  for i in "${nodes[@]}"; do kill -s STOP "${pid[node$i]}"; done
  kill -s CONT "${pid[node104]}"
  serves "${public[104]}" pos/till "$work/till" v1
  says '^warning: this node is disconnected' "$flotilla" images --server "${public[104]}"
  say "$count joined in $joined, pinned in $pinned; push $pushed; 22 MiB at the shops after $held (a link takes 88 s)," \
    "at the one that was off and the full one $back later; the office pushes, and a shop serves, with all links cut" >"$work/summary"
}

# story_lists times whole commands, at the leader, the other voters and a non-voter: the median of nine, each.
story_lists() {
  local i command began ms most verdict results=''
  mesh_start --allow-sparse
  join 4 node4 --voter=false
  node_ready 4
  layout "$work/listed" 8 1 amd64
  ask -sSf -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' \
    --data-binary "@$work/listed/blobs/$(jq -r '.manifests[0].digest | sub(":"; "/")' "$work/listed/index.json")" \
    "http://${public[1]}/v2/team/app[1-1000]/manifests/v0?$(seq -s '&' -f 'tag=v%g' 99)"
  equal "$(manage images --json | jq '[.images[].tags] | add')" 100000
  for command in images history 'history team/app1' 'tags team/app77'; do
    most=0
    for i in 1 2 3 4; do
      for _ in {1..9}; do
        began=${EPOCHREALTIME//[.,]/}
        # shellcheck disable=SC2086 # words of a command
        "$flotilla" $command --server "${public[i]}" >/dev/null
        say $(((${EPOCHREALTIME//[.,]/} - began) / 1000))
      done >"$work/times"
      ms=$(sort -n "$work/times" | sed -n 5p)
      most=$((ms > most ? ms : most))
    done
    verdict=$(judge_named_goal "stories/${command// /-}" "$most" '<' 200) || true
    results+=", $command $most ms ($verdict)"
  done
  say "100,000 tags in 1,000 repositories, at the slowest of four nodes$results" | tee "$work/summary"
  [[ $results != *MISSED* ]]
}

# tell STORY: try has a shell of its own, and the nodes are its children.
tell() {
  # Bash reports each killed job, and forty such lines would displace the cause of a failure.
  trap 'exec 2>/dev/null; kill -s KILL "${pid[@]}"; wait; umount "$work/data/102" || true; rm -rf "$work/data"' EXIT
  XDG_CONFIG_HOME=$work/$1 "story_$1"
}

((EUID == 0)) || die "only root can mount a small disk"
need jq
need openssl
install crane
if [[ -z ${FLOTILLA:-} ]]; then
  dpkg-deb -x "$root"/bin/packages/flotilla_*_"$(dpkg --print-architecture)".deb "$work/package" || die 'run "make packages" first'
  flotilla=$work/package/usr/bin/flotilla
fi
isolate
cd "$work"
for story in ${STORIES:-laptop machines shops lists}; do try "$story" tell "$story"; done
say "stories: $passed passed, $failed failed"
((failed == 0))
