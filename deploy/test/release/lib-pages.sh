# shellcheck shell=bash disable=SC2154 # what lib.sh sets
# Runs the shell blocks of the manual as they are printed, on the machines of lib-machines.sh. A block's first line, such as
# "# On a and b", says where it runs. PACKAGES names the output of "make packages".
#
# systemd, apt, the Debian package, Docker, containerd, OpenSSL and iptables are real. These are stand-ins:
#
#   scp, make          the scripts in guides/, each of which says what it does instead
#   Docker Hub         a node with the names of its hosts, and images of random content
#   DNS, a USB drive   /etc/hosts, and a folder that all machines share

# shellcheck source=deploy/test/lib/lib-machines.sh
source "$root/deploy/test/lib/lib-machines.sh"

packages=$(realpath -m "${PACKAGES:-$root/bin/packages}")
machine_packages+=(docker.io iptables make openssl rpm skopeo sudo)
machine_folders+=("$packages")
machine_path=$root/deploy/test/release/guides:$machine_path

# boot_machines NAME...: also starts Docker Hub. The machines in $registry share the name registry.example.
boot_machines() {
  local names=(hub "$@") i name
  mkdir -p "$lab/usb"
  {
    say "127.0.0.1 localhost"
    say "10.77.0.10 registry-1.docker.io"
    for i in "${!names[@]}"; do
      say "10.77.0.$((10 + i)) ${names[i]}.example ${names[i]}"
      [[ " ${registry[*]} " != *" ${names[i]} "* ]] || say "10.77.0.$((10 + i)) registry.example"
    done
  } >"$lab/hosts"

  for i in "${!names[@]}"; do create_machine "${names[i]}" "10.77.0.$((10 + i))"; done
  power_on "${names[@]}"
  for name in "${names[@]}"; do
    on "$name" cp "$lab/hosts" /etc/hosts
    on "$name" cp "$work/hub-authority.crt" /etc/ssl/certs/hub.pem
    on "$name" mkdir /mnt/backup /media/usb
    on "$name" mount --bind "$lab/usb" /media/usb
  done
  start_hub
}

start_hub() {
  local image
  spawn hub-node on hub "$flotilla" serve --open --data "$lab/hub/data" --listen :443 --tls-cert "$work/hub.crt" --tls-key "$work/hub.key"
  await 60 on hub curl -sf --cacert "$work/hub-authority.crt" 'https://registry-1.docker.io/readyz?write'
  for image in alpine:latest alpine:3 busybox:latest; do
    on hub skopeo copy --quiet "oci:$work/${image%:*}:v1" "docker://registry-1.docker.io/library/$image"
  done
}

# start_docker MACHINE...: enables an engine on each, which runs no containers and so needs no network of its own.
start_docker() {
  local name
  for name; do
    on "$name" mkdir -p /etc/docker
    on "$name" tee /etc/docker/daemon.json <<<'{"storage-driver": "vfs", "iptables": false, "ip-forward": false, "bridge": "none"}'
    on "$name" systemctl enable --now containerd docker
  done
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

# type_on MACHINE LINE: runs a line in the machine's shell.
type_on() {
  say "$2" >"$lab/typed"
  run_block "$1" "$lab/typed"
}

# confirm_where_printed FILE: runs a block in a terminal of each machine that it names, and answers its question with yes.
# The last terminal is recorded in $lab/screen.
confirm_where_printed() {
  local name screen=$lab/screen
  for name in $(list_machines "$1"); do
    say "== ${1#"$lab"/blocks-} on $name, after $((SECONDS - started)) s"
    : >"$screen"
    answer_yes "$screen" | on "$name" timeout 900 script --quiet --flush --return --command "cd && bash -euvo pipefail $1" "$screen"
  done
  blocks_run=$((blocks_run + 1))
}

# answer_yes FILE: prints "y" once the terminal that script records in the file shows a question, and ends with that recording.
answer_yes() {
  await 900 grep -qE '\[y/N\]|^Script done' "$1"
  grep -q '^Script done' "$1" || say y
  await 900 grep -q '^Script done' "$1"
}

# start_terminal MACHINE FILE: runs a block that ends with a node in the foreground, and waits as a reader does.
start_terminal() {
  spawn "$1-terminal" run_block "$@"
  await 60 on "$1" curl -sf 'http://127.0.0.1:5000/readyz?write' || { cat "$work/$1-terminal.log" && return 1; }
  if grep -q '^make run' "$2"; then
    await 60 grep -q 'export FLOTILLA' "$work/$1-terminal.log"
  fi
}

# list_machines FILE: prints the machines that the first line of a block names.
list_machines() {
  local line
  line=$(head -n 1 "$1")
  case $line in
    '# On every node'*) say "${registry[*]}" ;;
    '# On your workstation'*) say workstation ;;
    '# On '*) sed 's/^# On //; s/,//g; s/ and / /' <<<"$line" ;;
    *) say workstation ;;
  esac
}

