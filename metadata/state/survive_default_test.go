package state

import (
	"bytes"
	"io"
	"testing"
)

func TestRestoreKeepsTheDefaultGoalOnlyIfBothHaveIt(t *testing.T) {
	t.Parallel()
	type goal struct{ survivesZone, isDefault bool }
	node, zone := goal{false, false}, goal{true, false}
	defaultNode, defaultZone := goal{false, true}, goal{true, true}

	for _, row := range []struct{ backup, mesh, want goal }{
		{node, defaultZone, node}, // also a backup of 0.10.0
		{node, defaultNode, node},
		{zone, defaultNode, zone},
		{defaultZone, defaultNode, defaultZone},
		{defaultNode, node, node},
		{defaultNode, zone, zone},
	} {
		old, own := newReplica(t), newReplica(t)
		for r, g := range map[*replica]goal{old: row.backup, own: row.mesh} {
			r.applyInTurn(founderOfLevel(FeatureLevel))
			if g.isDefault {
				r.applyInTurn(changes(setTo(DefaultGoalKey, string(EncodeDefaultGoal(g.survivesZone)))))
			}
			if r == own {
				r.applyInTurn(changes(setTo("user/own", "x")))
			}

			cluster := r.Cluster()
			cluster.SurviveZone = g.survivesZone
			must(t, r.db.Set([]byte{keyCluster}, encodeCluster(cluster), nil))
		}

		stream, err := own.Rewrite(bytes.NewReader(old.stream()), Position{Term: 9, Index: 99})
		must(t, err)
		b, err := io.ReadAll(stream)
		must(t, err)
		must(t, own.restore(b))

		marker, err := own.SettingValue(DefaultGoalKey)
		must(t, err)
		got := goal{own.Cluster().SurviveZone, IsDefaultGoal(own.Cluster(), marker)}
		if got != row.want || (marker != nil) != got.isDefault {
			t.Errorf("the backup %+v in the mesh %+v gives %+v with %q, want %+v", row.backup, row.mesh, got, marker, row.want)
		}
		if account, _ := own.SettingValue("user/own"); account == nil {
			t.Errorf("the backup %+v has no configuration, but has erased that of the mesh", row.backup)
		}
	}
}
