# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# What the last release offers is still there: commands, flags, metrics and JSON fields.

# offers BINARY [COMMAND...]: its commands and their flags, as --help lists them.
offers() {
  local help name
  help=$("$@" --help)
  while read -r name; do say "${*:2} $name"; done < <(sed -nE 's/^ +(-[a-z], )?(--[a-z-]+) .*/\1\2/p' <<<"$help" | sed 's/, /\n/')
  while read -r name; do
    [[ $name == help ]] || { say "${*:2} $name" && offers "$@" "$name"; }
  done < <(sed -n '/^Usage:/,/^Flags:/s/^  \([a-z][a-z-]*\)  .*/\1/p' <<<"$help")
}

# figures: the metrics that the nodes show.
figures() {
  local node
  for node in "${nodes[@]}"; do ask -sf "http://${public[node]}/metrics"; done | sed -n 's/^# TYPE //p'
}

# fields: of every answer in JSON that the commands print.
fields() {
  local ask asks=(status 'where team/index:v1' 'pin list' 'pin status' 'upstream list' 'sync list' 'sync status')
  for ask in "${asks[@]}"; do
    # shellcheck disable=SC2086
    manage $ask --json | jq -r --arg ask "$ask" 'paths | map(if type == "number" then "[]" else . end) | "\($ask): \(join("."))"'
  done
}

# kept KIND: what the release has of it, today's build has too.
kept() {
  sort -u "$work/$1.released" >"$work/$1.then"
  sort -u "$work/$1.today" >"$work/$1.now"
  comm -23 "$work/$1.then" "$work/$1.now" >"$work/$1.missing"
  [[ ! -s $work/$1.missing ]] || { say "the release has, and this build lacks:" && cat "$work/$1.missing" && return 1; }
  say "all $(wc -l <"$work/$1.then") of the release are there" >"$work/summary"
}

check_offers() {
  # The release notes name the removal of logout-all. --hold-new-tags has become the default, and left the help;
  # upgrade-commands.txt still passes it.
  offers "$released" | grep -v -e '^ \?logout-all\b' -e '^edge pause --hold-new-tags$' >"$work/offers.released"
  offers "$today" >"$work/offers.today"
  try offers kept offers
}
