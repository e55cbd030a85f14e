#!/usr/bin/env bash
# Runs the README, the guides and SECURITY.md as printed, on machines with a real systemd; lib-pages.sh says how. GUIDES names the pages
# to run. "make kube" runs edge-cluster.md, tour.sh the console blocks of the README and of the tour, and systemd.sh the upgrades.
#
# Debian's distribution, with TLS and passwords, stands in for Harbor. In place of cron and Prometheus, this script runs the command
# of the crontab, and asks the targets for their metrics.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"
# shellcheck source=deploy/test/release/lib-pages.sh
source "$root/deploy/test/release/lib-pages.sh"

# start_harbor: starts the reader's own registry, with the accounts and images that keep-your-registry.md requires.
start_harbor() {
  local service image
  certificate hub-authority harbor serverAuth DNS:harbor.example
  htpasswd -Bbc "$lab/htpasswd" builder builder-password
  htpasswd -Bb "$lab/htpasswd" flotilla mirror-password
  cat >"$lab/harbor.yaml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: $lab/harbor/data}}
auth: {htpasswd: {realm: harbor, path: $lab/htpasswd}}
http: {addr: ":443", tls: {certificate: $work/harbor.crt, key: $work/harbor.key}}
END
  spawn harbor-registry on harbor "$old_registry" serve "$lab/harbor.yaml"
  await 60 on workstation docker login harbor.example --username builder --password builder-password
  for service in till pay; do
    for image in alpine:v1 alpine:stable busybox:v2; do
      on workstation skopeo copy --quiet "oci:$work/${image%:*}:v1" "docker://harbor.example/pos/$service:${image#*:}"
    done
  done
  say mirror-password >"$lab/workstation/home/registry/harbor.password"
}

# check_crontab MACHINE: the guide's crontab adds a second snapshot, with only the variables that the file sets.
check_crontab() {
  local script
  script=$(on "$1" sed -E 's/^[A-Z_]+=/export &/; s/^([0-9*]+ ){5}root //' /etc/cron.d/flotilla-backup)
  on "$1" sh -ec "$script"
  equal "$(on "$1" find /mnt/backup/registry/snapshots -mindepth 1 -maxdepth 1 | wc -l)" 2
}

# check_targets PAGE: the page's configuration of Prometheus has a target for each node, and each has metrics.
check_targets() {
  local targets target
  mapfile -t targets < <(sed -n '/- targets:/p' "$root/$1" | grep -oE '[a-z0-9.-]+:[0-9]+')
  equal "${#targets[@]}" "${#registry[@]}"
  for target in "${targets[@]}"; do on workstation curl -sSf "http://$target/metrics" | grep -c '^flotilla_'; done
}

# check_silent_zone MACHINE...: while these machines drop all packets, a command with --ca reaches another address within 5 s.
check_silent_zone() {
  local name
  for name; do on "$name" iptables -I INPUT -i eth0 -j DROP; done
  say 'timeout 5 flotilla images' >"$lab/query"
  await 60 run_block workstation "$lab/query" # the others may have to elect a leader first
  for name; do on "$name" iptables -D INPUT -i eth0 -j DROP; done
}

# start_anonymous_uploads MACHINE...: a client without a login tries to upload at each, until the machines are powered off.
start_anonymous_uploads() {
  local name urls=()
  for name; do urls+=({"https://$name.example","http://$name.example:5000"}/v2/app/blobs/uploads/); done
  # shellcheck disable=SC2016 # the machine's shell expands these
  spawn anonymous on hub bash -c 'while sleep 0.2; do curl -ks -m 1 -X POST -w "%{stderr}%{http_code}\n" "$@" >/dev/null; done 2>"$0"' \
    "$lab/anonymous" "${urls[@]}"
}

# check_anonymous_uploads: that client has met closed ports, nodes that wait and nodes that ask for a login, and nothing else.
check_anonymous_uploads() {
  sort "$lab/anonymous" | uniq -c
  equal "$(grep -E '^[0-9]{3}$' "$lab/anonymous" | sort -u | xargs)" '000 401 503'
  findings+="; 0 of $(grep -cE '^(401|503)$' "$lab/anonymous") answered anonymous uploads accepted"
}

