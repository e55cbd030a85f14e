# shellcheck shell=bash
# The case "metered" of edge.sh: a shop on a satellite link is a ship, with a second route for its time in port. Both routes
# have the same addresses, so connections outlast a change, which is the worst case for the satellite. The hook is that of
# docs/guides/thin-links.md, with a shorter lease.
# shellcheck disable=SC2154 # edge.sh sets the variables

ship=5
ship_lease=15 # seconds

# add_port_route joins the ship and the centre by a link of 8 Mbit/s, which nothing uses yet.
add_port_route() {
  local host
  ip -n "$lab-h0" link add wlan0 type veth peer name wlan0 netns "$lab-$(host_of "$ship")"
  for host in h0 "$(host_of "$ship")"; do
    ip -n "$lab-$host" link set wlan0 up
    shape "$lab-$host" wlan0 8
  done
}

# use_route DEVICE: wlan0 in port, and eth0 at sea.
use_route() {
  local host
  host=$(host_of "$ship")
  ip -n "$lab-$host" route replace default dev "$1"
  ip -n "$lab-$host" route replace "$(address h0)" dev "$1" src "$(address "$host")"
  ip -n "$lab-h0" route replace "$(address "$host")" dev "$1" src "$(address h0)"
}

install_hook() {
  mkdir -p "$work/hook"
  ln -sf "$flotilla" "$work/hook/flotilla"
  sed -n '\|^cat >/usr/local/sbin/flotilla-link|,/^END$/p' "$root/docs/guides/thin-links.md" |
    sed -e '1d; $d' -e "s/--for 2m/--for ${ship_lease}s/" >"$work/hook/flotilla-link"
  chmod +x "$work/hook/flotilla-link"
}

# run_hook has as few variables as a unit of systemd.
run_hook() {
  local host
  host=$(host_of "$ship")
  on "$host" env -i PATH="$work/hook:$PATH" FLOTILLA_SERVER=http://127.0.0.1:5000 FLOTILLA_SECRET_FILE="$work/data/$host/mesh.secret" \
    "$work/hook/flotilla-link"
}
repeat_hook() { while run_hook; do sleep 5; done; }
link_is() { command_at "$(host_of "$ship")" edge link | grep -q "^$1"; }

count_satellite() { say "$(($(wire "$lab-core" "to$ship") + $(wire "$lab-core" "from$ship")))"; }
count_port() { say "$(($(wire "$lab-h0" wlan0) + $(wire "$lab-$(host_of "$ship")" wlan0)))"; }
port_has_carried() { (($(count_port) >= $1)); }

case_metered() {
  local size=$((16 << 20)) old model at_release at_sea at_end crossed down
  link_set "${link_kinds[ship]}"
  add_port_route
  install_hook

  release own/model 1 "$small_image"
  old=$image
  release own/model 1 "$small_image"
  centre pin add --site "shop-$ship" --repo own/model --tag stable >/dev/null
  expect_complete 60 "$ship" own/model
  centre pin add --site "shop-$ship" --repo own/model --tag stable --wait-for-unmetered 30d >/dev/null
  centre edge set "shop-$ship" --budget 1GiB/month >/dev/null
  expect "the hook runs at sea" run_hook
  expect "the link is metered at sea" link_is metered

  # The ship has never had the image that this recall brings back.
  centre block add "own/model@$image" --reason 'wrong answers' --rollback >/dev/null
  image=$old
  expect_complete 60 "$ship" own/model

  at_release=$(count_satellite)
  release own/model 1 "$size"
  model=$image
  release "own/shop-$ship" 1 2000
  expect "the fix arrives at sea" within 60 has_tag "$ship" "own/shop-$ship" "$image"
  expect "the centre says why the ship waits" within 60 centre_says "$ship" waiting 'waits for an unmetered link'
  expect "the ship serves the old model" serves_image "$ship" own/model "$old"
  crossed=$(($(count_satellite) - at_release))
  say "  at sea, $crossed bytes crossed for the model and the fix"
  expect "the satellite carries under 50 KB" judge_limit "$crossed" '<=' 50000

  use_route wlan0
  expect "a lease begins in port" command_at "$(host_of "$ship")" edge link unmetered --for 2m
  expect "the ship downloads in port" within 30 port_has_carried "$((size / 8))"
  kill_shop "$ship"
  start_shop "$ship"
  expect "the download continues after a restart, without the hook" within 60 port_has_carried "$(($(count_port) + size / 8))"

  # The hook dies right after a renewal, and the ship sails at once.
  expect "the hook runs in port" run_hook
  expect "the link is unmetered in port" link_is unmetered
  use_route eth0
  at_sea=$(count_satellite)
  expect "the lease ends" within "$((ship_lease + 5))" link_is metered
  at_end=$(count_satellite)
  expect "the download ends" within 30 is_quiet "$ship"
  expect "the ship waits again" within 30 shop_says "$ship" waiting 'waits for an unmetered link'
  crossed=$(($(count_satellite) - at_sea))
  say "  with a dead hook, $crossed bytes crossed at sea, $(($(count_satellite) - at_end)) of them after the lease"
  expect "the satellite carries at most one lease's worth" judge_limit "$crossed" '<=' "$((ship_lease * down * 1000 / 8))"
  expect "the ship still serves the old model" serves_image "$ship" own/model "$old"

  use_route wlan0
  spawn hook repeat_hook
  image=$model
  expect_complete 90 "$ship" own/model
  end hook KILL || true
  crossed=$(ratio "$(($(count_port) + $(count_satellite) - at_release))" "$size")
  say "  both routes have carried $crossed times the model's bytes, in both directions"
  expect "each port resumes the download" judge_limit "$crossed" '<=' 1.25

  use_route eth0
  expect "the hook ends the lease at sea" run_hook
  expect "the link is metered again" link_is metered
}
