package metadata

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// rewriteFiles changes the matching files in place, as a disk does, so that hard links change too.
func rewriteFiles(t *testing.T, dir, pattern string, change func([]byte) []byte) {
	t.Helper()
	names, _ := filepath.Glob(filepath.Join(dir, pattern))
	if len(names) == 0 {
		t.Fatalf("no file matches %s", pattern)
	}
	for _, name := range names {
		b, err := os.ReadFile(name)
		must(t, errors.Join(err, os.WriteFile(name, change(b), 0o600)))
	}
}

func emptyFiles(t *testing.T, dir, pattern string) {
	t.Helper()
	rewriteFiles(t, dir, pattern, func([]byte) []byte { return nil })
}

// tryOpen opens and closes the metadata of a stopped node.
func (n *testNode) tryOpen(onRepairStep func(string) error) error {
	cfg := n.cfg
	cfg.Dir = n.dir
	cfg.Listener = listen(n.mesh.t, n.zone)
	cfg.onRepairStep = onRepairStep
	c, err := open(cfg, n.limits)
	if err != nil {
		return err
	}
	return c.Close()
}

// pushAndLoseState leaves a stopped node whose log has the tag "latest", and whose state does not.
func (n *testNode) pushAndLoseState(t *testing.T) {
	n.stop()
	older := t.TempDir()
	copyDir(t, older, filepath.Join(n.dir, "state"))
	n.start(nil)
	must(t, n.push("r", "latest", 9))
	n.stop()
	must(t, removeAll(n.dir, "state"))
	copyDir(t, filepath.Join(n.dir, "state"), older)
}

// Pebble opens a database whose manifest has lost the last flush, and its WAL then supplies the applied index.
func TestGapInState(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		must(t, n.push("r", "flushed", 1))
		n.stop()
		n.start(nil)
		must(t, n.push("r", "later", 2))
		n.stop()
		rewriteFiles(t, n.dir, "state/*/MANIFEST-*", func(b []byte) []byte {
			b[len(b)-10] ^= 1
			return b
		})
		n.isDiskReadOnly.Store(true)
		if err := n.tryOpen(nil); err == nil {
			t.Error("a node that cannot repair the gap serves")
		}
		n.isDiskReadOnly.Store(false)
		n.start(nil)
		must(t, errors.Join(n.pull("r", "flushed", 1), n.pull("r", "later", 2)))
		if complete, _ := n.Repairs(); len(complete) != 1 || !strings.Contains(complete[0], "the changes of entries") {
			t.Errorf("repairs: %q", complete)
		}
	})
}

// A state without its WAL is merely behind, and must still yield checkpoints.
func TestStateWithoutWAL(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		must(t, n.push("r", "x", 1))
		n.stop()
		files, _ := filepath.Glob(filepath.Join(n.dir, "state", "*", "*.log"))
		must(t, os.Remove(files[len(files)-1]))
		n.start(nil)
		_, err := n.hash()
		must(t, errors.Join(err, n.pull("r", "x", 1)))
	})
}

// A repair that is interrupted after any of its steps is finished by the next start. The log is compacted, so each
// store has something that the others lack.
func TestInterruptedRepair(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(size, " members"), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newMesh(t)
				m.bounds.trailingLogs = 1
				for range size {
					m.add("z")
				}
				m.settle(size - 1 + size%2)
				n := m.nodes[0]
				for _, pattern := range []string{"state/*/*.sst", "snapshots/*/db/*.sst", "raft/wal-meta.db"} {
					for steps, isDone := 1, false; !isDone; steps++ {
						n.stop()
						n.start(nil)
						must(t, n.push("r", "before", steps))
						m.settle(size - 1 + size%2)
						must(t, n.raft.Snapshot().Error())
						must(t, n.push("r", "after", 100+steps))
						n.stop()
						emptyFiles(t, n.dir, pattern)
						isDone = interruptRepair(t, n, steps)
						n.start(nil)
						if m.restartUntilEqual(t) > 0 {
							t.Errorf("%s, after %d steps: a node has ended", pattern, steps)
						}
						must(t, errors.Join(n.pull("r", "before", steps), n.pull("r", "after", 100+steps)))
					}
				}
			})
		})
	}
}

// interruptRepair runs so many steps of a repair, and reports whether it has fewer.
func interruptRepair(t *testing.T, n *testNode, steps int) (isDone bool) {
	crash := errors.New("crash")
	err := n.tryOpen(func(string) error {
		steps--
		if steps == 0 {
			return crash
		}
		return nil
	})
	if !errors.Is(err, crash) {
		must(t, err)
	}
	return err == nil
}

// Entries that only the log has are salvaged from behind a hole. If they are lost, a lone node says so, and the voter
// of two asks the member that may have them.
func TestDamagedLogAheadOfState(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 2} {
		t.Run(fmt.Sprint(size, " members"), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newSettledMesh(t, size, 1)
				n := m.leader()
				must(t, n.push("r", "first", 1))
				n.pushAndLoseState(t)
				rewriteFiles(t, n.dir, "raft/*.wal", func(b []byte) []byte {
					clear(b[:200])
					return b
				})
				n.start(nil)
				m.restartUntilEqual(t)
				must(t, n.pull("r", "latest", 9))

				n.pushAndLoseState(t)
				emptyFiles(t, n.dir, "raft/*.wal")
				if size == 2 {
					record := n.cfg.SoleVoterFile
					n.cfg.SoleVoterFile = "" // as in data of an earlier release
					if err := n.tryOpen(nil); err == nil || !strings.Contains(err.Error(), "flotilla recover") {
						t.Errorf("the start without %s: %v", record, err)
					}
					n.start(nil)
					m.restartUntilEqual(t)
					must(t, n.pull("r", "latest", 9))
					return
				}
				n.start(nil)
				must(t, n.pull("r", "first", 1))
				if complete, lossy := n.Repairs(); len(complete) != 2 || len(lossy) != 1 || !n.MayLackReferences() {
					t.Errorf("repairs %q, losses %q", complete, lossy)
				}
			})
		})
	}
}