# check_silent_nodes FLAGS...: with the file that mirror config writes, containerd pulls while each node in turn drops all packets.
# The client resolves the hosts, and is of version 2, because Debian's ignores dial_timeout.
check_silent_nodes() {
  local name started ctr=(on workstation timeout 120 "$(tool ctr)" --address /run/containerd/containerd.sock)
  type_on workstation "flotilla mirror config containerd --registry docker.io --only --write --username admin --password-stdin $* <admin.password"
  on workstation grep -E '^(server|.host|.*dial_timeout)' /etc/containerd/certs.d/docker.io/hosts.toml
  findings+="; pulls${*:+ with $*} beside the silent"
  for name in '' "${registry[@]}"; do # the first pull fills the mirror
    await 120 holds 'all(.members[]; .state == "up")' status
    [[ -z $name ]] || on "$name" iptables -I INPUT -i eth0 -j DROP
    started=$SECONDS
    "${ctr[@]}" content fetch --hosts-dir /etc/containerd/certs.d docker.io/library/alpine:latest >/dev/null
    [[ -z $name ]] || findings+=" $name $((SECONDS - started)) s"
    "${ctr[@]}" images rm --sync docker.io/library/alpine:latest
    equal "$("${ctr[@]}" content ls --quiet)" ''
    [[ -z $name ]] || on "$name" iptables -D INPUT -i eth0 -j DROP
  done
}

