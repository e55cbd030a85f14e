# shellcheck shell=bash disable=SC2154 # what lib.sh sets
# Debian machines that boot a real systemd, for checks that run as root. Each has its own files, processes, network and control group.
# Their network has no route to the outside, and dpkg has its default answers, whatever this machine's are.
#
#   machine_packages+=(podman)     more Debian packages on every machine
#   prepare_machines               once, and before any network is cut off, because it may download
#   lab=$work/NAME                 the folder for the machines of one case
#   trap remove_machines EXIT
#   create_machine a 10.77.0.11    then add files below $(disk_of a), if the first boot needs them
#   power_on a
#   on a systemctl start docker
#
# $work is writable on every machine, and the folders in machine_folders are readable, under the same paths as here.

machine_packages=(systemd systemd-sysv dbus ca-certificates curl iproute2 jq procps)
machine_folders=("$root" "$CHECK_CACHE")
machine_path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
declare -A machine_group=() # the control group of each machine
declare -A first_process=() # systemd on each machine that runs

# The machines share this kernel, so they lose the rights to its clock, modules, devices and log.
drop_host_rights=(setpriv --bounding-set '-sys_time,-sys_module,-sys_rawio,-sys_boot,-syslog,-wake_alarm,-audit_read,-audit_control')

# prepare_machines installs the Debian that all machines start from, once for each list of packages.
prepare_machines() {
  local command suite variant
  for command in debootstrap ip/iproute2; do need "${command%/*}" "${command#*/}"; done

  parent_group=$(findmnt -n -t cgroup2 -o TARGET | head -n 1)
  [[ -n $parent_group ]] || die "systemd needs version 2 of the control groups, which is not mounted here"
  parent_group+=$(sed -n 's/^0:://p' /proc/self/cgroup)

  suite=$(. /etc/os-release && say "$VERSION_CODENAME")
  variant=$(say "${machine_packages[*]}" "$(declare -f install_debian)" | sha256sum)
  machine_image=$CHECK_CACHE/machines/$suite-${variant:0:12}
  [[ ! -d $machine_image ]] || return 0

  mkdir -p "${machine_image%/*}"
  rm -rf --one-file-system "$machine_image.partial"
  install_debian "$suite" "$machine_image.partial" >"$work/debian.log" 2>&1 || die "Debian was not installed: $(tail -n 5 "$work/debian.log")"
  mv -T "$machine_image.partial" "$machine_image"
}

