# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh and lib.sh read and set
# Layers of two versions of an image, as people upgrade them, made on the spot. Sourced by lab.sh.
#
# The pairs of lab-deltas.sh come from Debian: its release has the older packages, and its security archive those that replaced
# some of them since. The real releases come from conda-forge and npm. Nothing is installed on this machine.
#
# Runs of lab.sh; PAIRS selects releases by name:
#
#   pairs       the bytes that cross for each real release, in both delta formats
#   pairsauto   the same releases with the default --deltas=auto, over links of UPGRADE_LINKS Mbit/s; needs an idle machine
#   pairsahead  upgrades for which no client waits, with default settings: by pin, site list and bundle, beside the last release

pairs=$cache/pairs

# closure PACKAGE...: what apt would install for them on a system without any.
closure() {
  apt-get install -s -o Dir::State::status=/dev/null --no-install-recommends "$@" | awk '$1 == "Inst" { print $2 }' | sort -u
}

# unpacked FOLDER RELEASE TAR_FLAG PACKAGE...: what is in the packages as a release has them, or as they are now where that
# is "". With the flag -m files get the time of this moment, as they do where an image's build installs them.
unpacked() {
  local folder=$1 release=${2:+/$2} flag=$3 debs=$pairs/debs${2:+-$2} package
  shift 3
  mkdir -p "$folder" "$debs"
  (
    cd "$debs" || exit
    for package; do [[ -n $(find . -name "${package}_*.deb") ]] || echo "$package$release"; done | xargs -r apt-get download -qq
  )
  for package; do dpkg-deb --fsys-tarfile "$debs/$package"_*.deb | tar -x"$flag" -C "$folder" --keep-directory-symlink; done
}

# tarred FOLDER FILE: as builders order it.
tarred() { tar -C "$1" --sort=name --format=gnu --owner=0 --group=0 --numeric-owner -cf "$2" . && rm -rf "$1"; }

# pair_debian, pair_python, pair_node and pair_flotilla make $pairs/NAME.1.tar and $pairs/NAME.2.tar.

# Debian as debootstrap makes it smallest, with curl and a bare Python, and its security updates.
pair_debian() {
  local packages
  # shellcheck disable=SC2046 # a list
  mapfile -t packages < <(closure apt ca-certificates curl openssl python3-minimal usr-is-merged \
    $(apt-cache dumpavail | awk '/^Package:/ { name = $2 } /^Priority: required/ { print name }' | sort -u))
  unpacked "$work/1" "$release" p "${packages[@]}"
  unpacked "$work/2" '' p "${packages[@]}"
}

# The libraries of a web application in Python, of which some are upgraded; all are installed anew and compiled.
pair_python() {
  local packages version
  mapfile -t packages < <(closure python3-django python3-requests python3-sqlalchemy python3-celery python3-boto3 python3-jinja2 \
    python3-pil python3-aiohttp python3-psycopg2 python3-cryptography | grep ^python3-)
  for version in 1 2; do
    unpacked "$work/$version" "$([[ $version == 2 ]] || say "$release")" m "${packages[@]}"
    python3 -m compileall -q "$work/$version/usr/lib/python3" >/dev/null || true # some files are for other versions of Python
  done
}

# The modules of an application in JavaScript, of which some are upgraded; all are installed anew.
pair_node() {
  local packages
  mapfile -t packages < <(closure npm webpack eslint | grep ^node-)
  unpacked "$work/1" "$release" m "${packages[@]}"
  unpacked "$work/2" '' m "${packages[@]}"
}

# This program at its first release and 101 commits later. PAIR_COMMITS names two others; the bound of lab-deltas.sh is for
# versions about so far apart.
pair_flotilla() {
  local commit version=0
  for commit in ${PAIR_COMMITS:-8d3898f 82de7ae}; do
    mkdir "$work/$((++version))"
    build_commit "$commit" "$work/$version/flotilla" -ldflags='-s -w'
  done
}

# Real releases: name, source, package, old and new version, the largest share of the layer that may cross, and the paths that
# the layer has. Each pair was the latest one on offer within a release series, and was chosen before it was measured. Do not replace
# one because of its result.
real_releases='
web       npm   monaco-editor                0.57.0       0.58.0       -    min
jre       jlink openjdk                      21.0.9       21.0.10      -    .
go        conda etcd                         3.4.15       3.4.16       -    bin/etcd
c         conda postgresql                   16.13        16.14        -    bin lib share
c++       conda mysql-server                 8.4.0        8.4.2        -    bin/mysqld
rust      conda ruff                         0.15.4       0.15.5       -    bin/ruff
jars      conda maven                        3.9.15       3.9.16       0.05 opt
fatjar    npm   wiremock                     3.13.1       3.13.2       0.10 build
weeklyjar npm   google-closure-compiler-java 20261104.0.0 20261109.0.0 -    compiler.jar
'
max_median_share=0.08

