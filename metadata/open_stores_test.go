package metadata

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// takeSnapshot returns a node's newest snapshot, taken now, as raft would send it.
func takeSnapshot(t testing.TB, n *testNode) (*raft.SnapshotMeta, []byte) {
	t.Helper()
	must(t, n.raft.Snapshot().Error())
	store, err := raftstore.OpenSnapshots(filepath.Join(n.dir, "snapshots"), n.state, testLog())
	must(t, err)
	list, err := store.List()
	must(t, err)
	meta, r, err := store.Open(list[0].ID)
	must(t, err)
	b, err := io.ReadAll(r)
	must(t, errors.Join(err, r.Close()))
	return meta, b
}

// storeReceivedSnapshot does to the folder of a node that is down what raft does when a
// snapshot comes, up to a crash before or after it was restored.
func storeReceivedSnapshot(t testing.TB, dir string, meta *raft.SnapshotMeta, b []byte, restore bool) {
	t.Helper()
	s, err := state.Open(state.Config{Dir: filepath.Join(dir, "state"), Log: testLog(), Fatal: func(err error) { t.Error(err) }})
	must(t, err)
	store, err := raftstore.OpenSnapshots(filepath.Join(dir, "snapshots"), s, testLog())
	must(t, err)
	sink, err := store.Create(1, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
	must(t, err)
	_, err = sink.Write(b)
	must(t, errors.Join(err, sink.Close()))
	if restore {
		_, r, err := store.Open(sink.ID())
		must(t, err)
		must(t, errors.Join(s.Restore(r), r.Close()))
	}
	must(t, s.Close())
}

// openCopy opens a folder as a node that belongs to the mesh of like.
func openCopy(t testing.TB, like *testNode, dir string) (*Catalog, error) {
	cfg := like.cfg
	cfg.Dir, cfg.Listener, cfg.ID = dir, listen(t, "z"), "00000000-0000-4000-8000-000000000009"
	return open(cfg, like.limits)
}

// reopen is openCopy followed by Close.
func reopen(t testing.TB, like *testNode, dir string) error {
	t.Helper()
	c, err := openCopy(t, like, dir)
	if err != nil {
		return err
	}
	return c.Close()
}

// A snapshot may hold more than its index says: the commands applied between
// raft's Snapshot and Persist.
func TestSnapshotAheadOfItsIndex(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("z")
		for i := range 20 {
			must(t, n.push("r", "x", i))
		}
		meta, b := takeSnapshot(t, n)
		meta.Index -= 3
		dir := t.TempDir()
		storeReceivedSnapshot(t, dir, meta, b, true)
		must(t, reopen(t, n, dir))
	})
}

// Raft empties its log after a snapshot that the state was ahead of: the state
// stays as it is, and the node must still start.
func TestLogEmptiedByOlderSnapshot(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("z")
		for i := range 10 {
			must(t, n.push("r", "x", i))
		}
		meta, older := takeSnapshot(t, n)
		for i := range 10 {
			must(t, n.push("r", "y", i))
		}
		_, newer := takeSnapshot(t, n)
		dir := t.TempDir()
		storeReceivedSnapshot(t, dir, meta, older, false)
		s, err := state.Open(state.Config{Dir: filepath.Join(dir, "state"), Log: testLog(), Fatal: func(err error) { t.Error(err) }})
		must(t, err)
		must(t, s.Restore(bytes.NewReader(newer))) // in place of the log that led there
		have := s.Applied()
		must(t, s.Close())
		lost := t.TempDir()
		copyDir(t, lost, dir)
		c, err := openCopy(t, n, lost)
		must(t, err)
		must(t, c.Close())
		if !c.isAbstaining() {
			t.Fatal("a node that lost its log does not abstain")
		}
		must(t, os.Mkdir(filepath.Join(dir, "raft"), 0o700))
		logs, err := raftstore.OpenLog(filepath.Join(dir, "raft"), raftnet.NewLogger(testLog()), n.limits.forLog(), func(err error) { t.Error(err) })
		must(t, err)
		logs.Applied = func() uint64 { return have }
		must(t, logs.SetUint64([]byte(raftstore.TermKey), meta.Term)) // as Raft does before it appends
		for i := range have {
			must(t, logs.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: []byte{0}}))
		}
		must(t, logs.DeleteRange(1, have-1)) // keeps one
		if n, err := logs.AppliedWhenEmptied(); n != 0 || err != nil {
			t.Errorf("it was not emptied, but noted %d %v", n, err)
		}
		must(t, logs.DeleteRange(have, have))
		must(t, logs.Close())
		must(t, reopen(t, n, dir))
	})
}

