package state

import (
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// MaxReplicas is the largest number of copies of each blob.
const MaxReplicas = 15

// applyPolicy changes one mesh-wide setting.
func (t *tx) applyPolicy(op *wire.Policy) (decision, error) {
	r, err := loadRoster(t.batch)
	if err != nil {
		return decision{}, err
	}
	c, v := clusterWithPolicies(t.cluster, r.Members, op)
	if v != accepted {
		return decision{verdict: v}, nil
	}
	return decision{}, t.setCluster(c)
}

func (t *tx) setCluster(c Cluster) error {
	t.cluster = c
	t.membersChanged = true
	return t.batch.Set([]byte{keyCluster}, encodeCluster(c), nil)
}

// CheckPolicies returns the error with which the current state would reject ops, or nil.
func (s *State) CheckPolicies(ops []*wire.Policy) error {
	r := s.roster.Load()
	if _, v := clusterWithPolicies(r.Cluster, r.Members, ops...); v != accepted {
		return decision{verdict: v}.toResult().Err
	}
	return nil
}

// PreviewPolicies returns the current Cluster, and what ops would make of it.
func (s *State) PreviewPolicies(ops []*wire.Policy) (before, after Cluster) {
	r := s.roster.Load()
	after, _ = clusterWithPolicies(r.Cluster, r.Members, ops...)
	return r.Cluster, after
}

// clusterWithPolicies returns c with ops applied, or the verdict that rejects one of them. Each op changes
// one setting: the number of copies of each blob, whether to survive the loss of a zone, the main zone, or
// else the retention of untagged manifests.
func clusterWithPolicies(c Cluster, members []Member, ops ...*wire.Policy) (Cluster, verdict) {
	for _, op := range ops {
		v := accepted
		switch {
		case op.UntaggedAfter < 0 || c.ID == "":
			v = badRequest
		case op.Replicas != nil:
			v = checkReplicas(*op.Replicas, c)
			c.Replicas = int(*op.Replicas)
		case op.SurviveZone != nil:
			if *op.SurviveZone && !c.SurviveZone {
				v = checkSurviveZone(c, members)
			}
			c.SurviveZone = *op.SurviveZone
		case op.MainZone != nil:
			c.MainZone, v = *op.MainZone, checkMainZone(*op.MainZone, members)
		default:
			c.UntaggedAfter = time.Duration(op.UntaggedAfter)
		}
		if v != accepted {
			return c, v
		}
	}
	return c, accepted
}

func checkReplicas(n int64, c Cluster) verdict {
	switch {
	case n < 1 || n > MaxReplicas:
		return badRequest
	case n < 2 && c.SurviveZone:
		return goalNeedsCopies
	}
	return accepted
}

// checkSurviveZone checks that the mesh can be set to survive the loss of a zone. That requires at least 2
// copies of each blob, and owners in at least 2 zones.
func checkSurviveZone(c Cluster, members []Member) verdict {
	if c.Replicas < 2 {
		return tooFewCopies
	}
	zones := make(map[string]bool)
	for _, m := range members {
		if m.Owns() {
			zones[m.Zone] = true
		}
	}
	if len(zones) < 2 {
		return tooFewZones
	}
	return accepted
}

// checkMainZone rejects a main zone in which no member can be the leader. "" clears the setting.
func checkMainZone(zone string, members []Member) verdict {
	switch {
	case zone == "":
		return accepted
	case !slices.ContainsFunc(members, func(m Member) bool { return m.Zone == zone }):
		return zoneUnknown
	case !slices.ContainsFunc(members, func(m Member) bool { return m.Zone == zone && m.Weight > 0 && !m.NoVote && !m.Draining }):
		return zoneCannotLead
	}
	return accepted
}
