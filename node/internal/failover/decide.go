package failover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/metadata"
)

// nodeState is a running node's report about itself.
type nodeState struct {
	ID   string `json:"-"` // from the TLS handshake
	Name string `json:"name"`
	Zone string `json:"zone"`
	// Request is the ID or ID@ZONE that the node may still act on, or "".
	Request   string `json:"request,omitempty"`
	HasLeader bool   `json:"hasLeader,omitempty"`
	// Term and Index identify the last entry of the node's log. They are zero if it has no metadata.
	Term  uint64 `json:"term,omitempty"`
	Index uint64 `json:"index,omitempty"`
	// IsAbstaining says that the node has a database to recover from, but can help to elect no leader.
	IsAbstaining bool `json:"abstaining,omitempty"`

	// Command is nil unless the caller has asked for it.
	Command *commandState `json:"command,omitempty"`
}

// survey is the input of a decision.
type survey struct {
	self    nodeState
	nodes   []nodeState // the nodes that answered, including self
	members []metadata.Member
	voters  []string // UUIDs
}

// finalError is a reason for which a node gives up a recovery ID, so that it can take over the next one.
type finalError struct{ error }

// checkSelfShouldRecover returns nil if self is the node that should recover, and otherwise the reason.
func (v survey) checkSelfShouldRecover() error {
	if err := v.checkQuorumIsLost(); err != nil {
		return err
	}

	best := v.self
	for _, n := range v.nodes {
		if v.hasLog(n) && v.isBetterCandidate(n, best) {
			best = n
		}
	}

	_, zone := splitRequest(v.self.Request)
	switch {
	case zone == "" && slices.ContainsFunc(v.members, func(m metadata.Member) bool { return m.Zone != v.self.Zone }):
		return finalError{errors.New("the mesh has several zones, and only one may recover it: set --recover ID@ZONE, with another ID")}
	case best.Zone != v.self.Zone && compareLogs(best, v.self) > 0:
		return finalError{fmt.Errorf("%s has the newest log: request the recovery for its zone %s, with another ID; to discard its changes instead, stop it first", best.Name, best.Zone)}
	case best.ID != v.self.ID:
		return fmt.Errorf("%s has the newest log, so that node recovers the mesh; it needs --managed for that", best.Name)
	}
	return v.checkZoneMajority(v.self.Zone)
}

// checkQuorumIsLost returns an error if the nodes that answered have a leader, or can elect one.
func (v survey) checkQuorumIsLost() error {
	votes := 0
	for _, n := range v.nodes {
		if n.HasLeader {
			return fmt.Errorf("%s has a leader", n.Name)
		}
		if v.hasLog(n) && slices.Contains(v.voters, n.ID) && !n.IsAbstaining {
			votes++
		}
	}

	if 2*votes > len(v.voters) {
		return errors.New("most voters are running, so they can elect a leader")
	}
	return nil
}

func (v survey) hasLog(n nodeState) bool { return n.Index != 0 && v.isMember(n.ID) }

// isBetterCandidate reports whether a has a newer log than b. Among equal logs it prefers a node that is
// able to recover, and then the first name.
func (v survey) isBetterCandidate(a, b nodeState) bool {
	if order := compareLogs(a, b); order != 0 {
		return order > 0
	}
	if v.canRecover(a) != v.canRecover(b) {
		return v.canRecover(a)
	}
	return a.Name < b.Name
}

func (v survey) canRecover(n nodeState) bool {
	return n.Request != "" && v.checkZoneMajority(n.Zone) == nil
}

func compareLogs(a, b nodeState) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}

// checkZoneMajority returns an error unless more than half of the members of zone are running or have been
// replaced by a running node.
func (v survey) checkZoneMajority(zone string) error {
	present, total := 0, 0
	for _, m := range v.members {
		if m.Zone != zone {
			continue
		}
		total++
		if isRepresented(m, v.nodes) {
			present++
		}
	}
	if 2*present <= total {
		return fmt.Errorf("only %d of the %d members of zone %s take part, and more than half must: start the others, with an empty data folder if theirs is lost", present, total, zone)
	}
	return nil
}

// isComplete reports whether every member is running or known to be lost, so that no newer log can
// appear.
func (v survey) isComplete() bool {
	return !slices.ContainsFunc(v.members, func(m metadata.Member) bool { return !isRepresented(m, v.nodes) })
}

// absentMembers returns the UUIDs of the members of self's zone that are neither running nor replaced.
func (v survey) absentMembers() (ids []string) {
	for _, m := range v.members {
		if m.Zone == v.self.Zone && !isRepresented(m, v.nodes) {
			ids = append(ids, m.ID)
		}
	}
	return ids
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
	return slices.ContainsFunc(nodes, func(n nodeState) bool { return n.ID == m.ID || (n.Name == m.Name && n.Zone == m.Zone) })
}