# install_debian SUITE FOLDER
install_debian() {
  unshare --mount debootstrap --variant=minbase "$1" "$2" || return

  # apt installs the rest, because debootstrap cannot resolve virtual packages. It must start no service here.
  # shellcheck disable=SC2016 # the shell in there expands these
  unshare --mount --pid --fork --mount-proc="$2/proc" chroot "$2" env -i "PATH=$machine_path" DEBIAN_FRONTEND=noninteractive sh -ec '
    printf "#!/bin/sh\nexit 101\n" >/usr/sbin/policy-rc.d
    chmod +x /usr/sbin/policy-rc.d
    apt-get update
    apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "$@"
    apt-get clean
    rm -r /usr/sbin/policy-rc.d /var/lib/apt/lists/* /etc/resolv.conf /etc/hostname

    # A case starts the services that it needs. The masked units would change the kernel, or empty the /tmp that holds $work.
    rm -f /etc/systemd/system/*.wants/*
    systemctl mask systemd-binfmt.service proc-sys-fs-binfmt_misc.automount systemd-sysctl.service getty.target
    ln -s /dev/null /etc/tmpfiles.d/tmp.conf

    # Each machine makes its own ID at its first boot.
    : >/etc/machine-id
    rm -f /var/lib/dbus/machine-id' sh "${machine_packages[@]}"
}

# disk_of MACHINE: prints the folder with the files that differ from the image.
disk_of() { say "$lab/$1/disk"; }

# create_machine NAME ADDRESS: makes a machine that is powered off, with an address in a network of 256.
create_machine() {
  local name=$1 lan=flotilla-$$ space=flotilla-$$-$1
  if ((${#machine_group[@]} == 0)); then
    ip netns add "$lan"
    ip -n "$lan" link add lan up type bridge
  fi

  machine_group[$name]=$parent_group/$space
  mkdir -p "$lab/$name"/{home,disk/etc,overlay,root}
  say "$name" >"$lab/$name/disk/etc/hostname"

  ip netns add "$space"
  ip -n "$lan" link add "to-${2##*.}" up master lan type veth peer eth0 netns "$space"
  ip -n "$space" address add "$2/24" dev eth0
  ip -n "$space" link set lo up
  ip -n "$space" link set eth0 up
}

# enter_root FOLDER IMAGE WORK SHARED...: runs in the new namespaces of a machine, and makes its files the root.
enter_root() {
  local folder device
  mount -t overlay overlay -o "lowerdir=$2,upperdir=$1/disk,workdir=$1/overlay" "$1/root"
  cd "$1/root" || return

  mount -t proc proc proc
  mount --bind -o ro proc/sys proc/sys
  mount -t sysfs -o ro sysfs sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs run

  mount -t tmpfs -o mode=755 tmpfs dev
  for device in null zero full random urandom tty; do cp -a "/dev/$device" dev/; done
  mkdir dev/pts
  mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx

  for folder in "${@:4}"; do mkdir -p ".$folder" && mount --bind -o ro "$folder" ".$folder"; done
  mkdir -p ".$3"
  mount --bind "$3" ".$3"

  pivot_root . .
  umount --lazy .
  cd /

  # systemd does this itself only outside a container. Without it, a service gets no credentials. No mount is shared with the host.
  mount --make-rshared /
}

# run_in_group GROUP COMMAND...
run_in_group() {
  # shellcheck disable=SC2016 # that shell expands these
  sh -ec 'mkdir -p "$0"; echo $$ >"$0/cgroup.procs"; exec "$@"' "$@"
}

# power_on MACHINE...: boots them, and waits until systemd has started all that it can.
power_on() {
  local name script
  script="$(declare -f enter_root); enter_root \"\$@\"; exec ${drop_host_rights[*]} env -i container=other /lib/systemd/systemd"
  for name; do
    spawn "$name" run_in_group "${machine_group[$name]}" nsenter "--net=/run/netns/flotilla-$$-$name" \
      unshare --cgroup --pid --fork --kill-child --mount --uts --ipc \
      bash -euc "$script" boot "$lab/$name" "$machine_image" "$work" "${machine_folders[@]}"
  done
  for name; do
    await 120 has_booted "$name" || die "$name did not boot: $(tail -n 5 "$work/$name.log")"
  done
}

# has_booted MACHINE: also notes the machine's first process.
has_booted() {
  local process
  read -r process <"${machine_group[$1]}/init.scope/cgroup.procs" || return
  first_process[$1]=$process
  [[ $(on "$1" systemctl is-system-running) =~ ^(running|degraded)$ ]]
}

# on MACHINE COMMAND...: runs a command as root there. Its home is $lab/MACHINE/home.
on() {
  run_in_group "${machine_group[$1]}/check" nsenter -t "${first_process[$1]}" --mount --net --pid --uts --ipc --cgroup \
    "${drop_host_rights[@]}" env -i "PATH=$machine_path" "HOME=$lab/$1/home" "MACHINES=$lab" "${@:2}"
}

is_powered_off() { ! grep -qs 'populated 1' "${machine_group[$1]}/cgroup.events"; }

# cut_power MACHINE...: ends all their processes at once.
cut_power() {
  local name
  for name; do
    [[ -d ${machine_group[$name]} ]] || continue
    say 1 >"${machine_group[$name]}/cgroup.kill"
    await 60 is_powered_off "$name" || say "$name still has processes" >&2
    end "$name" KILL || true
    find "${machine_group[$name]}" -depth -type d -delete
    unset "first_process[$name]"
  done
}

# reboot_machines MACHINE...: shuts all of them down in order, and then boots them.
reboot_machines() {
  local name
  for name; do on "$name" systemctl poweroff --no-block || true; done
  for name; do await 120 is_powered_off "$name" || die "$name did not shut down"; done
  cut_power "$@"
  power_on "$@"
}

# remove_machines ends the machines and what was spawned on them, and deletes their network. With KEEP=1, it first saves their journals.
remove_machines() {
  local name
  ((${#machine_group[@]} > 0)) || return 0
  for name in "${!first_process[@]}"; do
    [[ -z ${KEEP:-} ]] || on "$name" journalctl >"$lab/$name/journal" || true
  done

  cut_power "${!machine_group[@]}"
  for name in "${!pid[@]}"; do end "$name" KILL || true; done
  for name in "${!machine_group[@]}"; do ip netns del "flotilla-$$-$name"; done
  ip netns del "flotilla-$$"
  machine_group=()
}

# package_commit COMMIT VERSION: makes the packages of a release for amd64 with its own packager, once, and prints their folder.
package_commit() {
  local folder=$CHECK_CACHE/packages/$1 clone=$work/clone.$1
  if [[ ! -d $folder ]]; then
    require_commit "$1"
    git clone -q --no-checkout "$root" "$clone" || return
    git -C "$clone" checkout -q "$1" || return
    git -C "$clone" tag -f "v$2" >&2 || return
    CGO_ENABLED=0 GOFLAGS=-trimpath go -C "$clone/deploy/package" run . -out "$folder.$$" -platforms linux/amd64 >&2 || return
    mv -T "$folder.$$" "$folder" || return
  fi
  say "$folder"
}
