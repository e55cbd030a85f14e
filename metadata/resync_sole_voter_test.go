package metadata

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
)

// loseMetadata stops n, and deletes its whole directory.
func (n *testNode) loseMetadata(t *testing.T) {
	n.stop()
	n.isMember = true
	must(t, os.RemoveAll(n.dir))
}

// wantToWait requires that n has begun no term after several election timeouts, and names cause.
func (n *testNode) wantToWait(t *testing.T, cause string) {
	t.Helper()
	<-time.After(5 * n.mesh.timing.Election)
	if err := n.Ready(); err == nil || !strings.Contains(err.Error(), cause) || n.Status().Elections > 0 || (n.Applied() > 0 && !n.isWaitingWithState()) {
		t.Fatalf("readiness %v, want %q; %+v", err, cause, n.Status())
	}
}

// The newest change is only in the log of one non-voter, which does not know that it is committed, and returns last.
func TestSoleVoterRecoversFromMostAdvancedMember(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.noVote = 2
		behind := m.add("z")
		ahead := m.add("z")
		voter := m.add("z")
		eventually(t, "the vote to move", func() error {
			if !voter.isSoleVoter() {
				return fmt.Errorf("%+v", voter.Status())
			}
			return nil
		})
		m.settle(1)
		must(t, behind.push("r", "first", 1))
		behind.stop()
		ahead.pushAndLoseState(t)
		must(t, removeAll(ahead.dir, commitMarkFile))
		voter.stop()
		voter.start(nil) // no other member sees this term
		must(t, voter.push("r", "lost", 2))
		<-time.After(2 * m.timing.Tick)
		term := voter.Status().Term
		voter.loseMetadata(t)

		behind.start(nil)
		for range 2 {
			voter.stop()
			voter.start(nil)
			voter.wantToWait(t, ahead.member().Name+" does not answer")
		}
		ahead.start(nil)
		if restarts := m.restartUntilEqual(t); restarts > 0 || voter.Status().Term <= term {
			t.Errorf("%d restarts; term %d after %d", restarts, voter.Status().Term, term)
		}
		for _, n := range m.nodes {
			must(t, errors.Join(n.pull("r", "first", 1), n.pull("r", "latest", 9), n.push("r", "new", 3)))
			if _, lossy := n.Repairs(); len(lossy) != 1 || !strings.Contains(lossy[0], ahead.member().Name) || !n.MayLackReferences() {
				t.Errorf("%s warns %q", n.id, lossy)
			}
		}
		behind.skew.Store(int64(8 * 24 * time.Hour))
		if behind.MayLackReferences() {
			t.Error("blobs are not collected after a week")
		}
	})
}

// What the voter can still read is newer than the copy of a member that was offline.
func TestSoleVoterKeepsItsRemains(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 2, 1)
		voter := m.leader()
		other := m.follower()
		for i, isStateLost := range []bool{false, true} {
			other.stop()
			must(t, voter.push("r", "unsent", i))
			must(t, voter.raft.Snapshot().Error())
			voter.pushAndLoseState(t)
			emptyFiles(t, voter.dir, "raft/*.wal")
			if isStateLost {
				must(t, removeAll(voter.dir, "state"))
			}
			interruptRepair(t, voter, 1)
			voter.start(nil)
			voter.wantToWait(t, "does not answer")
			if repairs, _ := voter.Repairs(); len(repairs) > i {
				t.Errorf("it has moved its files while it waits: %q", repairs)
			}
			other.start(nil)
			if err := <-voter.fatal; !errors.Is(err, ErrReopen) {
				t.Fatal(err)
			}
			other.stop()
			voter.stop()
			voter.start(nil)
			if voter.freeRepairSpace() {
				t.Error("it deletes its old files before it has new ones")
			}
			other.start(nil)
			m.restartUntilEqual(t)
			must(t, other.pull("r", "unsent", i))
		}
	})
}

func TestInterruptedRecoveryOfSoleVoter(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 2, 1)
		voter := m.leader()
		for i, last := range []string{"copy from a member", "install the copy"} {
			must(t, m.follower().push("r", "x", i))
			voter.loseMetadata(t)
			voter.onRepairStep = func(step string) error {
				if step == last {
					return errors.New("a crash")
				}
				return nil
			}
			voter.start(nil)
			eventually(t, last, func() error {
				if why := voter.Renewing(); !strings.Contains(why, "a crash") {
					return errors.New(why)
				}
				return nil
			})
			voter.stop()
			voter.onRepairStep = nil
			voter.start(nil)
			m.restartUntilEqual(t)
			must(t, voter.pull("r", "x", i))
		}
	})
}

