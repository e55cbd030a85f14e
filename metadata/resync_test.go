package metadata

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// restartUntilEqual restarts nodes that have ended, as a service manager does, and waits
// until all have the same metadata. It does not count the restarts that need no new process.
func (m *testMesh) restartUntilEqual(t *testing.T) (restarts int) {
	t.Helper()
	eventually(t, "one history", func() error {
		for _, n := range m.running() {
			select {
			case err := <-n.fatal:
				t.Logf("%s ended: %v", n.id, err)
				restarts += btoi(!errors.Is(err, ErrReopen))
				n.stop()
				n.start(nil)
			default:
			}
		}
		sums := map[string]bool{}
		for _, n := range m.running() {
			if err := n.Writable(t.Context()); err != nil {
				return err
			}
			if why := n.Renewing(); why != "" {
				return errors.New(why)
			}
			sum, err := n.hash()
			if pebble.IsCorruptionError(err) { // the first read of a damaged block ends the node, and the next round restarts it
				return err
			}
			must(t, err)
			sums[string(sum)] = true
		}
		if len(sums) != 1 {
			return fmt.Errorf("there are %d", len(sums))
		}
		return nil
	})
	return restarts
}

// putBack leaves a mesh in which two of three members were put back to older
// copies, and went on; ahead, which was not, is down.
func putBack(t *testing.T, m *testMesh, late func(ahead *testNode), change func(ahead, old *testNode)) (ahead *testNode) {
	t.Helper()
	must(t, m.leader().push("r", "monday", 1))
	ahead, old := m.nodes[0], m.nodes[1:]
	for _, n := range old {
		must(t, n.pull("r", "monday", 1))
	}
	copies := map[*testNode]string{}
	for _, n := range old {
		n.stop()
		copies[n] = t.TempDir()
		copyDir(t, copies[n], n.dir)
	}
	for _, n := range old {
		n.start(nil)
	}
	for i := range 10 {
		must(t, m.leader().push("r", fmt.Sprint("tuesday", i), 10+i))
	}
	must(t, ahead.pull("r", "tuesday9", 19))
	late(ahead)
	for _, n := range m.nodes {
		n.stop()
	}
	for _, n := range old {
		n.dir = copies[n]
		change(ahead, n)
	}
	for _, n := range old {
		n.start(nil)
	}
	must(t, m.leader().push("r", "wednesday", 2))
	return ahead
}

// A member whose log is overwritten by those who were put back to older copies
// ends, and comes back with their history.
func TestOverwritten(t *testing.T) {
	t.Parallel()
	for _, compacted := range []string{"nobody", "the member", "the others", "all"} {
		t.Run(compacted+" compacted", func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newMesh(t)
				if compacted != "nobody" {
					m.bounds.trailingLogs = 1
				}
				for range 3 {
					m.add("z")
				}
				m.settle(3)
				if compacted == "the others" || compacted == "all" {
					must(t, m.leader().push("r", "sunday", 0))
					for _, n := range m.nodes[1:] {
						must(t, n.pull("r", "sunday", 0))
						must(t, n.raft.Snapshot().Error())
					}
				}
				ahead := putBack(t, m, func(ahead *testNode) {
					if compacted == "the member" || compacted == "all" {
						must(t, ahead.raft.Snapshot().Error())
					}
				}, func(ahead, old *testNode) {})
				ahead.start(nil)
				if m.restartUntilEqual(t) == 0 {
					t.Error("no member has ended")
				}
				for _, n := range m.running() {
					must(t, n.pull("r", "wednesday", 2))
					if err := n.pull("r", "tuesday9", 19); !errors.Is(err, oci.ErrManifestUnknown) {
						t.Errorf("%s: what the others have forgotten is %v", n.id, err)
					}
				}
			})
		})
	}
}

// The leader of the second history may have the term of the first: raft takes its
// entries for those that it has.
func TestOverwrittenInOneTerm(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		ahead := putBack(t, m, func(*testNode) {}, func(ahead, old *testNode) {
			logs := func(n *testNode) *raftstore.Log {
				s, err := raftstore.OpenLog(filepath.Join(n.dir, "raft"), raftnet.NewLogger(testLog()), m.bounds.forLog(), func(err error) { t.Error(err) })
				must(t, err)
				return s
			}
			s := logs(ahead)
			last, err := s.LastIndex()
			must(t, err)
			term := s.TermAt(last)
			must(t, s.Close())
			s = logs(old)
			must(t, s.SetUint64([]byte(raftstore.TermKey), term-1))
			must(t, s.Close())
		})
		ahead.start(nil)
		if m.restartUntilEqual(t) == 0 {
			t.Error("no member has ended")
		}
		must(t, m.leader().push("r", "thursday", 3))
		for _, n := range m.running() {
			must(t, n.pull("r", "thursday", 3))
		}
	})
}