# check_length GOAL FIRST LAST: thin-links.md has at most so many commands from the first that begins with FIRST to the next that
# begins with LAST. A pin does not count, because it selects images and sets up no machine.
check_length() {
  local count
  count=$(sed -n "/^$2/,/^$3/{p;/^$3/q}" "$lab/blocks-thin-links.md"/* | grep -cvE '^(#|$|flotilla pin )')
  ((count <= $1)) || { say "$count commands until $3, want at most $1" && return 1; }
  findings+="; $count commands until $3"
}

guide_readme() {
  boot_machines workstation
  start_docker workstation
  enter_clone workstation
  run_page README.md
}

guide_getting-started() {
  local name
  boot_machines a b c
  start_docker a c
  for name in a b c; do on "$name" install "$flotilla" /usr/local/bin/flotilla; done
  run_page docs/guides/getting-started.md '## Linux packages'
}

guide_datacenters() {
  registry=({berlin,lisbon,oslo}-{1,2})
  boot_machines workstation "${registry[@]}"
  start_docker workstation
  enter_clone workstation
  run_page docs/guides/datacenters.md
  check_crontab oslo-1
  check_targets docs/guides/datacenters.md
  check_silent_zone berlin-1 berlin-2
  local healthy='([.members[] | select(.state == "up").zone] | [length, (unique | length)]) == [6, 3] and all(.warnings[]?; .severity == "info")'
  await 120 holds "$healthy" status || { run_block workstation "$lab/query" && return 1; }
}

guide_thin-links() {
  boot_centre shop-1 shop-2 ship-1
  start_docker shop-1 ship-1
  on ship-1 ip link set eth0 down
  run_page docs/guides/thin-links.md
  check_crontab hq-3
  check_targets docs/guides/thin-links.md
  check_length 8 'sudo apt install' 'flotilla login' # which follows docker login
  check_length 4 'flotilla edge token add' 'flotilla install'
  holds '[.sites[].state] == ["complete", "complete", "complete"]' edge list
}

guide_keep-your-registry() {
  local repo
  need htpasswd apache2-utils
  unpack_old_registry
  boot_centre harbor shop-1
  start_centre
  start_docker shop-1
  start_harbor
  run_page docs/guides/keep-your-registry.md
  on shop-1 ip link set eth0 down
  on shop-1 systemctl restart flotilla
  for repo in harbor.example/pos/till pos/till pos/pay; do check_pull shop-1 "127.0.0.1:5000/$repo:stable" busybox; done
}

# serves_current_certificate MACHINE: its node presents the certificate of the workstation's directory.
serves_current_certificate() {
  on workstation openssl s_client -connect "$1.example:443" </dev/null | openssl x509 | cmp - "$lab/workstation/home/registry/tls.crt"
}

guide_init() {
  local page=docs/guides/operate/init.md name
  install ctr
  boot_centre hq-4
  for name in hq-{1,2,3,4}; do on "$name" sed -i "s/.* $name.example/127.0.1.1 $name.example/" /etc/hosts; done # as Debian's installer does
  start_anonymous_uploads hq-{1,2,3,4}
  start_centre
  equal "$(on hq-1 stat -c %U:%G:%a /var/lib/flotilla/mesh.secret /etc/flotilla/{tls.key,initial.yaml,ca.crt} | xargs)" \
    'flotilla:flotilla:600 root:flotilla:640 root:flotilla:640 root:flotilla:644'

  type_on workstation 'flotilla upstream add docker.io --expect-login'
  check_silent_nodes
  check_silent_nodes --node https://registry.example # as with a certificate for only that name

  run_page "$page" '## Replacing a node'
  on hq-1 systemctl stop flotilla
  on hq-1 find /var/lib/flotilla -mindepth 1 -delete
  await 120 holds 'any(.members[]; .state == "down")' status
  run_page "$page" '' '## Replacing a node'
  for name in hq-{1,2,3,4}; do await 60 serves_current_certificate "$name"; done
  await 120 holds '[.members[].state] == ["up", "up", "up", "up"] and all(.warnings[]?; .severity == "info")' status
  check_anonymous_uploads
}

# The table of init.md: IPv6 addresses in place of names, with zones and a witness, in reverse order and with a strict umask.
guide_init-addresses() {
  local name
  boot_machines workstation a b c
  on workstation ip address add fd77::9/64 dev eth0 nodad
  on workstation install "$flotilla" /usr/local/bin/flotilla
  type_on workstation 'flotilla init fd77::b a=fd77::a@berlin b=fd77::b@lisbon --witness c=fd77::c'
  for name in c b a; do
    on "$name" ip -4 address flush dev eth0
    on "$name" ip address add "fd77::$name/64" dev eth0 nodad
    on "$name" dpkg -i "$deb"
    type_on "$name" "umask 077; flotilla install --start $lab/workstation/home/$name.flotilla"
  done
  await 60 type_on workstation "flotilla login 'https://[fd77::b]' --ca ca.crt --username admin --password-stdin <admin.password"
  await 60 holds '[.members[] | select(.state == "up").zone] | sort == ["berlin", "lisbon", "witness"]' status
}

guide_by-hand() {
  local name
  registry=(hq-{1,2,3})
  boot_machines workstation "${registry[@]}" shop-1
  for name in workstation "${registry[@]}" shop-1; do on "$name" dpkg -i "$deb"; done
  authority ca
  certificate ca tls serverAuth DNS:registry.example,DNS:hq-1.example,DNS:hq-2.example,DNS:hq-3.example
  cp "$work"/{ca.crt,tls.crt,tls.key} "$lab/workstation/home/"
  start_anonymous_uploads "${registry[@]}"
  run_page docs/guides/operate/by-hand.md
  await 60 holds '[.sites[].state] == ["empty"]' edge list
  check_anonymous_uploads
}

# The page's backup and restore end in a pull from every node of a mesh of "flotilla init". The version stays the same.
guide_upgrading() {
  local page=docs/guides/operate/upgrading.md login name
  boot_centre
  start_centre
  login=ci:$(<"$lab/workstation/home/registry/ci.secret")
  local push=(on workstation skopeo copy --quiet --dest-tls-verify=false --dest-creds "$login")
  "${push[@]}" "oci:$work/alpine:v1" docker://registry.example/pos/till:stable
  await 120 holds 'all(.warnings[]?; .severity == "info")' status
  run_where_printed "$(find_block "$page" '^flotilla backup')"
  "${push[@]}" "oci:$work/busybox:v1" docker://registry.example/pos/till:stable
  run_page "$page" '## Sites' '### After the level has risen'

  # Two nodes suffice for the restore, so the third may still be joining.
  for name in "${registry[@]}"; do
    await 30 on "$name" curl -skf https://127.0.0.1/readyz
    check_pull workstation "$name.example/pos/till:stable" alpine --src-creds "$login"
  done
}

# start_two_zones: starts a mesh of "flotilla init" with "survive zone", whose zone a has the quorum.
start_two_zones() {
  local name
  registry=({a,b}{1,2})
  boot_machines workstation "${registry[@]}"
  for name in workstation "${registry[@]}"; do on "$name" dpkg -i "$deb"; done
  type_on workstation 'flotilla init registry.example a{1,2}.example@a b{1,2}.example@b'
  for name in "${registry[@]}"; do on "$name" flotilla install --start "$lab/workstation/home/$name.flotilla"; done

  await 60 type_on workstation 'flotilla login https://registry.example --ca ca.crt --username admin --password-stdin <admin.password'
  await 60 type_on workstation 'flotilla settings set survive zone'
  await_two_zones 'all(.warnings[]?; .severity == "info")'
}

# await_two_zones FILTER: all four nodes are up, zone a has the quorum, no blob is in one zone only, and the filter holds.
await_two_zones() {
  local whole='[.members[].state] == ["up", "up", "up", "up"] and [.zoneStatus[].onlyHere] == [0, 0]'
  local leads='([.members[] | select(.zone == "a").role] | sort) == ["leader", "voter"] and (.votesMoving | not)'
  await 120 status_at b1 "$whole and $leads and $1" || { read_status b1 && return 1; }
}

# read_status MACHINE FLAGS...: prints the status that root gets on that machine. The command exits with 1 if the mesh has a problem.
read_status() { on "$1" flotilla status "${@:2}" || (($? == 1)); }

# status_at MACHINE FILTER: the filter of jq is true of that status.
status_at() { equal "$(read_status "$1" --json | jq "$2")" true; }

# print_lost_block MACHINE: prints the last error with which the node has exited, if that names a block and the way back.
print_lost_block() { on "$1" journalctl --unit flotilla --output cat | grep '^flotilla: .*block.*--rejoin' | tail -n 1; }

# fail_over_as_printed PAGE: runs the page's command, and adds its lines about broken images to $lab/broken.
fail_over_as_printed() {
  confirm_where_printed "$(find_block "$1" 'flotilla failover --to b')"
  grep '^broken ' "$lab/screen" >>"$lab/broken"
}

# The page, there and back, twice: zone a first loses its power, and then only its link, while it blocks an image.
guide_failover() {
  local page=docs/guides/operate/failover.md login name began digest
  start_two_zones
  login=admin:$(<"$lab/workstation/home/admin.password")
  local push=(on workstation skopeo copy --quiet --dest-tls-verify=false --dest-creds "$login" --preserve-digests)
  "${push[@]}" "oci:$work/alpine:v1" docker://a1.example/team/app:v1

  cut_power a1 a2
  for name in b1 b2; do await 60 status_at "$name" '.leader == null'; done
  read_status b1
  began=$SECONDS
  fail_over_as_printed "$page"
  "${push[@]}" "oci:$work/busybox:v1" docker://b2.example/team/app:v2
  findings+="; a push $((SECONDS - began)) s after the command"
  for name in b1 b2; do check_pull workstation "$name.example/team/app:v1" alpine --src-creds "$login"; done

  # Only the leader's way back needs a command. A push that zone a lacks must reach it.
  power_on a1 a2
  await 120 status_at b1 '[.members[].state] == ["up", "up", "up", "up"]'
  run_where_printed "$(find_block "$page" 'main-zone a')"
  await_two_zones 'all(.warnings[]?; .severity == "info")'
  for name in a1 a2; do check_pull workstation "$name.example/team/app:v2" busybox --src-creds "$login"; done

  for name in a1 a2; do on "$name" iptables -I INPUT -s b1.example,b2.example -j DROP; done
  for name in a1 a2; do on "$name" iptables -I OUTPUT -d b1.example,b2.example -j DROP; done
  for name in b1 b2; do await 60 status_at "$name" '.leader == null'; done
  digest=$(jq -r '.manifests[0].digest' "$work/alpine/index.json")
  on a1 flotilla block add "team/app@$digest" --reason 'made while cut off' || (($? == 1)) # zone b cannot confirm it
  fail_over_as_printed "$page"

  for name in a1 a2; do on "$name" iptables -F; done
  for name in a1 a2; do
    await 120 print_lost_block "$name"
    print_lost_block "$name"
  done
  for name in b1 b2; do await 60 status_at "$name" 'any(.warnings[]?; .code == "recovery-loss")'; done
  read_status b1
  confirm_where_printed "$(find_block "$page" 'flotilla recover --rejoin')"
  await_two_zones 'all(.warnings[]?; .severity == "info" or .code == "recovery-loss")'
  for name in "${registry[@]}"; do check_pull workstation "$name.example/team/app:v2" busybox --src-creds "$login"; done

  # Both previews and both results.
  equal "$(grep -cE '^broken +none' "$lab/broken")" 4
}

# change_secret_as_printed MACHINE...: runs the three rounds of SECURITY.md. The first machine creates the new secret.
change_secret_as_printed() {
  local name round
  run_block "$1" "$(find_block SECURITY.md '>new.secret')"
  for name in "${@:2}"; do cp "$lab/$1/home/"{old,new}.secret "$lab/$name/home/"; done

  for round in '^awk 1 old' '^awk 1 new' '^cat new'; do
    for name; do run_block "$name" "$(find_block SECURITY.md "$round")"; done
  done
}

# list_robots_with MACHINE FILE: runs a command there with the secret in that file of its home.
list_robots_with() {
  on "$1" flotilla robot list --server "https://$1.example" --ca /etc/flotilla/ca.crt --secret-file "$lab/$1/home/$2"
}

# open_kinds_are KINDS: "flotilla secret status" on hq-1 fails because of exactly these kinds of stolen values.
open_kinds_are() {
  local status
  ! status=$(on hq-1 flotilla secret status --json) || return 1
  equal "$(jq -r '[.open[].id | split("/")[0]] | unique | join(" ")' <<<"$status")" "$1"
}

# The recipes of SECURITY.md at the centre of thin-links.md, from which hq-3 is stolen.
guide_security() {
  local page=SECURITY.md login name
  boot_centre
  start_centre
  login=ci:$(<"$lab/workstation/home/registry/ci.secret")
  on workstation skopeo copy --quiet --dest-tls-verify=false --dest-creds "$login" "oci:$work/alpine:v1" docker://registry.example/pos/till:v1
  await 120 holds 'all(.warnings[]?; .severity == "info")' status

  cut_power hq-3
  await 120 status_at hq-1 '.leader != null and any(.members[]; .state == "down")'
  type_on hq-1 "$(sed 's/NODE/hq-3/' "$(find_block "$page" 'declare-theft')")"

  change_secret_as_printed hq-1 hq-2
  for name in hq-1 hq-2; do
    list_robots_with "$name" new.secret
    if list_robots_with "$name" old.secret; then return 1; fi
  done

  run_block hq-1 "$(find_block "$page" 'revoke-all')"
  await 120 open_kinds_are 'password tls-certificate tls-key'
  type_on hq-1 'head -c 24 /dev/urandom | base64 | flotilla user rotate admin --password-stdin'
  login=ci:$(on hq-1 flotilla robot rotate ci)
  on hq-1 flotilla secret accept tls-certificate tls-key
  await 120 run_block hq-1 "$(find_block "$page" '^flotilla secret status')"
  for name in hq-1 hq-2; do check_pull workstation "$name.example/pos/till:v1" alpine --src-creds "$login"; done

  cp "$lab/hq-1/home/new.secret" "$lab/workstation/home/registry/mesh.secret"
  type_on workstation 'flotilla init'
}

read -ra guides <<<"${GUIDES:-readme getting-started datacenters thin-links keep-your-registry init init-addresses by-hand upgrading failover security}"
for name in "${guides[@]}"; do declare -F "guide_$name" >/dev/null || die "there is no guide $name"; done
((EUID == 0)) || { say "guides: SKIPPED: needs root" && exit 0; }
prepare_pages
for name in "${guides[@]}"; do try "$name" run_case "$name" "guide_$name"; done
say "guides: $passed passed, $failed failed"
((failed == 0))
