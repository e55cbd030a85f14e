# shellcheck shell=bash disable=SC2154 # sourced after lib.sh

# prepare_browser NAME: installs Chromium, builds $WEBCHECK, and runs the script again in a network that has only loopback. It
# returns only in that second run, with $pictures as the name of a folder that does not exist.
prepare_browser() {
  local command
  if [[ -z ${WEBCHECK:-} ]]; then
    ((EUID == 0)) || die "run as root: the check makes a network of its own, and Chromium is installed here"
    for command in chromium skopeo jq ip/iproute2; do need "${command%/*}" "${command#*/}"; done
    [[ -n ${FLOTILLA:-} ]] || build_all
    go_build "$root/.tools" -o "$work/webcheck" ./webcheck
    WEBCHECK=$work/webcheck unshare --net "$0"
    exit
  fi
  ip link set lo up
  isolate
  pictures=$cache/web/$1
  rm -rf "$pictures"
}
