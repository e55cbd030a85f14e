package metadata

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// comparisonReport is a situation in which etcd's corruption check has raised a false alarm, or missed a difference.
type comparisonReport struct {
	name string
	// prepare gets three voters with the tag r:stable, and returns the member that must be outvoted, or nil.
	prepare func(t *testing.T, m *testMesh) *testNode
}

func listComparisonReports() []comparisonReport {
	return []comparisonReport{
		{"no write since a compaction (etcd#14325)", func(t *testing.T, m *testMesh) *testNode {
			wrong := m.follower()
			forgetTag(t, wrong, "stable")
			must(t, wrong.push("r", "last", 2))
			for _, n := range m.nodes {
				must(t, n.Sync(t.Context()))
				must(t, n.compactLog(t.Context(), 1))
			}
			return wrong
		}},
		{"one member has compacted deleted keys and restarted (etcd#15919)", func(t *testing.T, m *testMesh) *testNode {
			for _, value := range [][]byte{{1}, nil} {
				_, err := m.leader().Change(t.Context(), "", Change{Key: "deleted", Value: value})
				must(t, err)
			}
			changeDatabase(t, m.follower(), func(db *pebble.DB) error { return db.Compact(t.Context(), []byte{0}, []byte{0xff}, false) })
			return nil
		}},
		{"a member applies entries again after a crash (kubermatic#11403)", func(t *testing.T, m *testMesh) *testNode {
			n := m.follower()
			n.pushAndLoseState(t)
			n.start(nil)
			return nil
		}},
		{"the member that differs lags (etcd#14039)", func(t *testing.T, m *testMesh) *testNode {
			wrong := m.follower()
			forgetTag(t, wrong, "stable")
			wrong.stop()
			must(t, m.leader().push("r", "later", 2))
			must(t, m.leader().compactLog(t.Context(), 100))
			wrong.start(nil)
			return wrong
		}},
		{"only an account differs (etcd#11651)", func(t *testing.T, m *testMesh) *testNode {
			_, err := m.leader().Change(t.Context(), "", Change{Key: "users/ann", Value: []byte{1}})
			must(t, err)
			wrong := m.follower()
			changeDatabase(t, wrong, func(db *pebble.DB) error { return deleteBySuffix(db, "users/ann") })
			return wrong
		}},
		{"a learner differs (etcd-defrag#26)", func(t *testing.T, m *testMesh) *testNode {
			learner := m.add("z")
			m.settle(3)
			forgetTag(t, learner, "stable")
			return learner
		}},
		{"a new member has only a snapshot (etcd#8554)", func(t *testing.T, m *testMesh) *testNode {
			must(t, m.leader().compactLog(t.Context(), 1))
			m.add("z")
			m.settle(3)
			return nil
		}},
		{"members from before a recovery still run (etcd#15548)", func(t *testing.T, m *testMesh) *testNode {
			for _, n := range m.nodes {
				must(t, n.Sync(t.Context()))
			}
			n := m.follower()
			n.stop()
			must(t, m.leader().push("r", "old", 2))
			got, err := Recover(RecoverConfig{Dir: n.dir, ID: n.id, Keep: m.alive(n.id)})
			must(t, err)
			oldLeader := m.leader()
			n.restartAt(got.Cluster.Epoch)
			must(t, n.push("r", "new", 3))
			must(t, n.stateChecker.RunRound(t.Context()))
			must(t, oldLeader.stateChecker.RunRound(t.Context()))
			return nil
		}},
		{"a backup was restored (etcd#15548)", func(t *testing.T, m *testMesh) *testNode {
			restored := newOtherMesh(t, 3, 3)
			must(t, restored.follower().Restore(t.Context(), bytes.NewReader(backup(t, m.leader())), time.Now()))
			must(t, restored.leader().stateChecker.RunRound(t.Context()))
			wantMismatches(t, restored, "")
			return nil
		}},
	}
}

func deleteBySuffix(db *pebble.DB, suffix string) error {
	it, err := db.NewIter(nil)
	if err != nil {
		return err
	}
	defer it.Close()
	for it.First(); it.Valid(); it.Next() {
		if bytes.HasSuffix(it.Key(), []byte(suffix)) {
			return db.Delete(it.Key(), pebble.Sync)
		}
	}
	return os.ErrNotExist
}

func TestComparisonInReportedSituations(t *testing.T) {
	t.Parallel()
	for _, report := range listComparisonReports() {
		t.Run(report.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newSettledMesh(t, 3, 3)
				must(t, m.leader().push("r", "stable", 1))
				if wrong := report.prepare(t, m); wrong != nil {
					must(t, m.leader().stateChecker.RunRound(t.Context()))
					wantMismatches(t, m, "the metadata of "+wrong.member().Name+" differed")
					if restarts := m.restartUntilEqual(t); restarts != 1 {
						t.Errorf("%d nodes have ended", restarts)
					}
				}
				must(t, m.leader().stateChecker.RunRound(t.Context()))
				wantMismatches(t, m, "")
				for _, n := range m.nodes {
					must(t, n.pull("r", "stable", 1))
				}
			})
		})
	}
}
