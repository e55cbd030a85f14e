#!/bin/sh
# Runs before the files go. dpkg says "remove", rpm 0; an upgrade says something else, and leaves the node running.
set -e

case "$1" in
  remove | 0) ;;
  *) exit 0 ;;
esac

if command -v systemctl >/dev/null; then
  [ ! -d /run/systemd/system ] || systemctl stop flotilla-bucket-save.service flotilla-scan-watch.service flotilla-scan.timer flotilla-scan.service flotilla.service
  systemctl disable --quiet flotilla-bucket-save.service flotilla-scan-watch.service flotilla-scan.timer flotilla.service
fi