// Who has given up its log votes for nobody whom it would have refused before.
func TestRenewedVotes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		n := m.follower()
		must(t, m.leader().push("r", "x", 1))
		must(t, n.pull("r", "x", 1))
		end, err := n.lastLogPosition()
		must(t, err)
		voters, _ := n.votersAndNonVoters()
		if err := n.scheduleResync(&state.Unfit{Err: errors.New("a test")}, voters); err == nil || n.Renewing() != "" {
			t.Fatalf("%v, renewing %q", err, n.Renewing())
		}
		n.stop()
		others := m.running()
		m.setPartition([]*testNode{n}, others, true)
		n.start(nil)
		if last, err := n.logs.LastIndex(); last != 0 || err != nil || n.state.Applied() != 0 {
			t.Fatalf("it holds entries up to %d, %d applied (%v)", last, n.state.Applied(), err)
		}
		if got := n.Members(); len(got) != 3 || n.Cluster().ID != "" {
			t.Errorf("members %v of %+v", got, n.Cluster())
		}
		for at, want := range map[state.Position]bool{
			end: true, {Term: end.Term + 1, Index: 1}: true,
			{Term: end.Term, Index: end.Index - 1}: false, {Term: end.Term - 1, Index: end.Index + 9}: false,
		} {
			if got := n.isEligibleLeader(at); got != want {
				t.Errorf("a log that ends at %v of %v: %v", at, end, got)
			}
		}
		m.setPartition([]*testNode{n}, others, false)
		m.restartUntilEqual(t)
		must(t, n.pull("r", "x", 1))
		if !n.isEligibleLeader(state.Position{}) {
			t.Error("it goes on refusing")
		}
		n.stop()
		n.start(nil)
		if n.Renewing() != "" {
			t.Error("a restart does it again")
		}
	})
}

// The only voter has nobody to fetch from: it keeps what it has, and says so.
func TestNoRenewalAlone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("z")
		must(t, n.push("r", "x", 1))
		voters, _ := n.votersAndNonVoters()
		if err := n.scheduleResync(&state.Unfit{Err: errors.New("a test")}, voters); err == nil {
			t.Error("nothing to say")
		}
		n.stop()
		n.start(nil)
		must(t, n.pull("r", "x", 1))
		must(t, n.Writable(context.Background()))
	})
}

// A damaged block of the database blocks no start and no read indefinitely: the node
// gets its metadata from the leader.
func TestDamagedDatabase(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		n := m.follower()
		for i := range 200 {
			must(t, m.leader().push("r", fmt.Sprint(i), i))
		}
		must(t, n.pull("r", "199", 199))
		n.stop()
		n.start(nil) // what is in the database's log goes into its files when it opens
		n.stop()
		files, err := filepath.Glob(filepath.Join(n.dir, "state", "db-*", "*.sst"))
		must(t, err)
		for _, f := range files {
			b, err := os.ReadFile(f)
			must(t, err)
			b[len(b)/3] ^= 1
			must(t, os.WriteFile(f, b, 0o600))
		}
		if len(files) == 0 {
			t.Fatal("nothing to damage")
		}
		image := t.TempDir()
		copyDir(t, image, n.dir)
		for _, f := range files { // all of the data
			f = filepath.Join(image, strings.TrimPrefix(f, n.dir))
			b, err := os.ReadFile(f)
			must(t, err)
			for i := 0; i < len(b)*3/4; i += 100 {
				b[i] ^= 1
			}
			must(t, os.WriteFile(f, b, 0o600))
		}
		if _, err := Recover(RecoverConfig{Dir: image, ID: n.id}); !pebble.IsCorruptionError(err) {
			t.Errorf("recover says %v", err)
		}
		n.start(nil)
		for i := range 200 {
			_ = n.pull("r", fmt.Sprint(i), i) // one of them finds it, unless it is in a block that only the hash reads
		}
		m.restartUntilEqual(t)
		for i := range 200 {
			must(t, n.pull("r", fmt.Sprint(i), i))
		}
	})
}
