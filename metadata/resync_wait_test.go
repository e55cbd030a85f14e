package metadata

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
)

// breakReads makes the files that match pattern fail with an error of the operating system, until mend is called.
func breakReads(t *testing.T, dir, pattern string) (mend func()) {
	names, _ := filepath.Glob(filepath.Join(dir, pattern))
	saved := t.TempDir()
	for _, name := range names {
		must(t, errors.Join(os.Rename(name, filepath.Join(saved, filepath.Base(name))), os.Symlink(name, name)))
	}
	return func() {
		for _, name := range names {
			must(t, os.Rename(filepath.Join(saved, filepath.Base(name)), name))
		}
	}
}

func (n *testNode) wantNoRepair(t *testing.T) {
	t.Helper()
	if repairs, losses := n.Repairs(); len(repairs)+len(losses) > 0 {
		t.Errorf("%s: repairs %q, losses %q", n.id, repairs, losses)
	}
}

func TestPassingReadErrorOnAllVoters(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		for i, pattern := range []string{"raft/*.wal", "raft/wal-meta.db", "state/*/MANIFEST-*"} {
			must(t, m.leader().push("r", "x", i))
			var mends []func()
			for _, n := range m.nodes {
				n.stop()
				mends = append(mends, breakReads(t, n.dir, pattern))
			}
			for _, n := range m.nodes {
				n.start(nil)
			}
			<-time.After(5 * m.timing.Election)
			for j, n := range m.nodes {
				if why := n.DescribeWait(); !strings.Contains(why, "cannot be read") {
					t.Errorf("%s: %s waits for %q", pattern, n.id, why)
				}
				mends[j]()
			}
			if restarts := m.restartUntilEqual(t); restarts > 0 {
				t.Errorf("%s: %d processes have ended", pattern, restarts)
			}
			must(t, m.leader().pull("r", "x", i))
		}
	})
}

// A lone node repairs nothing after a failed read, until it has lasted as a bad sector does.
func TestReadErrorOnLoneNode(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // hours pass
		n := newMesh(t).add("z")
		must(t, n.push("r", "x", 1))
		for _, pattern := range []string{"raft/*.wal", "state/*/MANIFEST-*"} {
			n.stop()
			mend := breakReads(t, n.dir, pattern)
			if err := n.tryOpen(nil); !errors.Is(err, ErrReadFailed) {
				t.Fatalf("%s: %v", pattern, err)
			}
			mend()
			<-time.After(time.Hour)
			n.start(nil)
			n.wantNoRepair(t)
		}
		n.stop()
		breakReads(t, n.dir, "state/*/MANIFEST-*")
		if err := n.tryOpen(nil); err == nil {
			t.Fatal("an earlier failure counts")
		}
		<-time.After(time.Minute)
		n.start(nil)
		must(t, n.pull("r", "x", 1))
	})
}

// A running node that cannot read a store needs no new process, and discards nothing.
func TestFailedReadReopens(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		must(t, n.push("r", "x", 1))
		n.state.Fatal(ErrReadFailed)
		if err := <-n.fatal; !errors.Is(err, ErrReopen) {
			t.Fatal(err)
		}
		n.stop()
		n.start(nil)
		must(t, n.pull("r", "x", 1))
		n.wantNoRepair(t)
	})
}

// Either member of two serves its whole database while the other is offline, and is repaired when that returns.
func TestWaitingMemberServes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 2, 1)
		for i, damaged := range m.nodes {
			other := m.nodes[1-i]
			must(t, damaged.push("r", "x", i))
			damaged.pushAndLoseState(t)
			other.stop()
			emptyFiles(t, damaged.dir, "raft/*.wal")
			damaged.start(nil)
			<-time.After(damaged.cfg.Timing.Alone)
			eventually(t, "readiness", damaged.Ready)
			got, err := damaged.Manifest(t.Context(), "r", oci.Reference{Tag: "x"})
			if want, _ := image(i); err != nil || got.Digest != want.Digest || !got.Degraded || damaged.push("r", "y", 1) == nil {
				t.Errorf("node %d: %+v, %v", i, got, err)
			}
			backup, _, err := damaged.LocalBackup(t.Context())
			must(t, err)
			must(t, backup.Close())
			if repairs, _ := damaged.Repairs(); len(repairs) > 0 {
				t.Errorf("node %d has moved its files: %q", i, repairs)
			}
			other.start(nil)
			m.restartUntilEqual(t)
			must(t, damaged.pull("r", "x", i))
		}
	})
}

// The leader has lost one voter, and the other returns at once without its log.
func TestAbstainingVoterKeepsNoLeader(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		leader := m.leader()
		m.follower().stop()
		damaged := m.follower()
		damaged.stop()
		emptyFiles(t, damaged.dir, "raft/*.wal")
		damaged.start(nil)
		<-time.After(4 * m.timing.Election)
		if s := leader.Status(); s.Leader != "" {
			t.Errorf("%+v", s)
		}
		damaged.wantNoRepair(t)
	})
}

