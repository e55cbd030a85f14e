package ring

import "slices"

// WriteQuorum says which durable copies of a blob confirm a push.
type WriteQuorum struct {
	Copies int
	Zones  int // zones that the copies must span; 0 if they may all be in one
}

// WriteQuorum returns the copies that a push waits for. They depend only on what Raft has recorded:
// a node or a zone that gossip sees as down does not lower them.
func (r *Ring) WriteQuorum() WriteQuorum {
	owners := 0
	zones := map[string]bool{}
	for _, n := range r.nodes {
		if n.Weight > 0 {
			owners++
			zones[n.Zone] = true
		}
	}
	q := WriteQuorum{Copies: max(1, min(2, r.replicas, owners))}
	if r.survivesZone && len(zones) > 1 {
		q.Zones = q.Copies
	}
	return q
}

// Missing returns how many more copies the quorum needs, given the distinct nodes that have one.
//
// The copy of a node that does not own the blob counts, because no copy is evicted before all owners
// have confirmed theirs. The copy of a draining node does not count: the drain may have found
// everything handed over before the push, and the node may be gone after it. A zone counts only
// through a node with weight or a witness, because other sites may be offline for weeks.
func (q WriteQuorum) Missing(holders []Node) int {
	copies := 0
	zones := map[string]bool{}
	for _, n := range holders {
		if n.Leaves {
			continue
		}
		copies++
		if n.Weight > 0 || n.IsWitness {
			zones[n.Zone] = true
		}
	}
	return max(0, q.Copies-copies, q.Zones-len(zones))
}

// StandIns returns the witnesses, which store a confirming copy while the owners of a second zone
// cannot be reached. It returns nil if the quorum needs only one zone.
func (r *Ring) StandIns() []Node {
	if r.WriteQuorum().Zones < 2 {
		return nil
	}
	return slices.DeleteFunc(r.Nodes(), func(n Node) bool { return !n.IsWitness })
}

// CanConfirmPush reports whether a push through the node via can reach its WriteQuorum while only
// via and the nodes that isUp accepts are running.
func (r *Ring) CanConfirmPush(via Node, isUp func(Node) bool) bool {
	owners := slices.DeleteFunc(r.Nodes(), func(n Node) bool { return n.Weight == 0 })
	others := slices.DeleteFunc(append(owners, r.StandIns()...), func(n Node) bool { return n.ID == via.ID || !isUp(n) })
	return r.WriteQuorum().Missing(append(others, via)) == 0
}

// KeepsTwoZonesWithout reports whether the WriteQuorum would span as many zones as now if the node
// with this id owned nothing.
func (r *Ring) KeepsTwoZonesWithout(id string) bool {
	return r.Without(id).WriteQuorum().Zones == r.WriteQuorum().Zones
}

// Without returns the ring that remains once the nodes with these IDs have left.
func (r *Ring) Without(ids ...string) *Ring {
	rest := *r
	rest.nodes = slices.DeleteFunc(slices.Clone(r.nodes), func(n seededNode) bool { return slices.Contains(ids, n.ID) })
	return &rest
}
