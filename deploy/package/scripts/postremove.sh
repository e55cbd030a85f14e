#!/bin/sh
# Runs when the files are gone. Images, the mesh's secret and the user that owns them stay, also when dpkg purges: a node's
# data may be the only copy.
set -e

case "$1" in
  remove | purge | 0) ;;
  *) exit 0 ;;
esac

[ ! -d /run/systemd/system ] || systemctl daemon-reload
[ "$1" != purge ] || rm -rf /var/cache/flotilla-scan /var/cache/private/flotilla-scan
if [ "$1" != purge ] && [ -n "$(ls -A /var/lib/flotilla 2>/dev/null)" ]; then
  echo "The node's data is still in /var/lib/flotilla"
fi
