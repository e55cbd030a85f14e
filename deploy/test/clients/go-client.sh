#!/usr/bin/env bash
# Builds a program that follows the manual of 0.10.0, in a module of its own, against the last release and against this tree.
# Both builds must do the same on a node of this tree.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

module=github.com/flotilla-registry/flotilla
export PASSWORD='a long password'

# build_against CHECKOUT NAME: builds $work/NAME/program.
build_against() {
  mkdir "$work/$2"
  cp "$root/deploy/test/clients/testdata/go-client/main.go" "$1/go.sum" "$work/$2"
  go -C "$work/$2" mod init example.com/program
  go -C "$work/$2" mod edit -require "$module@v0.0.0" -replace "$module=$1"
  go_build "$work/$2" -mod=mod -buildvcs=false -o program .
}

# check_program CHECKOUT NAME
check_program() {
  local server=http://${public[1]}
  build_against "$1" "$2"

  equal "$("$work/$2/program" "$server" bob)" 'not an administrator'
  "$work/$2/program" "$server" ann >"$work/$2/output"
  manage pin remove --zone default --repo 'base/**' # fails unless the program has added it

  grep -x 'progress: "", 0 of 0' "$work/$2/output"
  grep -x 'broken images: 0' "$work/$2/output"
  grep -x 'reason for a blocked image: blocked' "$work/$2/output"
  say "the program adds a pin, is refused without rights, and its callback gets reports" >"$work/summary"
}

[[ -n ${FLOTILLA:-} ]] || go_build "$root" -buildvcs=auto -o bin/ ./cmd/flotilla
export_commit "${releases[-1]}" "$work/release"

nodes=(1)
mesh_start
say "$PASSWORD" | manage user add ann --admin --password-stdin >/dev/null 2>&1
say "$PASSWORD" | manage user add bob --password-stdin >/dev/null 2>&1

try released check_program "$work/release" released
try current check_program "$root" current
say "go-client: $passed passed, $failed failed"
((failed == 0))
