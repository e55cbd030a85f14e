#!/usr/bin/env bash
# Runs the shell blocks of the README and of the guides as they are printed. Each machine of a page is a set of namespaces with its
# own /etc, /usr and /var, on a network that has no route to the outside. A block's first line, such as "# On a and b", says where it
# runs. GUIDES names the pages to run, and PACKAGES the output of "make packages". "make kube" runs edge-cluster.md, and
# tour.sh the console blocks of the README and of the tour.
#
# apt, the Debian package, Docker, containerd, OpenSSL and iptables are real. These are stand-ins:
#
#   systemctl, scp, sudo, make   the scripts in guides/, each of which says what it does instead
#   Docker Hub                   a node with the names of its hosts, and images of random content
#   Harbor                       Debian's distribution, with TLS and passwords
#   DNS, a USB drive             /etc/hosts, and a folder that all machines share
#   cron, Prometheus             this script runs the command of the crontab, and asks the targets for their metrics
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"

packages=${PACKAGES:-$root/bin/packages}
network=flotilla-guides-$$
machine_path=$root/deploy/test/release/guides:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
declare -A first_process=() # of each machine

# on MACHINE COMMAND...: runs a command with the files, network and processes of a machine.
on() {
  nsenter -t "${first_process[$1]}" -m -n -p -u env -i "PATH=$machine_path" "HOME=$lab/$1/home" "MACHINES=$lab" "${@:2}"
}

# boot_machine NAME ADDRESS: the machine ends with its first process, and its network and mounts end with it.
boot_machine() {
  local name=$1
  mkdir -p "$lab/$name/home"
  # shellcheck disable=SC2016 # the machine's shell expands these
  spawn "$name" unshare --mount --net --uts --pid --fork --kill-child --mount-proc bash -euc '
    hostname "$2"
    for folder in etc usr var; do
      mkdir "$1/$2/$folder" "$1/$2/$folder.work"
      mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$1/$2/$folder,workdir=$1/$2/$folder.work" "/$folder"
    done
    for folder in run mnt media var/lib/apt/lists; do mount -t tmpfs tmpfs "/$folder"; done
    mkdir /mnt/backup /media/usb
    mount --bind "$1/usb" /media/usb
    rm -f /etc/hosts /etc/resolv.conf /var/lib/man-db/auto-update # the last costs each installation ten seconds
    cp "$1/hosts" /etc/hosts
    cp "$3" /etc/ssl/certs/hub.pem
    touch "$1/$2/booted"
    while true; do sleep 3600; done' boot "$lab" "$name" "$work/hub-authority.crt"
  await 30 test -e "$lab/$name/booted" || die "$name did not start: $(tail -n 5 "$work/$name.log")"
  first_process[$name]=$(pgrep -P "${pid[$name]}")
  ip -n "$network" link add "to-${2##*.}" up master lan type veth peer eth0 netns "${first_process[$name]}"
  on "$name" ip -batch - <<END
address add $2/24 dev eth0
link set lo up
link set eth0 up
END
  [[ -z ${FLOTILLA:-} ]] || on "$name" install "$flotilla" /usr/local/bin/flotilla # precedes the package's in PATH
}

# boot_machines NAME...: also starts Docker Hub. The machines in $registry share the name registry.example.
boot_machines() {
  local names=(hub "$@") i
  mkdir -p "$lab/usb"
  ip netns add "$network"
  ip -n "$network" link add lan up type bridge
  {
    say "127.0.0.1 localhost"
    say "10.77.0.10 registry-1.docker.io"
    for i in "${!names[@]}"; do
      say "10.77.0.$((10 + i)) ${names[i]}.example ${names[i]}"
      [[ " ${registry[*]} " != *" ${names[i]} "* ]] || say "10.77.0.$((10 + i)) registry.example"
    done
  } >"$lab/hosts"
  for i in "${!names[@]}"; do boot_machine "${names[i]}" "10.77.0.$((10 + i))"; done
  start_hub
}

power_off_machines() {
  local name
  for name in "${!first_process[@]}"; do kill -KILL "${first_process[$name]}" || true; done
  for name in "${!pid[@]}"; do end "$name" KILL || true; done
  ip netns del "$network"
}

start_hub() {
  local image
  spawn hub-node on hub "$flotilla" serve --data "$lab/hub/data" --listen :443 --tls-cert "$work/hub.crt" --tls-key "$work/hub.key"
  await 60 on hub curl -sf --cacert "$work/hub-authority.crt" 'https://registry-1.docker.io/readyz?write'
  for image in alpine:latest alpine:3 busybox:latest; do
    on hub skopeo copy --quiet "oci:$work/${image%:*}:v1" "docker://registry-1.docker.io/library/$image"
  done
}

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

