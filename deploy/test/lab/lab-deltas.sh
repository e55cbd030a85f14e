# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh reads and sets
# Upgrades of images at sites behind thin links: a new version of a layer crosses as its difference to the old one. Sourced
# by lab.sh, whose hosts and nodes it uses, after pairs.sh, which makes the layers. Runs:
#
#   upgrade2     one site upgrades each pair, as each builder packs it
#   upgradecut   the link breaks for a while in the middle
#   upgrade8     eight nodes of a site at once
#   upgrade10    ten sites at once
#   upgradefast  links of more and more Mbit/s, UPGRADE_LINKS: is a difference taken where it is quicker?
#   upgraderaw   a client pulls a model with a new header at 50 Mbit/s
#   shapes       the same upgrade in squashed, split, moved and other images, see lab-shapes.sh
#   mixed        one zone runs this build and the other one the last release, which is built from the git history
#
# UPGRADE_PAIRS and UPGRADE_BUILDERS choose some for upgrade2, and the first pair is that of upgradefast.

# Pair, how much of the layer may cross, and by how many times the plain transfer must take longer.
upgrades='
debian   0.08 5
python   0.01 5
node     0.02 5
flotilla 0.22 -
'
builders=${UPGRADE_BUILDERS:-docker podman java}
upgrade_link=2 # Mbit/s

# packed PAIR VERSION BUILDER: the layer's file, which is made where it is missing.
packed() {
  local file=$pairs/$1.$2.$3
  if [[ ! -e $file ]]; then
    case $3 in
    java) python3 -c "$java_gzip" ;;
    *) "$root/bin/packer" "$3" ;;
    esac <"$pairs/$1.$2.tar" >"$file.new"
    mv "$file.new" "$file"
  fi
  say "$file"
}

# What java.util.zip.GZIPOutputStream writes: zlib's output with a header of its own.
java_gzip='
import struct, sys, zlib
z, crc, size, out = zlib.compressobj(-1, zlib.DEFLATED, -15), 0, 0, sys.stdout.buffer
out.write(bytes([31, 139, 8, 0, 0, 0, 0, 0, 0, 255]))
while text := sys.stdin.buffer.read(1 << 20):
    crc, size = zlib.crc32(text, crc), size + len(text)
    out.write(z.compress(text))
out.write(z.flush() + struct.pack("<LL", crc, size & 0xffffffff))
'

# push_layer REPOSITORY TAG FILE...: an image of these layers, at the seed.
push_layer() {
  local repository=$1 file layers='' config url type=application/vnd.oci.image
  rm -f "$work/ends"
  for file in "${@:3}"; do layers+=,$(put "$file" "$type.layer.v1.tar+gzip"); done
  printf '{"architecture":"amd64","os":"linux","config":{"Labels":{"of":"%s:%s"}},"rootfs":{"type":"layers","diff_ids":[]}}' "$1" "$2" >"$work/config"
  config=$(put "$work/config" "$type.config.v1+json")
  printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' "$type.manifest.v1+json" "$config" "${layers#,}" >"$work/manifest"
  while read -r url; do on h0 curl -sSf -X PUT -H 'Content-Length: 0' "$url"; done <"$work/ends"
  on h0 curl -sSf -T "$work/manifest" -H "Content-Type: $type.manifest.v1+json" -o /dev/null "http://127.0.0.1:5000/v2/$1/manifests/$2"
}

# pull_layer HOST REPOSITORY TAG [AT]: the seconds until the host has the image from its own node.
pull_layer() {
  on "$1" timeout 900 "$root/bin/puller" -at "${4:-$(date +%s%N)}" "http://127.0.0.1:5000/v2/$2" "$3" | awk '{ printf "%.2f\n", $2 / 1e9 }'
}

# links_carry MBIT: what each link between sites does from now on.
links_carry() {
  local device
  for device in "${lines[@]}"; do
    tc -n "$lab-core" qdisc replace dev "$device" root tbf rate "${1}mbit" burst "$(($1 > 100 ? 256 : 16))kb" latency 200ms
  done
}

