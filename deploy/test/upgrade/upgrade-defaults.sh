# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part "defaults": meshes and sites of 0.10.0 are in states that this build refuses to create, or would create
# differently. They are upgraded under load, and go back. upgrade-defaults-open.sh and upgrade-defaults-unsafe.sh have
# the states. Each runs in a network of its own, where a client can have another address than loopback.

stranger_address=192.0.2.1

# These flags of curl make a client one that a new mesh without accounts refuses.
stranger=(--interface "$stranger_address")
proxied=(-H "X-Forwarded-For: $stranger_address")

# list_warnings CODE COMMAND...: the messages with this code, in the status that the command prints.
list_warnings() {
  { "${@:2}" status --json || (($? == 1)); } | jq -r --arg code "$1" '.warnings[]? | select(.code == $code).message'
}

# has_warning CODE PATTERN COMMAND...: a message with this code matches.
has_warning() { list_warnings "$1" "${@:3}" | grep -E -- "$2"; }

# warns CODE PATTERN [COMMAND...]: waits for such a message. The command is manage, or at_site and a name.
warns() {
  local command=("${@:3}")
  (($# > 2)) || command=(manage)
  await 20 has_warning "$1" "$2" "${command[@]}" && return

  say "no warning $1 matches \"$2\":"
  "${command[@]}" status
  return 1
}

lacks_warning() { equal "$1: $(list_warnings "$1" manage)" "$1: "; }

# eventually COMMAND...: waits for the command to succeed, and otherwise shows why it fails.
eventually() { await 30 "$@" || "$@"; }

# survives_load: no client of start_load has had a wrong answer, and every node serves all that was acknowledged.
survives_load() {
  local node
  [[ ! -e $work/wrong ]] || { cat "$work/wrong" && return 1; }
  [[ -s $work/pulls ]]

  cp "$work/acknowledged" "$work/expected"
  for node in "${nodes[@]}"; do served "$node" "$work/expected"; done
  say "$(wc -l <"$work/pulls") pulls so far, none wrong; $(wc -l <"$work/repeated") requests repeated" >"$work/summary"
}

# reapplies BINARY: the mesh takes the document that this command prints, and nothing changes.
reapplies() {
  flotilla=$1 manage get --all >"$work/document.yaml"
  flotilla=$1 manage apply -f "$work/document.yaml" | grep -x 'nothing changes'
}

# check_states NAME: one run of check_defaults.
check_states() {
  enter_own_network true
  ip address add "$stranger_address/32" dev lo
  "check_$1"
}

# check_defaults runs upgrade.sh again for each mesh, side by side.
check_defaults() {
  local name names=(open_mesh unsafe_entries)
  for name in "${names[@]}"; do
    spawn "$name" env UPGRADE_PARTS=defaults UPGRADE_STATES="$name" UPGRADE_LEVEL="$level" FLOTILLA="$today" "$0"
  done

  for name in "${names[@]}"; do
    if wait "${pid[$name]}"; then passed=$((passed + 1)); else failed=$((failed + 1)); fi
    unset "pid[$name]"
    cat "$work/$name.log"
  done
}
