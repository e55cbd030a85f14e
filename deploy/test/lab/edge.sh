#!/usr/bin/env bash
# A centre of three nodes behind nginx with TLS and HTTP/2, as docs/guides/operate/proxies.md shows it, and eight edge sites. Each site is a
# network namespace behind a link of links.sh. The cases check what the guides in docs/guides/edge promise.
#
#   edge.sh [CASE...]    the cases named, else all
#
# Bytes are counted on the wire, with the headers of Ethernet, IP, TCP and TLS. EDGE_POLLS (6) is the number of polls over which
# idle traffic is measured, and EDGE_MIB (4) the size of the image whose arrival is timed. EDGE_HTTP=1.1 turns HTTP/2 off. With
# FLOTILLA, LEAP names the program that was built from cmd/faults/leap. Needs root.
# shellcheck disable=SC2317 # the cases and conditions are called by name
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/lab/lab-hosts.sh
source "$(dirname "$0")/lab-hosts.sh"
# shellcheck source=deploy/test/lab/links.sh
source "$(dirname "$0")/links.sh"
# shellcheck source=deploy/test/lab/edge-release.sh
source "$(dirname "$0")/edge-release.sh"
# shellcheck source=deploy/test/lab/edge-metered.sh
source "$(dirname "$0")/edge-metered.sh"
PATH=$PATH:/usr/sbin