// A change is on two of three voters. One of them loses it, and the other is down. The two that run must elect no leader.
func TestVoterWithoutItsEntriesAbstains(t *testing.T) {
	t.Parallel()
	for _, pattern := range []string{"raft/*.wal", "raft/wal-meta.db", "everything"} {
		t.Run(filepath.Base(pattern), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newSettledMesh(t, 3, 3)
				whole, behind := m.leader(), m.follower()
				behind.stop()
				damaged := m.follower()
				must(t, whole.push("r", "precious", 1))
				whole.stop()
				damaged.stop()
				if pattern == "everything" {
					damaged.loseMetadata(t)
				} else {
					emptyFiles(t, damaged.dir, pattern)
				}
				behind.start(nil)
				for range 2 {
					damaged.stop()
					damaged.start(nil)
					<-time.After(10 * m.timing.Election)
					if leader := behind.Status().Leader; leader != "" || damaged.Ready() == nil {
						t.Fatalf("leader %q, readiness %v", leader, damaged.Ready())
					}
				}
				guard := selfVoteGuard{raft.NewInmemStore(), damaged.Catalog}
				if guard.Set([]byte(raftstore.VoteKey), []byte(damaged.id)) == nil {
					t.Error("it can vote for itself")
				}
				whole.start(nil)
				m.restartUntilEqual(t)
				m.settle(3)
				whole.stop()
				must(t, m.leader().pull("r", "precious", 1))
			})
		})
	}
}

// bbolt falls back to its previous transaction without an error, and so forgets a term or a vote.
func TestForgottenVote(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		n := m.follower()
		term := n.raft.CurrentTerm() + 5
		m.setPartition([]*testNode{n}, m.nodes, true)
		older, err := os.ReadFile(filepath.Join(n.dir, "raft", "wal-meta.db"))
		must(t, errors.Join(err, n.logs.SetUint64([]byte(raftstore.TermKey), term)))
		n.stop()
		rewriteFiles(t, n.dir, "raft/wal-meta.db", func([]byte) []byte { return older })
		n.start(nil)
		isRefused := func(term uint64) bool {
			return n.interceptRPC(raft.RPC{Command: &raft.RequestVoteRequest{Term: term}, RespChan: make(chan raft.RPCResponse, 1)})
		}
		if got := n.raft.CurrentTerm(); got != term || !isRefused(term) || isRefused(term+1) {
			t.Errorf("term %d, want %d; refusals %v and %v", got, term, isRefused(term), isRefused(term+1))
		}
	})
}

// An earlier release leaves the mark of the log as it was, or has none. Neither is damage.
func TestMarkOfEarlierRelease(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("z")
		alone, err := os.ReadFile(filepath.Join(n.dir, "raft.mark"))
		must(t, err)
		n.stop()
		n.start(nil)
		m.add("z")
		m.add("z")
		m.settle(3)
		for _, mark := range [][]byte{alone, nil} {
			n.stop()
			rewriteFiles(t, n.dir, "raft.mark", func([]byte) []byte { return mark })
			n.start(nil)
			if complete, lossy := n.Repairs(); len(complete)+len(lossy) > 0 {
				t.Errorf("repairs: %q %q", complete, lossy)
			}
		}
		n.stop()
		rewriteFiles(t, n.dir, "raft.mark", func([]byte) []byte { return alone })
		emptyFiles(t, n.dir, "raft/wal-meta.db")
		n.start(nil)
		if n.isSoleVoter() && n.isEligibleLeader(state.Position{}) {
			t.Fatal("the outdated mark has made it the only voter")
		}
		m.restartUntilEqual(t)
	})
}

// A running lone node ends when it cannot read a table or its snapshot, and one start repairs that.
func TestDamageWhileRunningAlone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.bounds.trailingLogs = 1
		n := m.add("z")
		must(t, n.push("r", "x", 1))
		n.stop()
		n.start(nil)
		must(t, n.push("r", "y", 2))
		must(t, n.raft.Snapshot().Error())
		for pattern, read := range map[string]func(){
			"state/*/*.sst":        func() { _, _ = n.hash() },
			"snapshots/*/db/*.sst": func() { _, _, _ = n.snaps.Open(newestFolder(t, n.dir)) },
		} {
			rewriteFiles(t, n.dir, pattern, func(b []byte) []byte {
				b[10] ^= 1
				return b
			})
			read()
			if restarts := m.restartUntilEqual(t); restarts != 1 {
				t.Errorf("%s: %d restarts", pattern, restarts)
			}
			must(t, errors.Join(n.pull("r", "x", 1), n.pull("r", "y", 2)))
		}
	})
}

// The database of a later release is not damaged, and must stay as it is.
func TestNewerFormatIsNoDamage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		n.stop()
		marker := filepath.Join(n.dir, "state", "db-000001", "marker.format-version.000999.999")
		must(t, os.WriteFile(marker, nil, 0o600))
		if err := n.tryOpen(nil); err == nil {
			t.Error("it starts")
		}
		must(t, errors.Join(os.Remove(marker), n.tryOpen(nil)))
	})
}
