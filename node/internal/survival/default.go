package survival

import (
	"context"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Catalog is the part of metadata.Catalog that holds the goal.
type Catalog interface {
	Cluster() metadata.Cluster
	Members() []metadata.Member
	SetDefaultGoal(ctx context.Context, survivesZone bool) error
}

// UpdateDefaultGoal gives a mesh whose operator has stated no goal the one that suits its members.
func UpdateDefaultGoal(ctx context.Context, catalog Catalog) error {
	cluster := catalog.Cluster()
	wanted := canSurviveZone(cluster.Replicas, catalog.Members())
	if wanted == cluster.SurviveZone {
		return nil
	}
	return catalog.SetDefaultGoal(ctx, wanted)
}

// canSurviveZone reports whether pushes can wait for a second zone, and still go on without any one zone. With
// two voting zones, they would stop whenever the link does. Members that are down count, so that an outage does not
// lower the goal.
func canSurviveZone(copies int, members []metadata.Member) bool {
	voting := map[string]bool{}
	storing := map[string]bool{}
	for _, m := range members {
		if !m.NoVote {
			voting[m.Zone] = true
		}
		if m.Weight > 0 {
			storing[m.Zone] = true
		}
	}
	return len(voting) >= 3 && len(storing) >= 2 && copies >= 2
}
