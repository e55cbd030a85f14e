package metadata

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// damageLog flips a bit of a text in a node's log, also while the node runs.
func damageLog(t *testing.T, dir, text string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "raft", "*.wal"))
	must(t, err)
	for _, name := range files {
		b, err := os.ReadFile(name)
		must(t, err)
		if at := bytes.Index(b, []byte(text)); at >= 0 {
			f, err := os.OpenFile(name, os.O_WRONLY, 0)
			must(t, err)
			_, err = f.WriteAt([]byte{b[at] ^ 1}, int64(at))
			must(t, errors.Join(err, f.Close()))
			return
		}
	}
	t.Fatalf("the log does not hold %q", text)
}

// The only voter repairs its log from its state, and a new member gets what was pushed.
func TestDamagedEntryIsNotReplicated(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("z")
		must(t, n.push("r", "precious", 1))
		must(t, n.push("r", "later", 2))
		n.stop()
		damageLog(t, n.dir, "precious")
		n.start(nil)
		other := m.add("z")
		if m.restartUntilEqual(t) > 0 {
			t.Error("the repaired node ended")
		}
		must(t, other.pull("r", "precious", 1))
		must(t, other.pull("r", "later", 2))
	})
}

// A running node that reads a damaged entry ends, and repairs it at its next start.
func TestDamagedEntryWhileRunning(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		leader, away := m.leader(), m.follower()
		away.stop()
		must(t, leader.push("r", "precious", 1))
		must(t, leader.push("r", "later", 2))
		damageLog(t, leader.dir, "precious")
		for i := range leader.raft.LastIndex() { // as for a follower that is far behind
			_ = leader.logs.GetLog(i+1, new(raft.Log))
		}
		away.start(nil)
		if m.restartUntilEqual(t) == 0 {
			t.Error("the node went on")
		}
		must(t, away.pull("r", "precious", 1))
	})
}

// An entry that the state does not have yet comes from the leader again.
func TestDamagedEntryNotApplied(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		n := m.follower()
		n.stop()
		older, current := t.TempDir(), filepath.Join(n.dir, "state")
		copyDir(t, older, current)
		n.start(nil)
		must(t, m.leader().push("r", "precious", 1))
		must(t, m.leader().push("r", "later", 2))
		m.restartUntilEqual(t)
		n.stop()
		must(t, os.RemoveAll(current))
		copyDir(t, current, older)
		damageLog(t, n.dir, "precious")
		n.start(nil)
		m.restartUntilEqual(t)
		must(t, n.pull("r", "precious", 1))
	})
}

// The files of an idle node soon hold all that it has applied.
func TestStateFollowsLog(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		must(t, n.push("r", "x", 1))
		want := n.state.Applied()
		eventually(t, "the entry in the state's files", func() error {
			crashed := t.TempDir()
			copyDir(t, crashed, filepath.Join(n.dir, "state"))
			s, err := state.OpenReadOnly(state.Config{Dir: crashed, Log: testLog()})
			if err != nil {
				return err
			}
			defer s.Close()
			if s.Applied() < want {
				return fmt.Errorf("they end at %d of %d", s.Applied(), want)
			}
			return nil
		})
	})
}

// A node that has lost its term during a resync could vote twice, so it abstains.
func TestRenewalWithoutTerm(t *testing.T) {
	c := &Catalog{cfg: Config{Dir: t.TempDir(), ID: "a", Now: time.Now}, log: testLog(), limits: defaultLimits()}
	c.reclaimer = newReclaimer(c)
	must(t, (&resyncMarker{Floor: state.Position{Term: 3, Index: 9}, Emptied: true}).write(c.cfg.Dir))
	must(t, c.repairAndOpenStores(func(err error) { t.Error(err) }))
	must(t, c.closeStores())
	if c.isEligibleLeader(state.Position{Term: 4, Index: 10}) || c.checkCountsForQuorum() == nil {
		t.Error("it takes part in a quorum")
	}
}
