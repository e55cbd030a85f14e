#!/bin/sh
# Runs when the files are gone. Images, the mesh's secret and the user that owns them stay, also when dpkg purges: a node's
# data may be the only copy.
set -e

case "$1" in
  remove | purge | 0) ;;
  *) exit 0 ;;
esac

[ ! -d /run/systemd/system ] || systemctl daemon-reload

if [ "$1" = purge ]; then
  rm -rf /var/cache/flotilla-scan /var/cache/private/flotilla-scan
  for name in flotilla.env scan.env bucket-save.env; do
    rm -f "/etc/flotilla/$name" "/etc/flotilla/$name.dpkg-dist" "/etc/flotilla/$name.dpkg-old"
  done

  # installed.json has the hash of each file that "flotilla install" wrote, and can write again. Any other file may be the only
  # copy of a key. The record itself has no secret, and stays because it says to which mesh the data belongs.
  for name in ca.crt tls.crt tls.key initial.yaml token; do
    [ -f "/etc/flotilla/$name" ] || continue
    hash=$(sha256sum <"/etc/flotilla/$name")
    if grep -qsF "${hash%% *}" /etc/flotilla/installed.json; then
      rm "/etc/flotilla/$name"
    fi
  done
  rmdir /etc/flotilla 2>/dev/null || true
fi

if [ "$1" != remove ]; then
  for file in /etc/flotilla/*; do
    if [ -e "$file" ] && [ "$file" != /etc/flotilla/installed.json ]; then
      echo "$file is still there, and may contain a key or a password"
    fi
  done
fi
if [ -n "$(ls -A /var/lib/flotilla 2>/dev/null)" ]; then
  echo "The node's data is still in /var/lib/flotilla"
fi
