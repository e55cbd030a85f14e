package failover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/metadata"
)

// nodeState is what a running node reports about itself.
type nodeState struct {
	ID   string `json:"-"` // from the TLS handshake
	Name string `json:"name"`
	Zone string `json:"zone"`
	// Request is the recovery ID that the node was given and may still act on, or "".
	Request   string `json:"request,omitempty"`
	HasLeader bool   `json:"hasLeader,omitempty"`
	// Term and Index identify the last entry of the node's log. They are zero if it has no metadata.
	Term  uint64 `json:"term,omitempty"`
	Index uint64 `json:"index,omitempty"`
}

// survey is the input of a decision.
type survey struct {
	self    nodeState
	nodes   []nodeState // the nodes that answered, including self
	members []metadata.Member
	voters  []string // UUIDs
}

// checkCandidate returns nil if self is the node that should recover, and otherwise the reason.
func (v survey) checkCandidate() error {
	best, votes := v.self, 0
	for _, n := range v.nodes {
		if n.HasLeader {
			return fmt.Errorf("%s has a leader", n.Name)
		}
		if n.Index == 0 || !v.isMember(n.ID) {
			continue
		}
		if slices.Contains(v.voters, n.ID) {
			votes++
		}
		if cmp.Or(cmp.Compare(n.Term, best.Term), cmp.Compare(n.Index, best.Index), cmp.Compare(best.Name, n.Name)) > 0 {
			best = n
		}
	}
	switch {
	case 2*votes > len(v.voters):
		return errors.New("most voters are running, so they can elect a leader")
	case best.ID != v.self.ID:
		return fmt.Errorf("%s has the newest log, so that node recovers the mesh; in another zone, it needs --recover too", best.Name)
	}
	return v.checkZoneMajority(v.nodes)
}

// checkZoneMajority returns an error unless nodes stand for more than half of the members of self's
// zone.
func (v survey) checkZoneMajority(nodes []nodeState) error {
	present, total := 0, 0
	for _, m := range v.members {
		if m.Zone != v.self.Zone {
			continue
		}
		total++
		if isRepresented(m, nodes) {
			present++
		}
	}
	if 2*present <= total {
		return fmt.Errorf("only %d of the %d members of zone %s take part, and more than half must: start the others, with an empty data folder if theirs is lost", present, total, v.self.Zone)
	}
	return nil
}

// isComplete reports whether every member is running or known to be lost, so that no newer log can
// appear.
func (v survey) isComplete() bool {
	return !slices.ContainsFunc(v.members, func(m metadata.Member) bool { return !isRepresented(m, v.nodes) })
}

// otherSurvivors returns the UUIDs of the members besides self that are running.
func (v survey) otherSurvivors() (ids []string) {
	for _, n := range v.nodes {
		if n.ID != v.self.ID && v.isMember(n.ID) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

func (v survey) isMember(id string) bool {
	return slices.ContainsFunc(v.members, func(m metadata.Member) bool { return m.ID == id })
}

// isRepresented reports whether one of nodes is m, or has taken m's name in m's zone.
func isRepresented(m metadata.Member, nodes []nodeState) bool {
	return slices.ContainsFunc(nodes, func(n nodeState) bool { return n.ID == m.ID || n.Name == m.Name && n.Zone == m.Zone })
}
