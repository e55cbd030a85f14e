package metadata

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// forgetTag deletes the record of r:tag from the database of n, with valid checksums.
func forgetTag(t *testing.T, n *testNode, tag string) {
	t.Helper()
	changeDatabase(t, n, func(db *pebble.DB) error { return db.Delete([]byte("\x10r\x00t"+tag), pebble.Sync) })
}

// changeDatabase restarts n, and calls change while it is stopped.
func changeDatabase(t *testing.T, n *testNode, change func(*pebble.DB) error) {
	t.Helper()
	must(t, n.Sync(t.Context()))
	n.stop()
	dirs, err := filepath.Glob(filepath.Join(n.dir, "state", "db-*"))
	must(t, err)
	db, err := pebble.Open(dirs[0], &pebble.Options{})
	must(t, err)
	must(t, change(db))
	must(t, db.Close())
	n.start(nil)
	eventually(t, "the restart", func() error { return n.Writable(t.Context()) })
}

func wantMismatches(t *testing.T, m *testMesh, want string) {
	t.Helper()
	for _, n := range m.running() {
		got := strings.Join(n.StateMismatches(), "\n")
		if !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("%s warns %q, want %q", n.id, got, want)
		}
	}
}

func TestOutvotedMemberReplacesItsState(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"follower", "leader"} { // etcd-io/etcd#14849
		t.Run(role, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newSettledMesh(t, 3, 3)
				must(t, m.leader().push("r", "stable", 1))
				wrong := m.follower()
				forgetTag(t, wrong, "stable")
				m.settle(3)
				must(t, wrong.raft.Snapshot().Error()) // a rebuild from this snapshot would keep the fault
				eventually(t, "the role", func() error {
					if (m.leader() == wrong) == (role == "leader") {
						return nil
					}
					id := raft.ServerID(wrong.id)
					if role != "leader" {
						id = raft.ServerID(m.follower().id)
					}
					return fmt.Errorf("transfer: %v", m.leader().raft.LeadershipTransferToServer(id, raft.ServerAddress(id)).Error())
				})
				if wrong.pull("r", "stable", 1) == nil {
					t.Fatal("the tag is not forgotten")
				}

				must(t, m.leader().stateChecker.RunRound(t.Context()))
				wantMismatches(t, m, "the metadata of "+wrong.member().Name+" differed")
				if restarts := m.restartUntilEqual(t); restarts != 1 {
					t.Errorf("%d nodes have ended", restarts)
				}
				for _, n := range m.nodes {
					must(t, n.pull("r", "stable", 1))
				}
				must(t, m.leader().stateChecker.RunRound(t.Context()))
				wantMismatches(t, m, "")
			})
		})
	}
}

func TestNothingIsReplacedWithoutAMajority(t *testing.T) {
	t.Parallel()
	for members, voters := range map[int]int{2: 1, 3: 3} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newSettledMesh(t, members, voters)
				for i, n := range m.nodes[1:] {
					must(t, m.leader().push("r", fmt.Sprint("v", i), i))
					forgetTag(t, n, fmt.Sprint("v", i))
				}
				must(t, m.leader().stateChecker.RunRound(t.Context()))
				wantMismatches(t, m, "nothing is replaced")
				for _, n := range m.nodes {
					must(t, n.state.Failure())
				}

				m.follower().stop() // etcd-io/etcd#13766
				must(t, m.leader().stateChecker.RunRound(t.Context()))
				wantMismatches(t, m, "nothing is replaced")
			})
		})
	}
}

// The members batch their entries differently, and are never at the same index when they are asked.
func TestComparisonUnderWrites(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 4, 3)
		leader := m.leader()
		compareUnderWrites := func(round int) {
			var pushes sync.WaitGroup
			for i := range 8 {
				pushes.Go(func() {
					for j := range 4 {
						if err := leader.push("r", fmt.Sprint("v", i), 100*round+10*i+j); err != nil {
							t.Error(err)
						}
					}
				})
			}
			defer pushes.Wait()
			must(t, leader.stateChecker.RunRound(t.Context()))
		}
		for round := range 5 {
			compareUnderWrites(round)
			wantMismatches(t, m, "")
		}
		must(t, leader.push("r", "stable", 1))
		wrong := m.follower()
		forgetTag(t, wrong, "stable")
		compareUnderWrites(5)
		wantMismatches(t, m, "the metadata of "+wrong.member().Name+" differed")
		m.restartUntilEqual(t)
	})
}