// A recovery from a database without its log can be interrupted, and never lets the node lead the old epoch.
func TestInterruptedRecoveryFromDatabase(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		n := m.leader()
		must(t, n.push("r", "x", 1))
		for _, n := range m.nodes {
			n.stop()
		}
		emptyFiles(t, n.dir, "raft/wal-meta.db")
		crashed := t.TempDir()
		_, err := Recover(RecoverConfig{Dir: n.dir, ID: n.id, onStep: func(step string) {
			if step == "rebuilt" {
				copyDir(t, crashed, n.dir)
			}
		}})
		must(t, err)
		n.dir = crashed
		if err := n.tryOpen(nil); err == nil || !strings.Contains(err.Error(), "not finished") {
			t.Fatal(err)
		}
		done, err := Recover(RecoverConfig{Dir: n.dir, ID: n.id})
		must(t, err)
		n.epoch = done.Cluster.Epoch
		n.start(nil)
		must(t, n.pull("r", "x", 1))
		if !n.MayLackReferences() {
			t.Error("no loss is recorded")
		}
	})
}

// The snapshot of an earlier release consists of links to the tables of the database.
func TestSharedSnapshotIsCopiedAtStart(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.bounds.trailingLogs = 1
		n := m.add("z")
		must(t, n.push("r", "x", 1))
		n.stop()
		n.start(nil)
		must(t, errors.Join(n.push("r", "y", 2), n.raft.Snapshot().Error()))
		n.stop()
		saved, _ := filepath.Glob(filepath.Join(n.dir, "snapshots", "*", "db", "*.sst"))
		own := filepath.Join(n.dir, "state", "db-000001", filepath.Base(saved[0]))
		must(t, errors.Join(os.Remove(saved[0]), os.Link(own, saved[0]), os.WriteFile(saved[0]+".tmp", []byte("of a crash"), 0o600)))
		link := filepath.Join(t.TempDir(), "table") // outlives a compaction
		must(t, errors.Join(os.Link(own, link), n.tryOpen(nil)))
		emptyFiles(t, filepath.Dir(link), "table")
		emptyFiles(t, n.dir, "state/*/*.sst")
		n.start(nil)
		must(t, errors.Join(n.pull("r", "x", 1), n.pull("r", "y", 2)))
	})
}

// A member of an earlier version exits without recording the loss, so the leader does.
func TestSoleVoterRecordsLongerLog(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 2, 1)
		voter, other := m.leader(), m.follower()
		other.stop()
		for _, excess := range []uint64{0, 5} {
			raftServer{voter.Catalog}.ObserveLogEnd(raft.ServerID(other.id), voter.raft.LastIndex()+excess)
			<-time.After(time.Second)
			if voter.MayLackReferences() != (excess > 0) {
				t.Errorf("with %d more entries, the losses are %+v", excess, voter.listLosses())
			}
		}
	})
}

func TestWhichLeaderMayReplaceAWaitingNodesMetadata(t *testing.T) {
	lacksEntry := oci.ErrUnavailable.Because("%s 4", lacksEntryText)
	for name, row := range map[string]struct {
		hasNoLeader, isFollowed, isDirUnusable bool
		probe                                  error // the leader's answer
		want, wantLoss                         bool
	}{
		"a confirmed leader":         {want: true},
		"no leader":                  {hasNoLeader: true},
		"one without a quorum":       {probe: errSilent, isFollowed: true},
		"one that lacks an entry":    {probe: lacksEntry},
		"which most voters follow":   {probe: lacksEntry, isFollowed: true, want: true, wantLoss: true},
		"unless the loss is unsaved": {probe: lacksEntry, isFollowed: true, isDirUnusable: true},
	} {
		asFollower.run(t, name, func(t *testing.T, n *scriptedNode) {
			loseTail(n)
			if row.hasNoLeader {
				n.refuseLeader("b", errOldCopy, false)
			}
			if row.isDirUnusable {
				makeDirUnusable(t, n.Catalog)
			}
			n.answer = func(member string, r *http.Request) (any, error) {
				switch {
				case r.URL.Path == reclaim.Path && row.isFollowed:
					return reclaim.Standing{Leader: "b"}, nil
				case r.URL.Query().Get(appliedEntryParam) == "4.1.0" && member != "c":
					return indexMessage{}, row.probe
				}
				return nil, errSilent
			}

			got := n.confirmLeaderForResync(t.Context())

			marker := n.resync.Load()
			if got != row.want || marker.KeepsOldFiles != row.wantLoss || (len(n.listLosses()) > 0) != row.wantLoss || !marker.IsTailLost {
				t.Errorf("confirmed is %t, with %+v and the losses %v; want %t, and the files kept with a loss: %t", got, marker, n.listLosses(), row.want, row.wantLoss)
			}
		})
	}
}

func TestLossOfAWaitingNodeBeginsAtTheLastEntryThatTheLeaderHas(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		n.follow("b", 2, newEntries(2, 5, 6)...)
		applyNext(t, n.state, newPushCommand())
		applyNext(t, n.state, newPushCommand())
		loseTail(n)
		n.answer = func(_ string, r *http.Request) (any, error) {
			switch {
			case r.URL.Path == reclaim.Path:
				return reclaim.Standing{Leader: "b"}, nil
			case r.URL.Query().Get(appliedEntryParam) == "5.2.5":
				return indexMessage{}, nil
			}
			return nil, oci.ErrUnavailable.Because("%s 6", lacksEntryText)
		}

		isConfirmed := n.confirmLeaderForResync(t.Context())

		if losses := n.listLosses(); !isConfirmed || len(losses) != 1 || !losses[0].From.Equal(time.Unix(0, 5)) {
			t.Errorf("confirmed is %t, with the losses %+v; want one from the time of entry 5", isConfirmed, losses)
		}
	})
}
