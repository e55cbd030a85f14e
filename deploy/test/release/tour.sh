#!/usr/bin/env bash
# Runs the console blocks of the README and of the tour as they are printed, and compares the output that they show. It needs curl
# and a built flotilla, but no root, packages or internet. UPDATE=1 writes the real output into the pages instead.
#
# In a block, a line that begins with "$ " is a command, and the lines up to the next command are its output. "flotilla dev" keeps
# running, as in a first terminal, until a line "^C". Times, IDs of releases, free disk space and widths of columns may differ.
set -euo pipefail

# The pages use fixed ports. Where the system allows it, they get a network of their own, so that these ports need not be free.
if [[ -z ${TOUR_IS_ISOLATED:-} ]] && unshare --map-root-user --net ip link set lo up 2>/dev/null; then
  # shellcheck disable=SC2016 # the inner shell expands it
  TOUR_IS_ISOLATED=1 exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$0"' "$0"
fi

# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"

has_dev_started_or_ended() { grep -q 'Press Ctrl-C' "$work/dev.log" || ! kill -0 "${pid[dev]}"; }

# start_dev COMMAND: prints what the command says until it is ready.
start_dev() {
  : >"$work/dev.log"
  spawn dev bash -c "exec $1"
  await 120 has_dev_started_or_ended || true
  grep -q 'Press Ctrl-C' "$work/dev.log" || die "$1 did not start: $(cat "$work/dev.log")"
  cat "$work/dev.log"
}

# run_command COMMAND: runs it in this shell, so that its variables last as in a terminal.
run_command() {
  eval "$1" >"$work/output" 2>&1 </dev/null || die "$1 failed: $(cat "$work/output")"
  cat "$work/output"
}

# replay_page FILE: prints the page with the real output in its console blocks.
replay_page() {
  local line is_in_block='' commands=0
  while IFS= read -r line; do
    case $is_in_block:$line in
      ':```console') is_in_block=yes && say "$line" ;;
      ':flotilla dev '*) # the README's first block shows no output
        say "$line"
        start_dev "$line" >/dev/null
        ;;
      :*) say "$line" ;;
      'yes:```') is_in_block='' && say "$line" ;;
      'yes:^C')
        say "$line"
        end dev INT || die "flotilla dev failed: $(cat "$work/dev.log")"
        ;;
      'yes:$ '*)
        say "$line"
        if [[ $line == '$ flotilla dev'* ]]; then start_dev "${line#'$ '}"; else run_command "${line#'$ '}"; fi
        commands=$((commands + 1))
        ;;
    esac
  done <"$1"
  end dev INT || die "flotilla dev failed: $(cat "$work/dev.log")"
  ((commands > 0)) || die "$1 has no commands"
  commands_run=$((commands_run + commands))
}

# mask_variable_parts FILE: prints a page without what differs from run to run.
mask_variable_parts() {
  sed -E -e 's/[0-9]{4}-[0-9]{2}-[0-9]{2} [0-9]{2}:[0-9]{2}(:[0-9]{2})?/TIME/g' \
    -e 's/\b[0-9a-f]{10}\b/ID/g' \
    -e 's/^disk .* free of .*/disk/' \
    -e 's/ +/ /g; s/ $//' "$1"
}

[[ -x $flotilla ]] || die "there is no $flotilla: run \"make build\""
command -v curl >/dev/null || die "the tour needs curl"
mkdir "$work/bin"
ln -s "$(realpath "$flotilla")" "$work/bin/flotilla"
export PATH=$work/bin:$PATH XDG_CONFIG_HOME=$work/config TZ=UTC no_proxy=127.0.0.1
commands_run=0
for page in README.md docs/guides/tour.md; do
  unset "${!FLOTILLA_@}"
  cd "$(mktemp -d "$work/reader.XXXXXX")"
  replay_page "$root/$page" >"$work/replayed.md"
  if [[ -n ${UPDATE:-} ]]; then
    sed 's/ *$//' "$work/replayed.md" >"$root/$page"
  elif ! diff -u --label "$page" --label 'real output' <(mask_variable_parts "$root/$page") <(mask_variable_parts "$work/replayed.md"); then
    die "$page shows other output than its commands print; if the new output is right, run \"make tour UPDATE=1\""
  fi
done
if [[ -n ${UPDATE:-} ]]; then
  say "tour: wrote the output of $commands_run commands"
else
  say "tour: $commands_run commands printed what the pages show"
fi