// A member that was offline while the mesh grew still takes the first node for the only voter.
func TestFormerSoleVoterDoesNotLead(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 2, 1)
		first := m.leader()
		outdated := m.follower()
		outdated.stop()
		newer := []*testNode{m.add("z"), m.add("z")}
		m.settle(3)
		first.loseMetadata(t)
		m.setPartition([]*testNode{first, outdated}, newer, true)
		outdated.start(nil)
		first.start(nil)
		must(t, m.leader().push("r", "x", 1))
		first.wantToWait(t, "no leader")
		outdated.stop()
		m.setPartition([]*testNode{first}, newer, false)
		m.restartUntilEqual(t)
		must(t, first.pull("r", "x", 1))
	})
}

// The disk with the metadata is missing at one start, and back at the next.
func TestSoleVoterDistrustsReturnedDisk(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 2, 1)
		voter := m.leader()
		voter.stop()
		disk := filepath.Join(t.TempDir(), "disk")
		must(t, os.Rename(voter.dir, disk))
		voter.loseMetadata(t)
		voter.start(nil)
		m.restartUntilEqual(t)
		must(t, m.follower().push("r", "meanwhile", 1))
		voter.loseMetadata(t)
		must(t, os.Rename(disk, voter.dir))
		voter.start(nil)
		m.restartUntilEqual(t)
		must(t, voter.pull("r", "meanwhile", 1))
	})
}

func TestSoleVoterIsRecordedExactlyWhileItIsOne(t *testing.T) {
	for name, row := range map[string]struct {
		script                script
		change                condition
		asLeader, asNonLeader bool // whether the record stays
	}{
		"the only voter of two": {script: asSoleVoter, asLeader: true, asNonLeader: true},
		"the only member":       {script: script{voters: "a"}, asNonLeader: true},
		"one of three":          {script: asFollower},
		"during a resync":       {script: asFollower, change: loseTail, asNonLeader: true},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)
			r := n.reclaimer
			must(t, r.file.Write(n.state.Agreed(), 1))
			r.record = r.file.Read(1)

			r.removeOutdatedRecord()
			if got := r.file.Read(1); (got != nil) != row.asNonLeader {
				t.Errorf("a node that does not lead leaves the record %+v, want one: %t", got, row.asNonLeader)
			}

			must(t, r.updateRecord(n.state.Agreed(), 2))
			if got := r.file.Read(1); (got != nil) != row.asLeader || (got != nil && got.Term != 2) {
				t.Errorf("a leader leaves the record %+v, want one of its term: %t", got, row.asLeader)
			}
		})
	}
}

func TestStandingOfAMember(t *testing.T) {
	restartWhole := func(n *scriptedNode) { n.writeCaughtUpMarker() }
	catchUp := func(n *scriptedNode) { n.recordCaughtUp(readIndex{began: time.Now()}) }
	for name, row := range map[string]struct {
		changes []condition
		leader  string
		isWhole bool
	}{
		"it has never caught up": {leader: "b"},
		"it has in this run":     {changes: []condition{catchUp}, leader: "b", isWhole: true},
		"in an earlier run":      {changes: []condition{restartWhole}, leader: "b", isWhole: true},
		"and lost entries since": {changes: []condition{restartWhole, loseTail}},
	} {
		asFollower.run(t, name, func(t *testing.T, n *scriptedNode) {
			n.follow("b", 2, newEntries(2, 5, 5)...)
			for _, apply := range row.changes {
				apply(n)
			}

			want := reclaim.Standing{
				Term: 2, End: Position{Term: 2, Index: 5}, Applied: 4, Voters: []string{"a", "b", "c"}, IsWhole: row.isWhole, Leader: row.leader,
			}
			if got, err := n.reclaimer.readStanding(); !reflect.DeepEqual(got, want) || err != nil {
				t.Errorf("the standing is %+v, %v; want %+v with the leader %q", got, err, want, row.leader)
			}

			turnReadOnly(n)
			if _, err := n.reclaimer.readStanding(); err == nil {
				t.Error("a read-only member gives its standing, want an error")
			}
		})
	}
}

// The record may be all that is left of the members, and be readable again at the next start.
func TestRecordThatTheStartCouldNotReadIsNotOutdated(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		must(t, n.reclaimer.file.Write(n.state.Shown(), 2))

		n.reclaimer.removeOutdatedRecord()

		if n.reclaimer.file.Read(1) == nil {
			t.Error("the record is deleted, want it kept")
		}
	})
}
