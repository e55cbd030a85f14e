package metadata

import (
	"errors"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestDefaultGoalYieldsToAStatedOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		ctx := t.Context()
		m := newMesh(t)
		m.addZones("ab", 1)
		n := m.nodes[0]
		expect := func(when string, survivesZone, isDefault bool) {
			t.Helper()
			got, err := n.IsGoalDefault()
			if err != nil || got != isDefault || n.Cluster().SurviveZone != survivesZone {
				t.Fatalf("%s: zone is %t and default is %t (%v), want %t and %t",
					when, n.Cluster().SurviveZone, got, err, survivesZone, isDefault)
			}
		}
		leaveUnset := func() {
			_, err := n.Change(ctx, "", DefaultGoalSetting())
			must(t, err)
		}

		must(t, n.SetDefaultGoal(ctx, true))
		expect("in an upgraded mesh", false, false)

		leaveUnset()
		must(t, n.SetDefaultGoal(ctx, true))
		must(t, n.SetSurviveZone(oci.WithDryRun(ctx, true), "ann", false))
		expect("after a dry run", true, true)

		must(t, n.SetReplicas(ctx, "ann", 1))
		expect("with one copy", false, true)
		must(t, n.SetReplicas(ctx, "ann", 2))

		stale, err := n.readGoalMarker()
		must(t, err)
		must(t, n.SetSurviveZone(ctx, "ann", false))
		late := newClusterCommand("", ClusterChange{SurviveZone: new(true)}, []Change{updateGoalMarker(stale, true)})
		if _, err := n.write(ctx, late); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("the leader's choice from before the statement: %v, want a conflict", err)
		}
		expect("after the same value was stated", false, false)

		leaveUnset()
		must(t, n.writePolicy(ctx, "ann", &wire.Policy{SurviveZone: new(true)}))
		must(t, n.SetDefaultGoal(ctx, false))
		expect("after a statement through 0.10.0", true, false)
	})
}
