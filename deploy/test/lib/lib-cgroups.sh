# shellcheck shell=bash
# For the checks that limit the memory of a node.

# find_parent_group prints the control group nearest to this process whose children can have a memory limit.
find_parent_group() {
  local path
  path=$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
  if [[ -n $path ]]; then
    say "/sys/fs/cgroup/memory$path"
    return
  fi
  path=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)
  until grep -qsw memory "$path/cgroup.subtree_control"; do
    [[ $path == /sys/fs/cgroup/* ]] || return 1
    path=${path%/*}
  done
  say "$path"
}

# make_group FOLDER BYTES: a control group with that limit and without swap. Version 1 counts socket buffers apart, and only once they
# have a limit, so they get one that they cannot reach.
make_group() {
  local limit=$2 setting
  mkdir "$1"
  for setting in max=$limit swap.max=0 limit_in_bytes=$limit memsw.limit_in_bytes=$limit kmem.tcp.limit_in_bytes=$((8 * limit)); do
    [[ ! -e $1/memory.${setting%=*} ]] || say "${setting#*=}" >"$1/memory.${setting%=*}"
  done
}