// A crash after a snapshot was received and before raft has emptied its log
// leaves a log that ends before the snapshot; the node catches up all the same.
func TestGapAfterSnapshot(t *testing.T) {
	t.Parallel()
	for _, restored := range []bool{false, true} {
		t.Run(fmt.Sprint("restored ", restored), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newMesh(t)
				m.bounds.trailingLogs = 4
				for range 4 {
					m.add("z")
				}
				m.settle(3)
				leader := m.leader()
				n := m.node(leader.Status().Replicas[0])
				must(t, leader.push("r", "x", 1))
				must(t, n.pull("r", "x", 1))
				n.stop()
				for i := range 50 {
					must(t, leader.push("r", "x", i))
				}
				meta, b := takeSnapshot(t, leader)
				storeReceivedSnapshot(t, n.dir, meta, b, restored)
				n.start(nil)
				if last, err := n.logs.LastIndex(); err != nil || (last != 0 && last < meta.Index) {
					t.Fatalf("the log ends at %d, the snapshot at %d (%v)", last, meta.Index, err)
				}
				for i := range 20 {
					must(t, leader.push("r", "x", 100+i))
				}
				ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
				defer cancel()
				if err := n.state.WaitApplied(ctx, leader.state.Applied()); err != nil {
					t.Errorf("applied %d of %d: %v", n.state.Applied(), leader.state.Applied(), err)
				}
				m.wantEqualReplicas(t)
			})
		})
	}
}

// A snapshot that was received and not restored, and that is damaged since, is
// as if it had never come. The older one does not take its place: raft would go
// on from its index, and the state skip what is pushed then.
func TestDamagedSnapshotReceived(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("z")
		for i := range 20 {
			must(t, n.push("r", fmt.Sprint(i), i))
		}
		takeSnapshot(t, n)
		for i := range 20 {
			must(t, n.push("r", fmt.Sprint(i), 100+i))
		}
		n.stop()
		before := t.TempDir()
		copyDir(t, before, n.dir)
		n.start(nil)
		must(t, n.push("r", "x", 1))
		meta, b := takeSnapshot(t, n)
		n.stop()

		n.dir = before
		storeReceivedSnapshot(t, n.dir, meta, b, false)
		file := filepath.Join(n.dir, "snapshots", newestFolder(t, n.dir), "stream")
		b[len(b)/2] ^= 1
		must(t, os.WriteFile(file, b, 0o600))
		n.start(nil)
		must(t, n.pull("r", "19", 119))
		for i := range 5 {
			tag := fmt.Sprint("new", i)
			must(t, n.push("r", tag, i))
			must(t, n.pull("r", tag, i))
		}
	})
}

func newestFolder(t testing.TB, dir string) string {
	t.Helper()
	store := raftstore.ViewSnapshots(filepath.Join(dir, "snapshots"), nil, testLog())
	metas, err := store.ListMeta()
	must(t, err)
	return metas[0].ID
}

// A power cut between raft's two writes leaves a founder with a term and no entry.
func TestFounderInterrupted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.make("z")
		must(t, os.MkdirAll(filepath.Join(n.dir, "raft"), 0o700))
		logs, err := raftstore.OpenLog(filepath.Join(n.dir, "raft"), raftnet.NewLogger(testLog()), m.bounds.forLog(), func(err error) { t.Error(err) })
		must(t, err)
		must(t, logs.SetUint64([]byte(raftstore.TermKey), 1))
		must(t, logs.Close())
		n.epoch = 1
		n.start(&Cluster{ID: m.id, Epoch: 1, Replicas: 3})
		must(t, n.push("r", "x", 1))
	})
}

func TestOnlyMetadataOfThePresentedEpochOpens(t *testing.T) {
	c := &Catalog{cfg: Config{Epoch: 2}, state: newMemoryState(t)}
	must(t, c.checkEpoch())

	applyMembers(t, c.state, newTestMember("a"))
	for epoch, want := range map[Epoch]bool{0: true, 1: true, 2: false} {
		c.cfg.Epoch = epoch
		if err := c.checkEpoch(); (err == nil) != want {
			t.Errorf("metadata of epoch 1 at a node of epoch %s gives %v, want it accepted: %t", epoch, err, want)
		}
	}
}
