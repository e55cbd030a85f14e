package state

import (
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// MaxReplicas is the largest number of copies of each blob.
const MaxReplicas = 15

// applyPolicy changes one mesh-wide setting: the number of copies of each blob, the survival goal,
// the main zone, or else the retention of untagged manifests.
func (t *tx) applyPolicy(op *wire.Policy) (decision, error) {
	if op.UntaggedAfter < 0 || t.cluster.ID == "" {
		return decision{verdict: badRequest}, nil
	}
	r, err := loadRoster(t.batch)
	if err != nil {
		return decision{}, err
	}
	c, v := t.cluster, accepted
	switch {
	case op.Replicas != nil:
		c.Replicas, v = int(*op.Replicas), checkReplicas(*op.Replicas, c)
	case op.SurviveZone != nil:
		if *op.SurviveZone && !c.SurviveZone {
			v = checkSurviveZone(c, r.Members)
		}
		c.SurviveZone = *op.SurviveZone
	case op.MainZone != nil:
		c.MainZone, v = *op.MainZone, checkMainZone(*op.MainZone, r.Members)
	default:
		c.UntaggedAfter = time.Duration(op.UntaggedAfter)
	}
	if v != accepted {
		return decision{verdict: v}, nil
	}
	t.cluster, t.membersChanged = c, true
	return decision{}, t.batch.Set([]byte{keyCluster}, encodeCluster(c), nil)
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

// checkSurviveZone rejects the goal unless each blob can have a copy in two zones.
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