# locate_blocks PAGE: prints the folder with the page's blocks.
locate_blocks() {
  local blocks=$lab/blocks-${1##*/}
  [[ -d $blocks ]] || write_blocks "$1" "$blocks"
  say "$blocks"
}

# find_block PAGE PATTERN: prints the file of the page's first block with a line that matches.
find_block() {
  local found
  found=$(grep -lE -- "$2" "$(locate_blocks "$1")"/*) || die "$1 has no block with $2"
  say "${found%%$'\n'*}"
}

# run_where_printed FILE: runs a block on each machine that it names, one after the other.
run_where_printed() {
  local name
  for name in $(list_machines "$1"); do
    say "== ${1#"$lab"/blocks-} on $name, after $((SECONDS - started)) s"
    if grep -qE '^(make run|flotilla serve)' "$1"; then start_terminal "$name" "$1"; else run_block "$name" "$1"; fi
  done
  blocks_run=$((blocks_run + 1))
}

# run_page PAGE [END [START]]: runs the blocks of a page in order, between these headings, and fails with the first command that does.
run_page() {
  local block first_line=0 last_line blocks_before=$blocks_run
  last_line=$(wc -l <"$root/$1")
  [[ -z ${2:-} ]] || last_line=$(grep -nxF "$2" "$root/$1" | cut -d : -f 1)
  [[ -z ${3:-} ]] || first_line=$(grep -nxF "$3" "$root/$1" | cut -d : -f 1)
  for block in "$(locate_blocks "$1")"/*; do
    ((10#${block##*/} > first_line)) || continue
    ((10#${block##*/} < last_line)) || break
    sed -i '/^flotilla dev /d' "$block" # tour.sh runs it, with the console blocks that use it
    run_where_printed "$block"
  done
  ((blocks_run > blocks_before))
}

# holds FILTER COMMAND...: the filter of jq is true of what a flotilla command prints at the workstation.
holds() {
  say "flotilla ${*:2} --json" >"$lab/query"
  run_block workstation "$lab/query" | jq -e "$1"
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

# prepare_pages gets what all cases need. $deb is the package of this version, and $flotilla its program.
prepare_pages() {
  local name found=("$packages"/flotilla_*_amd64.deb)
  deb=${found[0]}
  [[ -e $deb ]] || die "$packages has no package for amd64: run \"make packages\""
  dpkg-deb -x "$deb" "$work/package"
  flotilla=$work/package/usr/bin/flotilla

  for name in jq openssl skopeo; do need "$name"; done
  prepare_machines
  authority hub-authority
  certificate hub-authority hub serverAuth DNS:registry-1.docker.io
  for name in alpine busybox; do layout "$work/$name" 1 2 amd64; done
}

# run_case NAME COMMAND...: runs in a shell of its own, with machines of its own. The command may add to $findings.
run_case() {
  local started=$SECONDS
  lab=$work/$1 registry=() blocks_run=0 findings=''
  trap remove_machines EXIT
  "${@:2}"
  ((blocks_run == 0)) || findings="; $blocks_run printed blocks$findings"
  say "$((SECONDS - started)) s$findings" >"$work/summary"
}