# start_docker MACHINE...: starts an engine on each.
start_docker() {
  local name
  for name; do
    spawn "$name-docker" on "$name" env "PATH=$PATH" dockerd --storage-driver vfs --iptables=false --bridge=none
  done
  for name; do await 90 on "$name" docker info || die "Docker did not start: $(tail -n 5 "$work/$name-docker.log")"; done
}

# enter_clone MACHINE: leaves the machine's shell in a clone in which "make build" and "make packages" have run.
enter_clone() {
  local clone=$lab/$1/home/flotilla
  mkdir -p "$clone/bin"
  ln -s "$root/Makefile" "$clone/"
  ln -s "$flotilla" "$clone/bin/flotilla"
  ln -s "$packages" "$clone/bin/packages"
  say "cd $clone" >"$lab/$1/session"
}

# run_block MACHINE FILE: runs a block in the machine's shell, whose directory and exported variables last from block to block.
run_block() {
  # shellcheck disable=SC2016 # the machine's shell expands these
  on "$1" timeout 900 bash -euo pipefail -c '
    cd
    [[ ! -e ../session ]] || source ../session
    set -v; source "$0"; set +v
    { export -p && printf "cd %q\n" "$PWD"; } >"$HOME/../session"' "$2"
}

# start_terminal MACHINE FILE: runs a block that ends with a node in the foreground, and waits as a reader does.
start_terminal() {
  spawn "$1-terminal" run_block "$@"
  await 60 on "$1" curl -sf 'http://127.0.0.1:5000/readyz?write' || { cat "$work/$1-terminal.log" && return 1; }
  if grep -q '^make run' "$2"; then
    await 60 grep -q 'export FLOTILLA' "$work/$1-terminal.log"
    grep -o 'export FLOTILLA.*' "$work/$1-terminal.log" >"$work/export-line"
  fi
}

# list_machines FILE: prints the machines that the first line of a block names.
list_machines() {
  local line
  line=$(head -n 1 "$1")
  case $line in
    '# On every node') say "${registry[*]}" ;;
    '# On your workstation'*) say workstation ;;
    '# On '*) sed 's/^# On //; s/,//g; s/ and / /' <<<"$line" ;;
    *) say workstation ;;
  esac
}

