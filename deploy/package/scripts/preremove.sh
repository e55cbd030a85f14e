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

# rpm deletes the settings with the package. Those that were edited get the copy that rpm makes of other configuration files.
if [ "$1" = 0 ]; then
  for example in /usr/share/flotilla/*.env; do
    settings=/etc/flotilla/${example##*/}
    if [ -f "$settings" ] && [ "$(grep -v '^# rpm keeps' "$settings")" != "$(cat "$example")" ]; then
      cp -p "$settings" "$settings.rpmsave"
      echo "$settings is saved as $settings.rpmsave"
    fi
  done
fi