# fetch_SOURCE PACKAGE VERSION puts the files of a release into $work/release.
fetch_npm() {
  mkdir "$work/release"
  tar -C "$work/release" --strip-components=1 -xzf "$work/$(cd "$work" && npm pack --silent "$1@$2")"
}

fetch_conda() { micromamba create -qy --no-deps --always-copy -p "$work/release" -c conda-forge "$1==$2" >/dev/null; }

# A Java runtime with the modules of a typical service.
fetch_jlink() {
  fetch_conda "$@"
  mv "$work/release" "$work/jdk"
  "$work/jdk/lib/jvm/bin/jlink" --add-modules java.base,java.logging,java.management,java.naming,java.sql --output "$work/release"
  rm -rf "$work/jdk"
}

# pair_release NAME: unpacks both versions of a real release. As in an image's build, all files get the time of the build.
pair_release() {
  local source package versions=() paths i
  read -r _ source package 'versions[1]' 'versions[2]' _ paths < <(awk -v name="$1" '$1 == name' <<<"$real_releases")
  for i in 1 2; do
    "fetch_$source" "$package" "${versions[i]}"
    mkdir "$work/$i"
    # shellcheck disable=SC2086 # a list
    (cd "$work/release" && cp -a --parents $paths "$work/$i")
    find "$work/$i" -exec touch -hd "2026-0$i-01 12:00 UTC" {} +
    rm -rf "$work/release"
  done
}

# pair NAME: makes the layers of a pair, or keeps those from before.
pair() {
  local release version
  # shellcheck source=/dev/null
  release=$(source /etc/os-release && echo "$VERSION_CODENAME")
  [[ ! -e $pairs/$1.2.tar ]] || return 0
  mkdir -p "$pairs"
  if declare -F "pair_$1" >/dev/null; then "pair_$1"; else pair_release "$1"; fi
  for version in 1 2; do tarred "$work/$version" "$pairs/$1.$version.tar.new" && mv "$pairs/$1.$version.tar.new" "$pairs/$1.$version.tar"; done
}

# fast_bytes NAME REPOSITORY: the size of the delta that the seed sends to a node that asks for the fast format. A delta that the
# seed refuses or aborts counts as the whole layer.
fast_bytes() {
  local old new status
  old=$(packed "$1" 1 docker) new=$(packed "$1" 2 docker)
  status=$(on h0 curl -sSf -o "$work/delta" -w '%{http_code}' -H 'A-IM: flotilla-delta-1' -H 'Flotilla-A-IM: flotilla-delta-2-fast' \
    -H 'Flotilla-Least: 0' -H "If-None-Match: \"$(hash "$old")\"" "http://127.0.0.1:5000/v2/$2/blobs/$(hash "$new")")
  if [[ $status == 226 && $(tail -c 4 "$work/delta" | od -An -tx1) == ' 06 00 00 00' ]]; then stat -c %s "$work/delta"; else stat -c %s "$new"; fi
}