# run_page PAGE [END [START]]: runs the blocks of a page in order, between these headings, and fails with the first command that does.
run_page() {
  local block name first_line=0 last_line blocks=$lab/blocks-${1##*/} blocks_before=$blocks_run
  last_line=$(wc -l <"$root/$1")
  [[ -z ${2:-} ]] || last_line=$(grep -nxF "$2" "$root/$1" | cut -d : -f 1)
  [[ -z ${3:-} ]] || first_line=$(grep -nxF "$3" "$root/$1" | cut -d : -f 1)
  [[ -d $blocks ]] || write_blocks "$1" "$blocks"
  for block in "$blocks"/*; do
    ((10#${block##*/} > first_line)) || continue
    ((10#${block##*/} < last_line)) || break
    sed -i '/^flotilla dev /d' "$block" # tour.sh runs it, with the console blocks that use it
    if grep -q '^bin/flotilla upstream add' "$block"; then cat "$work/export-line" >>"$lab/workstation/session"; fi
    for name in $(list_machines "$block"); do
      say "== $1:$((10#${block##*/})) on $name, after $((SECONDS - started)) s"
      if grep -qE '^(make run|flotilla serve)' "$block"; then start_terminal "$name" "$block"; else run_block "$name" "$block"; fi
    done
    blocks_run=$((blocks_run + 1))
  done
  ((blocks_run > blocks_before))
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

# holds FILTER COMMAND...: the filter of jq is true of what a flotilla command prints at the workstation.
holds() {
  say "flotilla ${*:2} --json" >"$lab/query"
  run_block workstation "$lab/query" | jq -e "$1"
}

# check_silent_zone MACHINE...: while these machines drop all packets, a command with --ca reaches another address within 5 s.
check_silent_zone() {
  local name
  for name; do on "$name" iptables -I INPUT -i eth0 -j DROP; done
  say 'timeout 5 flotilla images' >"$lab/query"
  await 60 run_block workstation "$lab/query" # the others may have to elect a leader first
  for name; do on "$name" iptables -D INPUT -i eth0 -j DROP; done
}

# type_on MACHINE LINE: runs a line in the machine's shell.
type_on() {
  say "$2" >"$lab/typed"
  run_block "$1" "$lab/typed"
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
  local name started ctr=(on workstation timeout 120 "$(tool ctr)" --address /run/docker/containerd/containerd.sock)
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

# boot_centre MACHINE...: boots the machines of the centre of thin-links.md, and these.
boot_centre() {
  registry=(hq-{1,2,3})
  boot_machines workstation "${registry[@]}" "$@"
  start_docker workstation
  enter_clone workstation
}

start_centre() { run_page docs/guides/thin-links.md '## 3. Enrol the shops'; }

# check_pull MACHINE IMAGE LAYOUT FLAGS...: skopeo, which has no store, pulls the whole image. It has the layers of the layout in $work.
check_pull() {
  local folder
  folder=$(mktemp -d "$lab/pulled.XXXXXX")
  on "$1" skopeo copy --quiet --src-tls-verify=false "${@:4}" "docker://$2" "dir:$folder"
  equal "$(skopeo inspect --config "dir:$folder" | jq -c .rootfs)" "$(skopeo inspect --config "oci:$work/$3:v1" | jq -c .rootfs)"
}

# check_length GOAL FIRST LAST: thin-links.md has at most so many commands from the first that begins with FIRST to the next that
# begins with LAST. A pin does not count, because it selects images and sets up no machine.
check_length() {
  local count
  count=$(cat "$lab/blocks-thin-links.md"/* | sed -n "/^$2/,/^$3/{p;/^$3/q}" | grep -cvE '^(#|$|flotilla pin )')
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
    on "$name" dpkg -i "${debs[0]}"
    type_on "$name" "umask 077; flotilla install --start $lab/workstation/home/$name.flotilla"
  done
  await 60 type_on workstation "flotilla login 'https://[fd77::b]' --ca ca.crt --username admin --password-stdin <admin.password"
  await 60 holds '[.members[] | select(.state == "up").zone] | sort == ["berlin", "lisbon", "witness"]' status
}

guide_by-hand() {
  local name
  registry=(hq-{1,2,3})
  boot_machines workstation "${registry[@]}" shop-1
  for name in workstation "${registry[@]}" shop-1; do on "$name" dpkg -i "${debs[0]}"; done
  authority ca
  certificate ca tls serverAuth DNS:registry.example,DNS:hq-1.example,DNS:hq-2.example,DNS:hq-3.example
  cp "$work"/{ca.crt,tls.crt,tls.key} "$lab/workstation/home/"
  start_anonymous_uploads "${registry[@]}"
  run_page docs/guides/operate/by-hand.md
  await 60 holds '[.sites[].state] == ["empty"]' edge list
  check_anonymous_uploads
}

# The page's backup and its way back end in a pull from every node. The version stays the same: "make upgrade" changes versions.
guide_upgrading() {
  local page=docs/guides/operate/upgrading.md login name
  boot_centre
  start_centre
  login=ci:$(<"$lab/workstation/home/registry/ci.secret")
  local push=(on workstation skopeo copy --quiet --dest-tls-verify=false --dest-creds "$login")
  "${push[@]}" "oci:$work/alpine:v1" docker://registry.example/pos/till:stable
  grep '^ *flotilla backup' "$root/$page" >"$lab/backup-step" # run_page skips the blocks inside lists
  run_block hq-1 "$lab/backup-step"
  "${push[@]}" "oci:$work/busybox:v1" docker://registry.example/pos/till:stable
  run_page "$page"
  for name in "${registry[@]}"; do check_pull workstation "$name.example/pos/till:stable" alpine --src-creds "$login"; done
}

# run_guide NAME: runs in a shell of its own.
run_guide() {
  local started=$SECONDS
  lab=$work/$1 registry=() blocks_run=0 findings=''
  trap power_off_machines EXIT
  "guide_$1"
  say "ran $blocks_run blocks in $((SECONDS - started)) s$findings" >"$work/summary"
}

read -ra guides <<<"${GUIDES:-readme getting-started datacenters thin-links keep-your-registry init init-addresses by-hand upgrading}"
for name in "${guides[@]}"; do declare -F "guide_$name" >/dev/null || die "there is no guide $name"; done
((EUID == 0)) || { say "guides: SKIPPED: needs root" && exit 0; }
for name in ip/iproute2 iptables pgrep/procps curl jq openssl skopeo make; do need "${name%/*}" "${name#*/}"; done
install docker
debs=("$packages"/flotilla_*_amd64.deb)
[[ -e ${debs[0]} ]] || die "$packages has no package for amd64: run \"make packages\""
if [[ -z ${FLOTILLA:-} ]]; then
  dpkg-deb -x "${debs[0]}" "$work/package"
  flotilla=$work/package/usr/bin/flotilla
fi

authority hub-authority
certificate hub-authority hub serverAuth DNS:registry-1.docker.io
for name in alpine busybox; do layout "$work/$name" 1 2 amd64; done
for name in "${guides[@]}"; do try "$name" run_guide "$name"; done
say "guides: $passed passed, $failed failed"
((failed == 0))