# installed PAIR BUILDER...: all sites run the first version, and the seed has the second one too. The first one came
# quickly, which nodes that start again do not remember.
installed() {
  local host name=$1 image=${1//+/p} builder # a repository name has no "+"
  links_carry 1000
  for builder in "${@:2}"; do
    push_layer "$image-$builder" v1 "$(packed "$name" 1 "$builder")"
    for host in "${heads[@]}"; do pull_layer "$host" "$image-$builder" v1 >/dev/null; done
  done
  for host in "${hosts[@]:1}"; do
    end "$host" || die "$host ended with status $?"
    node_up "$host"
  done
  for host in "${hosts[@]:1}"; do
    await 60 on "$host" curl -sf http://127.0.0.1:5000/readyz || die "$host is not ready; $(tail -n 5 "$work/$host.log")"
  done
  await 60 on h0 curl -sf 'http://127.0.0.1:5000/readyz?write' || die "the seed takes no images; $(tail -n 5 "$work/h0.log")"
  links_carry "$upgrade_link"
  for builder in "${@:2}"; do push_layer "$image-$builder" v2 "$(packed "$name" 2 "$builder")"; done
}

# site_lab PAIR SITES: a mesh with so many hosts at each site; heads are the first ones of all but the seed's. The layers of
# the pair are made before.
site_lab() {
  local host last=0
  pair "$1" </dev/null
  sites=$2 heads=()
  lab_up
  nodes_up
  for host in "${hosts[@]}"; do
    [[ ${site_of[$host]} == "$last" ]] || heads+=("$host")
    last=${site_of[$host]}
  done
}

# deltas HOST...: how layers came to these hosts from other zones.
deltas() {
  local host
  for host; do on "$host" curl -sf http://127.0.0.1:5000/metrics; done |
    awk -F '[{} "]+' '/^flotilla_deltas_total/ { n[$5] += $NF } END { for (r in n) printf "%s%s %d", s++ ? ", " : "", r, n[r] }'
}

# over A B: A / B.
over() { awk -v a="$1" -v b="$2" 'BEGIN { printf "%.4f", b ? a / b : 0 }'; }

# row NAME CELL...: a line of the table, with the promises that keeps and reaches noted in verdict.
row() {
  played=$((played + 1))
  [[ -z $verdict ]] || missed=$((missed + 1))
  say "| $(printf '%s | ' "$@")${verdict:+MISSED:}${verdict:-ok} |"
  verdict=''
}

upgrade2() {
  local name most times builder bytes before crossed took shorter
  say $'\n'"| upgrade | layer MB | sent / layer | at most | s | plain / that | came as | |"
  say "| --- | --- | --- | --- | --- | --- | --- | --- |"
  while read -r name most times; do
    [[ -n $name && " ${UPGRADE_PAIRS:-$name} " == *" $name "* ]] || continue
    site_lab "$name" 1,1
    # shellcheck disable=SC2086 # a list
    installed "$name" $builders
    for builder in $builders; do
      bytes=$(stat -c %s "$(packed "$name" 2 "$builder")")
      before=$(wire "$lab-core" to1)
      took=$(pull_layer h1 "$name-$builder" v2) || { verdict=' pull' && took=0; }
      crossed=$(over "$(($(wire "$lab-core" to1) - before))" "$bytes")
      shorter=$(awk -v b="$bytes" -v r="$upgrade_link" -v t="$took" 'BEGIN { printf "%.1f", t ? b * 8 / r / 1e6 / t : 0 }')
      reaches bytes "$crossed" '<=' "$most"
      [[ $times == - ]] || reaches time "$shorter" '>=' "$times"
      row "$name, $builder" "$((bytes / 1000000))" "$crossed" "$most" "$took" "$shorter" "$(deltas h1)"
    done
    lab_down
  done <<<"$upgrades"
}

# Two sites upgrade one after the other; the link of the second one breaks when half has crossed.
upgradecut() {
  local name=debian builder=docker before whole=0 cut=0 took
  site_lab "$name" 1,1,1
  installed "$name" "$builder"
  before=$(wire "$lab-core" to1)
  took=$(pull_layer h1 "$name-$builder" v2) || verdict=' pull'
  whole=$(($(wire "$lab-core" to1) - before))
  before=$(wire "$lab-core" to2)
  spawn pull pull_layer h2 "$name-$builder" v2
  await 300 crossed_to2 "$((before + whole / 2))" || verdict+=' half'
  ip -n "$lab-core" link set to2 down
  sleep 15
  ip -n "$lab-core" link set to2 up
  wait "${pid[pull]}" || verdict+=' pull'
  unset "pid[pull]"
  cut=$(over "$(($(wire "$lab-core" to2) - before))" "$whole")
  keeps bytes "$cut" '<=' 1.3
  say $'\n'"| upgrade with a cut | MB without | with / without | s without | with | came as | |"
  say "| --- | --- | --- | --- | --- | --- | --- |"
  row "$name, $builder" "$(over "$whole" 1000000)" "$cut" "$took" "$(tail -n 1 "$work/pull.log")" "$(deltas h1 h2)"
  lab_down
}

crossed_to2() { (($(wire "$lab-core" to2) >= $1)); }

# all_at_once REPOSITORY HOST...: they pull v2 at the same instant; prints the longest time.
all_at_once() {
  local repo=$1 host status=0 at=$(($(date +%s%N) + 1000000000))
  shift
  for host; do spawn "pull.$host" pull_layer "$host" "$repo" v2 "$at"; done
  for host; do
    wait "${pid[pull.$host]}" || status=1
    unset "pid[pull.$host]"
  done
  for host; do tail -n 1 "$work/pull.$host.log"; done | sort -n | tail -n 1
  return "$status"
}

# measure_upgrade8 PAIR BUILDER: one node of a site upgrades, and then all eight of another one. The seed restarts in between, so
# that it computes the delta again. Appends the single node's seconds, and the ratios of time and bytes, to $work/rounds.
measure_upgrade8() {
  local name=$1 builder=$2 alone together before one eight
  site_lab "$name" 1,1,8
  installed "$name" "$builder"
  before=$(wire "$lab-core" to1)
  alone=$(pull_layer h1 "$name-$builder" v2) || verdict+=' pull'
  one=$(($(wire "$lab-core" to1) - before))
  end h0 || die "the seed ended with status $?"
  node_up h0
  await 60 on h0 curl -sf 'http://127.0.0.1:5000/readyz?write' || die "the seed is not ready"
  before=$(wire "$lab-core" to2)
  together=$(all_at_once "$name-$builder" "${hosts[@]:2}") || verdict+=' pull'
  eight=$(over "$(($(wire "$lab-core" to2) - before))" "$one")
  echo "$alone $(over "$together" "$alone") $eight" >>"$work/rounds"
}

# upgrade8 checks the medians of seven rounds by default. The pulls are limited by CPU, and single ones vary by more than a goal allows.
upgrade8() {
  local name=flotilla builder=docker round alone together eight came
  rm -f "$work/rounds"
  for ((round = 0; round < ${LAB_ROUNDS:-7}; round++)); do
    measure_upgrade8 "$name" "$builder"
    came=$(deltas "${hosts[@]:1}")
    lab_down
  done
  read -r alone together eight < <(medians <"$work/rounds")
  reaches bytes "$eight" '<=' 1.1
  reaches time "$together" '<=' 1.1
  say $'\n'"| upgrade of eight nodes | s of one | eight / one | rounds | bytes of eight / one | came as | |"
  say "| --- | --- | --- | --- | --- | --- | --- |"
  row "$name, $builder" "$alone" "$together" "$(cut -d ' ' -f 2 "$work/rounds" | sort -n | xargs)" "$eight" "$came"
}

upgrade10() {
  local name=node builder=docker took came
  site_lab "$name" 1,1,1,1,1,1,1,1,1,1,1
  installed "$name" "$builder"
  took=$(all_at_once "$name-$builder" "${hosts[@]:1}") || verdict=' pull'
  came=$(deltas "${hosts[@]:1}")
  keeps computed "$(grep -o 'made [0-9]*' <<<"$came" | cut -d ' ' -f 2)" '==' 1
  keeps shared "$(grep -o 'reused [0-9]*' <<<"$came" | cut -d ' ' -f 2)" '==' 9
  say $'\n'"| upgrade of ten sites | s | came as | |"
  say "| --- | --- | --- | --- |"
  row "$name, $builder" "$took" "$came"
  lab_down
}

# Of three sites one takes no differences, one takes nothing else, and one chooses.
upgradefast() {
  local name=${UPGRADE_PAIRS:-debian} builder=docker host took quickest
  name=${name%% *}
  deltas_of=([h1]=never [h2]=always)
  say $'\n'"| link Mbit/s | s without differences | s with | s of auto | times the quickest | auto came as | |"
  say "| --- | --- | --- | --- | --- | --- | --- |"
  for upgrade_link in ${UPGRADE_LINKS:-5 10 20 40 80}; do
    site_lab "$name" 1,1,1,1
    installed "$name" "$builder"
    took=()
    for host in h1 h2 h3; do took+=("$(pull_layer "$host" "$name-$builder" v2)") || verdict=' pull'; done
    quickest=$(printf '%s\n' "${took[@]:0:2}" | sort -n | head -n 1)
    quickest=$(over "${took[2]}" "$quickest")
    reaches choice "$quickest" '<=' 1.25
    row "$upgrade_link" "${took[@]}" "$quickest" "$(deltas h3)"
    lab_down
  done
  upgrade_link=2 deltas_of=()
}

# upgraderaw: a blob that needs no compression is faster as a delta on a link that is too fast for those of other layers. The site
# does not know its link, and measures it for a second.
upgraderaw() {
  local upgrade_link=50 pairs=$work bytes=$((256 << 20)) before took crossed
  head -c "$bytes" /dev/urandom >"$pairs/model.1.raw"
  cat - "$pairs/model.1.raw" <<<'a new header' >"$pairs/model.2.raw"
  sites=1,1 heads=(h1)
  lab_up
  nodes_up
  installed model raw
  before=$(wire "$lab-core" to1)
  took=$(pull_layer h1 model-raw v2) || verdict=' pull'
  crossed=$(over "$(($(wire "$lab-core" to1) - before))" "$bytes")
  reaches bytes "$crossed" '<=' 0.05
  say $'\n'"| raw upgrade | sent / blob | at most | s | s of the whole blob | came as | |"
  say "| --- | --- | --- | --- | --- | --- | --- |"
  row "256 MiB, $upgrade_link Mbit/s" "$crossed" 0.05 "$took" "$(over "$bytes" "$((upgrade_link * 125000))")" "$(deltas h1)"
  lab_down
  rm "$pairs"/model.*
}

# make_mixed_files writes two versions of a file of 4 MB, bare and as a layer.
make_mixed_files() {
  local version
  head -c 3000000 /dev/urandom | base64 >"$work/bare.1"
  sed '0~1000s/$/ changed/' "$work/bare.1" >"$work/bare.2"
  for version in 1 2; do tar -C "$work" -c "bare.$version" | "$root/bin/packer" docker >"$work/layer.$version"; done
}

# mixed_upgrade NAME: the seed gets both versions of a file, and the site pulls each. Prints the share of the second one
# that crossed.
mixed_upgrade() {
  local before
  push_layer "$1" v1 "$work/$1.1"
  pull_layer h1 "$1" v1 >/dev/null || return
  before=$(zone_bytes h1)
  push_layer "$1" v2 "$work/$1.2"
  [[ $fault != copies ]] || await 120 has_crossed h1 "$before" || return # the push causes the transfer, not the pull
  pull_layer h1 "$1" v2 >/dev/null || return
  over "$(($(zone_bytes h1) - before))" "$(stat -c %s "$work/$1.2")"
}

has_crossed() { (($(zone_bytes "$1") > $2)); }

mixed() { mix_with_release "${releases[-1]}"; }

# mix_with_release COMMIT: a mesh of the release has one of its two zones upgraded. A layer crosses as a delta in either
# direction, for a pull and for the copy of a push. A bare file arrives too.
mix_with_release() {
  local today=$flotilla released=$work/flotilla-$1 flotilla fault upgraded host layer bare came
  local -A direction=([h0]="this build to $1" [h1]="$1 to this build") cause=([-]=pull [copies]=push)
  build_commit "$1" "$released"
  make_mixed_files
  deltas_of=([h1]=always)
  say $'\n'"| mixed versions | for a | sent / layer | at most | came as, with the old image | sent / bare file | |"
  say "| --- | --- | --- | --- | --- | --- | --- |"
  for upgraded in h0 h1; do
    for fault in - copies; do
      sites=1,1 flotilla=$released
      lab_up
      nodes_up
      end "$upgraded" || die "$upgraded ended with status $?"
      flotilla=$today
      node_up "$upgraded"
      for host in h0 h1; do
        await 120 on "$host" curl -sf 'http://127.0.0.1:5000/readyz?write' || die "$host is not ready; $(tail -n 5 "$work/$host.log")"
      done
      layer=$(mixed_upgrade layer) || { verdict+=' pull' && layer=1; }
      came=$(deltas h1)
      bare=$(mixed_upgrade bare) || { verdict+=' pull' && bare=1; }
      keeps bytes "$layer" '<=' 0.02
      [[ $came == *'made 1'* ]] || verdict+=' delta'
      keeps whole "$bare" '<=' 1.02
      row "${direction[$upgraded]}" "${cause[$fault]}" "$layer" 0.02 "$came" "$bare"
      lab_down
    done
  done
  deltas_of=()
}

# deltas_measure [RUN...]: the runs that are named, else all.
deltas_measure() {
  local run fault=- rate=1000 sites thin=1000 verdict='' heads=()
  for run in upgrade2 upgradecut upgrade8 upgrade10 upgradefast upgraderaw shapes mixed; do
    (($# == 0)) || [[ " $* " == *" $run "* ]] || continue
    "$run"
  done
}
