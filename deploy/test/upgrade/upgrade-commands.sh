# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part of upgrade.sh that replays upgrade-commands.txt with the last release and with this build.

has_retention_start() { manage retention status --json | jq -e .starts; }

# await_retention_start: the field "starts" appears at the leader's next look at the rules, within a minute. If the release has
# happened to show it, this build must have the time to do so too.
await_retention_start() {
  grep -qsF 'retention status --json: starts ' "$work/outputs.released" || return 0
  await 90 has_retention_start </dev/null || true # the comparison names the field
}

# replay_commands FILE: runs the lines with $flotilla, and writes the path and the type of every JSON field to FILE. It omits
# the fields of lines whose exit code has changed.
replay_commands() {
  local line codes want got count=0 wrong=0 other_digest args=()
  local -x FLOTILLA_SERVER=http://${public[1]} XDG_CONFIG_HOME=$1.home HOME=$1.home
  mkdir "$1.home" && cd "$1.home" || return
  push_unlisted 1 team/app v1 >/dev/null
  push_unlisted 1 team/app v2 >/dev/null
  other_digest=$(push_unlisted 1 team/other v1 | jq -r .digest)
  say team/app:v1 >images.txt
  say 'rules: [{who: [ann], repositories: ["team/**"], allow: [pull]}]' >policy.yaml
  while read -r codes line; do
    [[ -n $codes && $codes != '#'* ]] || continue
    if [[ $flotilla == "$released" ]]; then want=${codes%>*}; else want=${codes#*>}; fi
    got=0 count=$((count + 1))
    eval "args=(${line#await })"
    if [[ $line == 'await '* ]]; then await 20 manage "${args[@]}" </dev/null || true; fi
    if [[ $line == 'retention status --json' && $1 == *.today ]]; then await_retention_start; fi
    manage "${args[@]}" <<<'a long password' >stdout 2>stderr || got=$?
    ((got == want)) || { say "$line: exit code $got, want $want: $(<stderr)" && wrong=1; }
    if grep -F 'was ignored' stdout stderr; then say "$line: the command sends what the OpenAPI table lacks" && wrong=1; fi
    if [[ $line == *--json* && $codes != *'>'* && -s stdout ]]; then printf '[%d,%s]\n' "$count" "$(<stdout)" >>outputs; fi
    say "$line" >>lines
  done <"$root/deploy/test/upgrade/upgrade-commands.txt"
  jq -r --rawfile lines lines '($lines / "\n")[.[0] - 1] as $line | .[1] | paths(. != null) as $path |
    "\($line): \($path | map(if type == "number" then "[]" else . end) | join(".")) is a \(getpath($path) | type)"' outputs >"$1"
  say "$count command lines have their exit codes" >"$work/summary"
  ((wrong == 0))
}

# replay_on_new_mesh NAME COMMAND NODE: replays the lines with the first build, on a mesh of the second. With one copy, no
# build has a note about it in its status.
replay_on_new_mesh() {
  local nodes=(1) flotilla=$3
  mesh_start --replicas 1
  flotilla=$2 try "commands-$1" replay_commands "$work/outputs.$1"
  mesh_stop
}

check_commands() {
  replay_on_new_mesh released "$released" "$released"
  replay_on_new_mesh today "$today" "$today"
  try command-fields kept outputs

  # A node refuses a change with input that it does not know, so each build must also take the other's requests.
  replay_on_new_mesh new-node "$released" "$today"
  replay_on_new_mesh old-node "$today" "$released"
}