cases=(moved_tag power_cut cut_link full_disk revoked cloned wrong_clock restored release idle unconcerned metered)
(($# == 0)) || cases=("$@")
leap=${LEAP:-$root/bin/leap}
# Shop N is the host h(N+2), behind link N. A second machine at shop 8 is for its clone.
shops=(1 2 3 4 5 6 7 8) clone=9
link_kinds=('' lte lte lte lte satellite satellite vpn vpn)
sites=3,1,1,1,1,1,1,1,2 fault=link rate=1000 thin=-
centre_url=https://$(address h0)
power_cut_shops=(7 1 5) # one for each kind of link, the fastest first
small_image=20000
declare -A sent_before=() # by shop: the bytes sent to it before the last move of a tag

host_of() { say "h$(($1 + 2))"; }

# command_at HOST COMMAND...: one of flotilla's commands at a host's node.
command_at() { on "$1" env FLOTILLA_SERVER=http://127.0.0.1:5000 FLOTILLA_SECRET_FILE="$work/data/$1/mesh.secret" "$flotilla" "${@:2}"; }
centre() { command_at h0 "$@" 2>>"$work/commands.log"; }

# curl_at SHOP PATH FLAGS...: asks the shop's node.
curl_at() { on "$(host_of "$1")" curl -sf --max-time 30 "${@:3}" "http://127.0.0.1:5000$2"; }

start_centre() {
  local host
  for host in h0 h1 h2; do
    FLOTILLA_PUBLIC_URL=$centre_url node_up "$host"
    await 120 on "$host" curl -sf 'http://127.0.0.1:5000/readyz?write' || die "$host is not ready; $(tail -n 5 "$work/$host.log")"
  done
}

# start_nginx logs each request to $work/requests as ADDRESS STATUS SECONDS REQUEST.
start_nginx() {
  local protocols='ssl http2'
  [[ ${EDGE_HTTP:-2} == 2 ]] || protocols=ssl
  {
    # shellcheck disable=SC2016 # these are nginx' variables
    say 'log_format brief "$remote_addr $status $request_time $request";'
    proxy_example nginx | sed -e "s/a\.example/$(address h0)/; s/b\.example/$(address h1)/; s/c\.example/$(address h2)/" \
      -e "s|/etc/ssl/|$work/|; s|server_name .*|access_log $work/requests brief;|; s|listen 443 ssl;|listen 443 $protocols;|"
  } | nginx_config nginx >"$work/nginx.conf"
  spawn nginx ip netns exec "$lab-h0" nginx -e stderr -c "$work/nginx.conf"
}

# start_shop SHOP [COMMAND...]: starts its node, under the command if there is one.
start_shop() {
  local host name=shop-$(($1 == clone ? 8 : $1))
  host=$(host_of "$1")
  spawn "shop-$1" ip netns exec "$lab-$host" "${@:2}" "$flotilla" serve --name "$name" --data "$work/data/$host" --listen :5000 \
    --advertise "$(address "$host")" --edge-of "$centre_url" --edge-ca "$work/ca.crt" --edge-token-file "$work/token-$1" --edge-name "$name"
}

# kill_shop SHOP: kills its node, also if that runs under a command.
kill_shop() {
  local child
  for child in $(ps -o pid= --ppid "${pid[shop-$1]}" || true); do kill -KILL "$child" && await 30 test ! -e "/proc/$child"; done
  end "shop-$1" KILL || true
}

# prepare_image REPOSITORY LAYERS BYTES: pushes a new image of that size under a tag that no pin selects. Sets $image to its digest.
prepare_image() {
  repository=$1 push_image next "$2" "$(($3 / $2))"
  image=$(hash "$work/manifest")
}

# move_tag REPOSITORY: points the pinned tag at the prepared image.
move_tag() {
  local shop
  for shop in "${shops[@]}"; do sent_before[$shop]=$(wire "$lab-core" "to$shop"); done
  moved_at=$EPOCHREALTIME
  on h0 curl "${asking[@]}" -sSf -T "$work/manifest" -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' -o /dev/null \
    "http://127.0.0.1:5000/v2/$1/manifests/stable"
}

release() { prepare_image "$@" && move_tag "$1"; }

# sent_to SHOP: the bytes that have crossed its link towards it since the tag moved.
sent_to() { say "$(($(wire "$lab-core" "to$1") - sent_before[$1]))"; }
has_received() { (($(sent_to "$1") >= $2)); }

# ratio A B
ratio() { awk -v a="$1" -v b="$2" 'BEGIN { printf "%.3f\n", a / b }'; }

# tag_at SHOP REPOSITORY: the digest that the shop serves for the pinned tag.
tag_at() { curl_at "$1" "/v2/$2/manifests/stable" -I -H "Accept: $accept" | tr -d '\r' | sed -n 's/^docker-content-digest: //Ip'; }
has_tag() { [[ $(tag_at "$1" "$2") == "$3" ]]; }

# serves_image SHOP REPOSITORY DIGEST: a client at the shop gets that image by its tag, with every byte right.
serves_image() {
  local host
  host=$(host_of "$1")
  (
    ask() { on "$host" curl "$@"; }
    walk 127.0.0.1:5000 "$2" stable >"$work/pulled" && grep -qx "manifest $3" "$work/pulled"
  )
}

# shop_says SHOP STATE [TEXT], centre_says SHOP STATE [TEXT]: the shop's state as it and as the centre see it, with a text in the details.
shop_says() { curl_at "$1" /flotilla/v1/edge/status | grep -F "\"state\":\"$2\"" | grep -qF -- "${3:-}"; }
centre_says() {
  on h0 curl "${asking[@]}" -sf "http://127.0.0.1:5000/flotilla/v1/sites/shop-$1" | grep -F "\"state\":\"$2\"" | grep -qF -- "${3:-}"
}

# within SECONDS COMMAND...: await at a pace that leaves the CPU to the nodes.
within() {
  local deadline=$((SECONDS + $1))
  until "${@:2}" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || return 1
    sleep 1
  done
}

# expect WHAT COMMAND...: notes a promise of the running case that is not kept.
expect() { "${@:2}" >>"$work/commands.log" 2>&1 || misses+=("$1"); }

# expect_complete SECONDS SHOP REPOSITORY: the shop gets $image in that time, and both ends say so.
expect_complete() {
  expect "shop-$2 switches to the new image" within "$1" has_tag "$2" "$3" "$image"
  expect "shop-$2 says complete" within 30 shop_says "$2" complete
  expect "the centre says that shop-$2 is complete" within 60 centre_says "$2" complete
  expect "shop-$2 serves the new image" serves_image "$2" "$3" "$image"
}

# wait_for NAME: waits until a spawned process has ended by itself.
wait_for() {
  wait "${pid[$1]}" || true
  unset "pid[$1]"
}

# watch_tag SHOP: prints the time at which the shop first serves $image for the common tag. One curl asks five times a second.
watch_tag() {
  local headers
  exec {headers}< <(exec ip netns exec "$lab-$(host_of "$1")" curl -sIN --rate 5/s -H "Accept: $accept" \
    'http://127.0.0.1:5000/v2/pos/till/manifests/stable?[1-900]')
  ! grep -qF "$image" <&"$headers" || say "$EPOCHREALTIME"
  kill $!
}

# The first image replaces one that is too small to be a delta base. For the second, the centre tries deltas in vain.
case_moved_tag() {
  time_moved_tag
  time_moved_tag
}

time_moved_tag() {
  local shop size=$((${EDGE_MIB:-4} << 20)) took bound down
  prepare_image pos/till 3 "$size"
  for shop in "${shops[@]}"; do : >"$work/watch-$shop.log" && spawn "watch-$shop" watch_tag "$shop"; done
  sleep 2 # the centre evaluates its pins once a second at most, and has just done so for the tag of the preparation
  move_tag pos/till
  for shop in "${shops[@]}"; do wait_for "watch-$shop"; done
  for shop in "${shops[@]}"; do
    link_set "${link_kinds[shop]}"
    took=$(awk -v from="$moved_at" '{ printf "%.1f", $1 - from }' "$work/watch-$shop.log")
    bound=$(awk -v b="$size" -v kbit="$down" 'BEGIN { printf "%.1f", 1.15 * b * 8 / kbit / 1000 + 5 }')
    say "  shop-$shop, ${link_kinds[shop]}: complete after ${took:-more than 180} s, with a goal of $bound; $(ratio "$(sent_to "$shop")" "$size") times the bytes"
    expect "shop-$shop is complete in time" judge_goal "$took" '<=' "$bound"
  done
  expect "where --site counts all shops" centre where pos/till:stable --site 'shop-*' --wait 30s
  for shop in "${shops[@]}"; do expect_complete 1 "$shop" pos/till; done
}

# mount_disk SHOP IMAGE: mounts the image as the shop's data directory. The file system commits nothing by itself for minutes.
mount_disk() { mount -o loop,commit=300 "$2" "$work/data/$(host_of "$1")"; }

# format_disk SHOP: gives the shop an empty ext4 file system of its own.
format_disk() {
  mkdir "$work/data/$(host_of "$1")"
  truncate -s 2G "$work/disk-$1"
  mkfs.ext4 -q -m 0 -E nodiscard "$work/disk-$1"
  mount_disk "$1" "$work/disk-$1"
}

# drop_unsynced SHOP: leaves on the disk of a killed node only what it has synced. A copy of the image is mounted, because
# the mount namespaces of the other hosts keep the old file system alive.
drop_unsynced() {
  local data
  data=$work/data/$(host_of "$1")
  xfs_io -x -c shutdown "$data" # ext4 has the same ioctl; neither data nor journal are flushed
  cp --sparse=always "$work/disk-$1" "$work/disk-$1.cut"
  umount "$data"
  mv "$work/disk-$1.cut" "$work/disk-$1"
  mount_disk "$1" "$work/disk-$1"
}

# One shop on each kind of link loses its power when half of the image has come. Headers and repeated packets take 0.06 of
# the 0.1 that is allowed, and up to 0.6 MiB are in transit, so an image of 12 MiB would sometimes miss the bound.
case_power_cut() {
  local shop size=$((24 << 20)) crossed
  local -A crossed_at_cut=()
  for shop in "${power_cut_shops[@]}"; do
    release "own/shop-$shop" 3 "$size"
    expect "shop-$shop downloads" await 120 has_received "$shop" "$((size / 2))"
    kill -KILL "${pid[shop-$shop]}"
    crossed_at_cut[$shop]=$(ratio "$(sent_to "$shop")" "$size")
    end "shop-$shop" KILL || true
    drop_unsynced "$shop"
    start_shop "$shop"
    expect_complete 180 "$shop" "own/shop-$shop"
    crossed=$(ratio "$(sent_to "$shop")" "$size")
    say "  shop-$shop, ${link_kinds[shop]}: cut at ${crossed_at_cut[$shop]} times the bytes; $crossed in the end"
    expect "shop-$shop is cut in mid-download" judge_limit "${crossed_at_cut[$shop]}" '<=' 0.9
    expect "at most 1.1 times the bytes cross to shop-$shop" judge_limit "$crossed" '<=' 1.1
  done
}

case_cut_link() {
  local size=$((12 << 20)) old since crossed
  old=$(tag_at 2 own/shop-2)
  release own/shop-2 3 "$size"
  expect "the shop downloads" await 60 has_received 2 "$((size / 2))"
  ip -n "$lab-core" link set to2 down
  since=$SECONDS
  expect "the shop says disconnected" within 150 shop_says 2 disconnected
  expect "the shop serves the old image" serves_image 2 own/shop-2 "$old"
  expect "the centre does not count the shop as complete" centre_says 2 copying
  say "  disconnected after $((SECONDS - since)) s"
  ip -n "$lab-core" link set to2 up
  since=$SECONDS
  expect_complete 330 2 own/shop-2 # retries are at most five minutes apart
  crossed=$(ratio "$(sent_to 2)" "$size")
  say "  complete $((SECONDS - since)) s after the link's return; $crossed times the bytes"
  expect "the download continues where it was" judge_limit "$crossed" '<=' 1.1
}

# Another program leaves 1 MiB of the disk of shop 3 free, and later frees the rest.
case_full_disk() {
  local size=$((4 << 20)) disk=$work/data/h5 old
  old=$(tag_at 3 own/shop-3)
  fallocate -l "$(($(df -B1 --output=avail "$disk" | tail -n 1) - (1 << 20)))" "$disk/other"
  release own/shop-3 1 "$size"
  expect "the shop says disk_full" within 90 shop_says 3 failing disk_full
  expect "the centre says disk_full" within 60 centre_says 3 failing disk_full
  expect "the shop serves the old image" serves_image 3 own/shop-3 "$old"
  say "  $(sent_to 3) bytes crossed while the disk was full"
  rm "$disk/other"
  expect_complete 330 3 own/shop-3
}

is_quiet() { # SHOP: next to nothing crosses its link for three seconds
  local sent
  sent=$(sent_to "$1")
  sleep 3
  (($(sent_to "$1") - sent < 20000))
}

case_revoked() {
  local size=$((12 << 20)) old
  old=$(tag_at 4 own/shop-4)
  release own/shop-4 1 "$size"
  expect "the shop downloads" await 60 has_received 4 "$((size / 20))"
  centre edge remove shop-4 >/dev/null
  expect "the shop says revoked" within 30 shop_says 4 revoked
  expect "the download ends" within 30 is_quiet 4
  say "  the download ended at $(ratio "$(sent_to 4)" "$size") times the bytes"
  expect "the download ends early" judge_limit "$(sent_to 4)" '<=' "$((size * 9 / 10))"
  expect "the shop serves the old image" serves_image 4 own/shop-4 "$old"
  expect "the reusable token does not enrol the shop again" shop_says 4 revoked
  centre edge add shop-4 --allow 'pos/**' --allow 'own/**' >"$work/token-4"
  expect_complete 330 4 own/shop-4
}

# The disk of shop 8 is copied to a second machine. The centre notices when both report after a minute side by side.
case_cloned() {
  end shop-8
  cp -a "$work/data/h10" "$work/data/h11"
  start_shop 8
  start_shop "$clone"
  expect "the original follows" within 90 shop_says 8 complete
  expect "the clone follows" within 90 shop_says "$clone" complete
  sleep 65
  release own/shop-8 1 "$small_image"
  expect "the centre says cloned" within 30 centre_says 8 cloned
  kill_shop 8
  kill_shop "$clone"
  rm -rf "$work/data/h10" "$work/data/h11"
  centre edge add shop-8 --replace >"$work/token-8"
  start_shop 8
  expect "the shop is complete with an empty disk and a new token" within 120 centre_says 8 complete
}

# window_around HOURS: the two hours around the time that many hours from now.
window_around() { say "$(date -u -d "$(($1 - 1)) hours" +%H:%M)-$(date -u -d "$(($1 + 1)) hours" +%H:%M)"; }
status_warns() { curl_at "$1" /flotilla/v1/status | grep -qF -- "$2"; }

# The clock is a day and six hours ahead, so that the shop's time of day is wrong too. Then it is a day behind, which is before the
# centre's certificate was issued.
case_wrong_clock() {
  local old
  old=$(tag_at 7 own/shop-7)
  centre edge set shop-7 --window "$(window_around 6)" >/dev/null
  kill_shop 7
  start_shop 7 "$leap" -run 30h
  expect "the status warns of the clock" within 90 status_warns 7 "differs from the centre's"
  release own/shop-7 1 "$small_image"
  expect "the window is closed by the centre's clock" within 60 centre_says 7 waiting
  expect "the shop serves the old image" serves_image 7 own/shop-7 "$old"
  centre edge set shop-7 --window "$(window_around 0)" >/dev/null
  expect_complete 60 7 own/shop-7
  centre edge set shop-7 --window '' >/dev/null
  kill_shop 7
  start_shop 7 "$leap" -run -24h
  expect "the shop blames its clock for the certificate" within 90 shop_says 7 disconnected "set the clock"
  expect "the shop serves with a clock that is behind" serves_image 7 own/shop-7 "$image"
  kill_shop 7
  start_shop 7
  expect_complete 90 7 own/shop-7
}

# The centre is lost, and a new one gets a backup from before the last release.
case_restored() {
  local shop host old
  old=$(tag_at 1 pos/till)
  centre backup "$work/backup.tar" >/dev/null
  release pos/till 1 "$small_image"
  expect "all shops get the last release" centre where pos/till:stable --site 'shop-*' --wait 90s
  for host in h0 h1 h2; do end "$host" KILL || true; done
  rm -rf "$work"/data/h[012]
  start_centre
  centre restore --yes "$work/backup.tar" >/dev/null
  for shop in "${shops[@]}"; do
    expect "shop-$shop says held" within 330 shop_says "$shop" held
    expect "the centre says that shop-$shop is held" within 60 centre_says "$shop" held
    expect "shop-$shop keeps the last release" serves_image "$shop" pos/till "$image"
  done
  centre edge resume 'shop-*' >/dev/null
  image=$old
  for shop in "${shops[@]}"; do expect_complete 90 "$shop" pos/till; done
}

requests_of() { grep "^$(address "$(host_of "$1")") " "$work/requests"; }
count_waits() { requests_of "$1" | awk '$2 == 204 && $3 > 45 { n++ } END { print n + 0 }'; }
count_requests() { requests_of "$1" | awk '$5 ~ "/edge/report$" { reports++ } END { print NR, reports + 0 }'; }
has_waited() { (($(count_waits "$1") >= $2)); }

# sample_link SHOP POLLS: once the shop has made so many full polls, prints the time, the bytes of both directions, its requests,
# and the reports among them.
sample_link() {
  until has_waited "$1" "$2"; do sleep 2; done
  sleep 4 # for the next request and its acknowledgement
  say "$EPOCHREALTIME $(($(wire "$lab-core" "to$1") + $(wire "$lab-core" "from$1"))) $(count_requests "$1")"
}

# measure_polls SHOP: samples the link at the same phase of two polls that are $polls apart.
measure_polls() {
  local first=$(($(count_waits "$1") + 1))
  sample_link "$1" "$first"
  sample_link "$1" "$((first + polls))"
}
has_samples() { (($(wc -l <"$work/polls-$1.log") >= $2)); }

# expect_idle COMMAND SHOP...: while the command repeats, the shops only poll, and report once in each full hour, at
# 100 bit/s at most.
expect_idle() {
  local shop polls=${EDGE_POLLS:-6} polls_per_hour=72 bits requests reports deadline
  deadline=$((SECONDS + (polls + 3) * 55))
  for shop in "${@:2}"; do : >"$work/polls-$shop.log" && spawn "polls-$shop" measure_polls "$shop"; done
  for shop in "${@:2}"; do
    until has_samples "$shop" 2 || ((SECONDS > deadline)); do "$1" && sleep 5; done
    end "polls-$shop" KILL || true
    read -r bits requests reports < <(awk 'NR == 2 { printf "%.1f %d %d", ($2 - b) * 8 / ($1 - t), $3 - n, $4 - r }
      { t = $1; b = $2; n = $3; r = $4 } END { print "" }' "$work/polls-$shop.log")
    say "  shop-$shop, ${link_kinds[shop]}: ${bits:-unknown} bit/s, ${requests:-unknown} requests in $polls polls"
    expect "shop-$shop costs at most 100 bit/s" judge_goal "$bits" '<=' 100
    expect "shop-$shop only polls and reports" equal "$((requests - reports))" "$polls"
    expect "shop-$shop reports once in each full hour" equal "$reports" "$((polls / polls_per_hour))"
  done
}

case_idle() { expect_idle true "${shops[@]}"; }

# change_others changes a tag, the settings and the pins of shop 8, a tag that all shops may pull but none holds, and the set of sites.
change_others() {
  changes=$((changes + 1))
  release own/shop-8 1 "$small_image" &&
    repository=pos/till push_image "test-$changes" 1 "$small_image" &&
    centre edge set shop-8 --budget "$((100 + changes))GiB" >/dev/null &&
    centre pin add --site shop-8 --repo pos/till --tag "test-$changes" >/dev/null &&
    centre edge add "kiosk-$changes" --allow 'pos/**' >/dev/null || misses+=("round $changes of changes succeeds")
  sleep 10
}

case_unconcerned() {
  local changes=0
  expect_idle change_others "${shops[@]:0:7}"
  say "  $changes rounds of changes"
  expect_complete 60 8 own/shop-8
}

# open_shops starts the centre, and enrols all shops with one token. Each holds a common image and one of its own.
open_shops() {
  local shop host delay jitter down up queue mtu lost
  lab_up
  # The router solicitations of all hosts would cross every link.
  for host in core "${hosts[@]}"; do on "$host" sysctl -qew net.ipv6.conf.all.disable_ipv6=1; done
  authority ca
  certificate ca registry serverAuth "IP:$(address h0)"
  start_centre
  start_nginx
  openssl rand -hex 16 >"$work/password"
  centre user add ann --admin --password-stdin <"$work/password" >/dev/null
  asking=(-u "ann:$(<"$work/password")")
  centre edge token add shops --names 'shop-*' --uses 20 --allow 'pos/**' --allow 'own/**' >"$work/token-$clone"
  centre pin add --site 'shop-*' --repo 'pos/**' --tag stable >/dev/null
  release pos/till 1 "$small_image"
  mkdir "$work/data/h5"
  mount -t tmpfs -o size=512m tmpfs "$work/data/h5"
  for shop in "${power_cut_shops[@]}"; do format_disk "$shop"; done
  for shop in "${shops[@]}"; do
    centre pin add --site "shop-$shop" --repo "own/shop-$shop" --tag stable >/dev/null
    release "own/shop-$shop" 1 "$small_image"
    cp "$work/token-$clone" "$work/token-$shop"
    start_shop "$shop"
  done
  for shop in "${shops[@]}"; do
    within 180 centre_says "$shop" complete || die "shop-$shop does not become complete; $(tail -n 5 "$work/shop-$shop.log")"
  done
}

for name in "${cases[@]}"; do declare -F "case_$name" >/dev/null || die "there is no case $name"; done
need_namespaces
for command in curl jq openssl nginx ps/procps mkfs.ext4/e2fsprogs xfs_io/xfsprogs; do
  need "${command%/*}" "${command#*/}" || die "$command does not install"
done
link_tools || die "cannot install what builds links"
[[ -n ${FLOTILLA:-} && -n ${LEAP:-} ]] || build_all
open_shops
for name in "${cases[@]}"; do
  misses=() began=$SECONDS
  say "$name"
  "case_$name"
  if ((${#misses[@]} == 0)); then
    passed=$((passed + 1))
    say "ok $name ($((SECONDS - began)) s)"
  else
    failed=$((failed + 1))
    printf "FAIL $name: expected that %s\n" "${misses[@]}"
    centre edge list 'shop-*' || true
  fi
done
say "edge: $passed passed, $failed failed"
((failed == 0))
