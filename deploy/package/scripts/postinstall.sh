#!/bin/sh
# Runs when the files are in place. dpkg says "configure", and which version was there before; rpm says 1 for a first
# installation and 2 for an upgrade.
set -e

case "$1" in
  configure | 1 | 2) ;;
  *) exit 0 ;;
esac

getent group flotilla >/dev/null || groupadd --system flotilla
getent passwd flotilla >/dev/null ||
  useradd --system --gid flotilla --home-dir /var/lib/flotilla --no-create-home --shell /usr/sbin/nologin flotilla
[ -e /var/lib/flotilla ] || install -d -o flotilla -g flotilla -m 0700 /var/lib/flotilla

# The settings belong to the administrator, so only a file that is absent gets the example. A link counts as present, because
# its target may be on a disk that is not mounted.
[ -e /etc/flotilla ] || install -d -m 0755 /etc/flotilla
for example in /usr/share/flotilla/*.env; do
  settings=/etc/flotilla/${example##*/}
  [ -e "$settings" ] || [ -L "$settings" ] || cp --preserve=mode "$example" "$settings"

  # Going back to a package up to 0.9.0, rpm would reset the owner and mode of a file that equals that package's example.
  # One more comment prevents that.
  if [ "$1" != configure ] && [ -f "$settings" ] && ! grep -q -e '^[^#]' -e '^# rpm keeps' "$settings"; then
    echo '# rpm keeps this file as it is.' >>"$settings" || true
  fi
done

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  # A node that runs goes on with the new version. It ran until here, and stops as the unit says: it serves the clients that
  # it has, and hands over leadership. A node that was stopped stays so.
  if systemctl is-active --quiet flotilla.service; then
    # A node that does not start must not leave the package half configured.
    if command -v deb-systemd-invoke >/dev/null; then
      deb-systemd-invoke restart flotilla.service
    else
      systemctl restart flotilla.service
    fi || echo "flotilla did not start again: see journalctl -u flotilla" >&2
  fi
  systemctl try-restart flotilla-scan-watch.service || echo "the scan did not start again: see journalctl -u flotilla-scan-watch" >&2
  systemctl try-restart flotilla-bucket-save.service || echo "the saver did not start again: see journalctl -u flotilla-bucket-save" >&2
fi

# The first start creates a mesh, unless the settings say which one to join. So it waits for the administrator.
if [ "$1" = 1 ] || { [ "$1" = configure ] && [ -z "$2" ]; }; then
  echo "flotilla is installed, but not started."
  echo "To prepare a mesh with TLS and an administrator, on your workstation: flotilla init REGISTRY NODE..."
  echo "To make this machine a node or a site, with its file: flotilla install --start FILE"
  echo "To create a mesh of one node for the clients on this machine: systemctl enable --now flotilla"
  echo "The manual begins at /usr/share/doc/flotilla/docs/guides/getting-started.md"
fi
