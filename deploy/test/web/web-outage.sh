#!/usr/bin/env bash
# Looks at the first page with Chromium while a mesh of two zones loses a node, and then the zone that has the quorum. The
# pictures stay in .cache/web/outage. As root on Debian: what is missing is installed, and everything else happens in a network
# namespace without a route to the outside.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
# shellcheck source=deploy/test/web/browser.sh
source "$(dirname "$0")/browser.sh"

prepare_browser outage
mkdir -p "$pictures"
login='ann:a password of ann'

# browse FLAGS...: follows the story on its input at the node of zone b.
browse() { "$WEBCHECK" -out "$pictures" "$@" "http://registry.localhost:${public[3]##*:}"; }

# await_health TEXT: waits until the status of the node of zone b has the text. An open page would refresh too slowly.
await_health() { await 60 has_health "$1" || die "the status of node 3 never says: $1"; }

has_health() {
  local status
  status=$(FLOTILLA_SERVER=http://${public[3]} FLOTILLA_SECRET_FILE=$work/data/1/mesh.secret "$flotilla" status) || true
  [[ $status == *"$1"* ]]
}

own=([1]=--zone=a [2]=--zone=a [3]=--zone=b)
mesh_start
push_new pos/till:2.8 1 amd64
manage user add ann --admin --password-stdin <<<"${login#*:}"

say "web: one node is lost"
end node2 KILL || true
await_health 'node2 is down'
browse -login "$login" <<END
open /
see node2 is down.
see Start or reconnect node2.
miss flotilla failover
look node-down
END

say "web: the zone with the quorum is lost"
end node1 KILL || true
await_health 'quorum lost'
browse -login "$login" <<END
open /
see Images can be pulled, but not pushed.
see Quorum lost: the mesh is read-only.
see Start or reconnect node1 or node2.
see flotilla failover --to b
miss Pushes are refused
look no-quorum
END
browse <<END
open /
see quorum lost
miss node1
look no-quorum-anonymous
END
say "web: the pictures are in $pictures"