# zone_bytes HOST: the bytes of blobs that the host has received from other zones.
zone_bytes() { on "$1" curl -sSf http://127.0.0.1:5000/metrics | awk '/^flotilla_zone_bytes_total/ { n += $NF } END { printf "%.0f", n }'; }

# median_of VALUE...: the middle one, or the higher of two.
median_of() { printf '%s\n' "$@" | sort -g | sed -n "$(($# / 2 + 1))p"; }

# pairs_measure [RUN...]: the runs that are named, else all.
pairs_measure() {
  local run fault=- rate=1000 thin=1000 sites heads=() verdict=''
  for run in pairs pairsauto pairsahead; do
    (($# == 0)) || [[ " $* " == *" $run "* ]] || continue
    if command -v micromamba >/dev/null && command -v npm >/dev/null; then
      "measure_$run"
    else
      say "INCOMPLETE: the real releases need micromamba and npm"
      [[ ${LAB_OPTIONAL:-} == 1 ]] || missed=$((missed + 1))
    fi
  done
}

# measure_pairsauto: a site that weighs computing time against its link's speed must not get more bytes than the fast format needs.
# The bound adds 1 MiB for measuring the link.
measure_pairsauto() {
  local name upgrade_link bytes start took share most
  say $'\n'"| real release | link Mbit/s | sent / layer | at most | s | s of the whole layer | came as | |"
  say "| --- | --- | --- | --- | --- | --- | --- | --- |"
  while read -r -u 3 name _; do
    [[ -n $name && " ${PAIRS:-$name} " == *" $name "* ]] || continue
    for upgrade_link in ${UPGRADE_LINKS:-2 5}; do
      site_lab "$name" 1,1
      installed "$name" docker
      start=$(zone_bytes h1) bytes=$(stat -c %s "$(packed "$name" 2 docker)")
      took=$(pull_layer h1 "${name//+/p}-docker" v2) || verdict=' pull'
      share=$(over "$(($(zone_bytes h1) - start))" "$bytes")
      most=$(over "$(($(fast_bytes "$name" "${name//+/p}-docker") + 1048576))" "$bytes")
      keeps bytes "$share" '<=' "$most"
      row "$name" "$upgrade_link" "$share" "$most" "$took" "$(over "$bytes" "$((upgrade_link * 125000))")" "$(deltas h1)"
      lab_down
    done
  done 3<<<"$real_releases"
}

# measure_pairs: a site pulls both versions of each real release, and checks their digests.
measure_pairs() {
  local name package old new most bytes start before=() after=()
  deltas_of=([h1]=always)
  say $'\n'"| real release | versions | layer MB | fast format / layer | sent / layer | at most | came as | |"
  say "| --- | --- | --- | --- | --- | --- | --- | --- |"
  while read -r -u 3 name _ package old new most _; do
    [[ -n $name && " ${PAIRS:-$name} " == *" $name "* ]] || continue
    site_lab "$name" 1,1
    push_layer release v1 "$(packed "$name" 1 docker)"
    pull_layer h1 release v1 >/dev/null
    start=$(zone_bytes h1) bytes=$(stat -c %s "$(packed "$name" 2 docker)")
    push_layer release v2 "$(packed "$name" 2 docker)"
    pull_layer h1 release v2 >/dev/null || verdict=' pull'
    after+=("$(over "$(($(zone_bytes h1) - start))" "$bytes")")
    before+=("$(over "$(fast_bytes "$name" release)" "$bytes")")
    [[ $most == - ]] || reaches bytes "${after[-1]}" '<=' "$most"
    row "$name" "$package $old to $new" "$(over "$bytes" 1000000)" "${before[-1]}" "${after[-1]}" "$most" "$(deltas h1)"
    lab_down
  done 3<<<"$real_releases"
  deltas_of=()
  [[ -z ${PAIRS:-} ]] || return 0
  reaches bytes "$(median_of "${after[@]}")" '<=' "$max_median_share"
  row median '' '' "$(median_of "${before[@]}")" "$(median_of "${after[@]}")" "$max_median_share" ''
}

# All nine pairs would take too long for all ways and two builds. These five have small layers, the same median as the nine,
# and the two largest deltas.
ahead_pairs='web go c rust jars'
# The ways of pairsahead, by host, and the Mbit/s of their links. h0 is the centre.
declare -A ahead_way=([h1]=pin [h2]=pin [h3]='site list' [h4]='site list' [h5]=bundle) ahead_link=([h1]=10 [h2]=50 [h3]=10 [h4]=50)
max_ahead_share=0.05

# operate HOST ARGUMENT...: runs a command of flotilla against the host's node, with the secret of the mesh that it has founded.
operate() { on "$1" env FLOTILLA_SERVER=http://127.0.0.1:5000 FLOTILLA_SECRET_FILE="$work/data/$1/mesh.secret" "$flotilla" "${@:2}"; }

await_ready() { await 60 on "$1" curl -sf 'http://127.0.0.1:5000/readyz?write' || die "$1 is not ready; $(tail -n 5 "$work/$1.log")"; }

# place_flag HOST: how a pin names the host.
place_flag() { if [[ ${ahead_way[$1]} == pin ]]; then say "--zone=site${site_of[$1]}"; else say "--site=$1"; fi; }

# ahead_lab PAIR...: the centre has both versions of each pair, and all other hosts get the first over their links.
ahead_lab() {
  local host name version flags
  sites=1,1,1,1,1,1
  lab_up
  node_up h0
  await_ready h0
  for name; do
    for version in 1 2; do push_layer "app/${name//+/p}" "v$version" "$(packed "$name" "$version" docker)"; done
  done
  operate h0 user add lab --admin --password-stdin <<<"$lab"
  for host in "${hosts[@]:1}"; do
    flags=(--name "$host" --data "$work/data/$host" --listen :5000 --advertise "$(address "$host")")
    if [[ ${ahead_way[$host]} == 'site list' ]]; then
      operate h0 edge add "$host" --allow 'app/**' >"$work/token-$host" 2>>"$work/notes"
      flags+=(--edge-of "http://$(address h0):5000" --edge-token-file "$work/token-$host")
    fi
    if [[ ${ahead_way[$host]} == pin ]]; then node_up "$host"; else spawn "$host" ip netns exec "$lab-$host" "$flotilla" serve "${flags[@]}"; fi
  done
  for host in "${hosts[@]:1}"; do await_ready "$host"; done
  for host in "${!ahead_link[@]}"; do
    tc -n "$lab-core" qdisc replace dev "to${site_of[$host]}" root tbf rate "${ahead_link[$host]}mbit" burst 16kb latency 200ms
    operate h0 pin add "$(place_flag "$host")" --repo 'app/**' --tag v1 2>&1
  done
  operate h5 bundle trust "$(operate h0 bundle key)" --allow 'app/**'
  operate h0 bundle export - --repo 'app/**' --tag v1 2>>"$work/notes" | operate h5 bundle import -
  for host in "${!ahead_link[@]}"; do
    for name; do operate h0 where "app/${name//+/p}:v1" "$(place_flag "$host")" --wait 15m; done
  done
}

# upgrade_ahead HOST PAIR [EXPORT_FLAG]: brings the second version to the host, and checks the layer there. Prints the bytes on
# its link, or those of the bundle, as a share of the layer.
upgrade_ahead() {
  local host=$1 repo=app/${2//+/p} layer before bytes=0 login=()
  layer=$(packed "$2" 2 docker) before=$(wire "$lab-core" "to${site_of[$host]}")
  if [[ ${ahead_way[$host]} == bundle ]]; then
    rm -f "$work/upgrade.tgz"
    operate "$host" bundle inventory >"$work/inventory.json" &&
      operate h0 bundle export "$work/upgrade.tgz" --repo "$repo" --tag v2 --have "$work/inventory.json" "${@:3}" &&
      operate "$host" bundle import "$work/upgrade.tgz" && bytes=$(stat -c %s "$work/upgrade.tgz")
  else
    operate h0 pin add "$(place_flag "$host")" --repo "$repo" --tag v2 2>&1 && operate h0 where "$repo:v2" "$(place_flag "$host")" --wait 15m
  fi >>"$work/notes" || return
  [[ ${ahead_way[$host]} != pin ]] || login=(-u "lab:$lab")
  on "$host" curl -sSf "${login[@]}" "http://127.0.0.1:5000/v2/$repo/blobs/$(hash "$layer")" | cmp -s - "$layer" || return
  ((bytes > 0)) || bytes=$(($(wire "$lab-core" "to${site_of[$host]}") - before))
  over "$bytes" "$(stat -c %s "$layer")"
}

# measure_pairsahead upgrades one host at a time, so that none takes CPU time from another. RELEASED names a binary of the last
# release, which is otherwise built.
measure_pairsahead() {
  local today=$flotilla released=${RELEASED:-$work/flotilla-released} flotilla names name host flags=(--deltas) old new
  local goal=$max_ahead_share
  local -A shares=()
  [[ -z ${PAIRS:-} ]] || goal=- # the goal is for the median of the default pairs
  read -ra names <<<"${PAIRS:-$ahead_pairs}"
  [[ -x $released ]] || build_commit "${releases[-1]}" "$released"
  for name in "${names[@]}"; do pair "$name" </dev/null; done
  for flotilla in "$today" "$released"; do
    [[ $flotilla == "$today" ]] || flags=()
    ahead_lab "${names[@]}" >>"$work/notes"
    for name in "${names[@]}"; do
      for host in "${hosts[@]:1}"; do
        shares[$flotilla $host]+=" $(upgrade_ahead "$host" "$name" "${flags[@]}")" || die "$name did not reach $host with $flotilla"
        say "  ${flotilla##*/}, $name, $host: ${shares[$flotilla $host]##* } after $SECONDS s" >&2
      done
    done
    lab_down
  done
  say $'\n'"| upgrade by | Mbit/s | ${releases[-1]}: ${names[*]} | median | this build: ${names[*]} | median | at most | |"
  say "| --- | --- | --- | --- | --- | --- | --- | --- |"
  for host in "${hosts[@]:1}"; do
    read -ra old <<<"${shares[$released $host]}"
    read -ra new <<<"${shares[$today $host]}"
    [[ $goal == - ]] || reaches bytes "$(median_of "${new[@]}")" '<=' "$goal"
    row "${ahead_way[$host]}" "${ahead_link[$host]:--}" "${old[*]}" "$(median_of "${old[@]}")" "${new[*]}" "$(median_of "${new[@]}")" "$goal"
  done
}
