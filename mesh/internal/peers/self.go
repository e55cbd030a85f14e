package peers

import (
	"log/slog"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// UpstreamID stands for an upstream wherever a node ID or a zone name is expected, as in transfers
// and traffic counters.
const UpstreamID = "outside"

// Membership is the part of gossip.Members that blob transfers use.
type Membership interface {
	Ring() *ring.Ring
	Down(id string) bool
	// Changed returns a channel that is closed at the next change of Ring.
	Changed() <-chan struct{}
}

// Self is this node as every layer needs it. Its fields are set before its first use, and it must not be copied.
type Self struct {
	ID       string // this node's UUID
	Zone     string
	Members  Membership
	Timeouts Patience
	Log      *slog.Logger
	// MayShareConnections, if set, reports whether all members accept shared connections.
	MayShareConnections func() bool

	Tasks tasks.Group // the background work of all layers; the creator of Self closes it
	Stats Counters
}

// RemoteZoneOf returns the zone of node, and whether that is a known zone other than this node's. An
// upstream counts as a zone of its own.
func (s *Self) RemoteZoneOf(node string) (string, bool) {
	if node == UpstreamID {
		return UpstreamID, true
	}
	n, known := s.Members.Ring().Node(node)
	return n.Zone, known && n.Zone != s.Zone
}

// HasOtherZones reports whether the mesh has a member outside this node's zone.
func (s *Self) HasOtherZones() bool {
	return slices.ContainsFunc(s.Members.Ring().Nodes(), func(n ring.Node) bool { return n.Zone != s.Zone })
}

// IsKnownZone reports whether zone has a member, or is UpstreamID.
func (s *Self) IsKnownZone(zone string) bool {
	if zone == UpstreamID {
		return true
	}
	for _, n := range s.Members.Ring().Nodes() {
		if n.Zone == zone {
			return true
		}
	}
	return false
}

func ContainsNode(nodes []ring.Node, id string) bool {
	return slices.ContainsFunc(nodes, func(n ring.Node) bool { return n.ID == id })
}
