package metadata

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
)

// listFiles returns the size and modification time of everything in dir.
func listFiles(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	must(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			files[path] = fmt.Sprint(info.Size(), info.ModTime())
		}
		return err
	}))
	return files
}

// wantReadOnly checks that n serves the tags of app as stale, and refuses all else for the reason.
func (n *testNode) wantReadOnly(t *testing.T, reason string, tags ...string) {
	t.Helper()
	ctx := context.Background()
	eventually(t, "a read-only node that is ready", func() error {
		if !n.IsReadOnly() {
			return errors.New("writable")
		}
		return n.Ready()
	})
	for _, tag := range tags {
		if m, err := n.Manifest(ctx, "app", oci.Reference{Tag: tag}); err != nil || !m.Degraded {
			t.Errorf("%s: degraded %v, %v", tag, m.Degraded, err)
		}
	}
	_, miss := n.Manifest(ctx, "app", oci.Reference{Tag: "unknown"})

	// The status of every node waits for this answer.
	limited, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	must(t, n.WaitApplied(limited, n.Applied()))
	wait := n.WaitApplied(limited, n.Applied()+1)

	for what, err := range map[string]error{
		"miss": miss, "push": n.push("app", "new", 99), "sync": n.Sync(ctx), "writable": n.Writable(ctx), "wait": wait,
	} {
		if e := (*oci.Error)(nil); !errors.As(err, &e) || e.Kind != oci.ErrUnavailable.Kind || !strings.Contains(e.Message, reason) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if len(n.fatal) > 0 {
		t.Errorf("the node ends: %v", <-n.fatal)
	}
}

// A node that was killed and boots on a read-only disk has all that it served: from tables, from
// pebble's WAL, and from the Raft log. It changes no file.
func TestOpenOnReadOnlyDisk(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for _, isAlone := range []bool{true, false} {
			m := newMesh(t)
			leader := m.add("centre")
			n := leader
			if !isAlone {
				n = m.add("site")
			}
			m.settle(1)
			for i, tag := range []string{"table", "wal", "log"} {
				must(t, m.leader().push("app", tag, i))
				must(t, n.pull("app", tag, i))
				switch tag {
				case "table":
					eventually(t, "the marker", func() error { _, err := os.Stat(filepath.Join(n.dir, caughtUpFile)); return err })
					n.stop()
					n.start(nil)
					eventually(t, "the restart", n.Ready)
				case "wal":
					must(t, n.state.Sync())
					eventually(t, "a copy of the state", func() error { // pebble may be deleting an obsolete file
						must(t, removeAll(n.dir, "old-state"))
						return os.CopyFS(filepath.Join(n.dir, "old-state"), os.DirFS(filepath.Join(n.dir, "state")))
					})
				}
			}
			n.stop()
			must(t, removeAll(n.dir, "state"))
			must(t, os.Rename(filepath.Join(n.dir, "old-state"), filepath.Join(n.dir, "state")))
			if isAlone { // a power cut also loses the mark
				must(t, removeAll(n.dir, commitMarkFile))
			}
			before := listFiles(t, n.dir)
			n.isDiskReadOnly.Store(true)
			n.start(nil)
			n.wantReadOnly(t, "read-only", "table", "wal", "log")
			if s := n.Status(); !slices.Equal(s.Voters, []string{leader.id}) || s.Leader != "" || s.Term == 0 {
				t.Errorf("status %+v", s)
			}
			n.stop()
			if after := listFiles(t, n.dir); !maps.Equal(before, after) {
				t.Errorf("the files were %v, and are %v", before, after)
			}
			n.isDiskReadOnly.Store(false)
			n.start(nil)
			eventually(t, "a writable start", n.Ready)
			must(t, n.push("app", "new", 3))
		}
	})
}

// A leader whose disk turns read-only serves on, but takes no part in Raft, and loses its vote.
func TestDiskTurnsReadOnly(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 4, 3)
		n := m.leader()
		must(t, n.push("app", "v1", 1))
		n.logFaults.appendErrno.Store(uint64(syscall.EROFS))
		if n.push("app", "refused", 2) == nil {
			t.Error("a push was confirmed")
		}
		n.wantReadOnly(t, "read-only", "v1")
		n.logFaults.appendErrno.Store(0)
		appends := n.appends.Load()
		eventually(t, "the vote to move", func() error {
			if voters := m.leader().Status().Voters; len(voters) != 3 || contains(voters, n.id) {
				return fmt.Errorf("voters %v", voters)
			}
			return nil
		})
		leader := m.leader()
		must(t, leader.push("app", "v2", 2))

		id, addr, term := raft.ServerID(n.id), raft.ServerAddress(n.id), leader.Status().Term+1
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.id), Addr: []byte(leader.id)}
		network := leader.trans.NetworkTransport
		for what, err := range map[string]error{
			"vote":      network.RequestVote(id, addr, &raft.RequestVoteRequest{RPCHeader: header, Term: term, LastLogTerm: term}, new(raft.RequestVoteResponse)),
			"pre-vote":  network.RequestPreVote(id, addr, &raft.RequestPreVoteRequest{RPCHeader: header, Term: term, LastLogTerm: term}, new(raft.RequestPreVoteResponse)),
			"heartbeat": network.AppendEntries(id, addr, &raft.AppendEntriesRequest{RPCHeader: header, Term: term}, new(raft.AppendEntriesResponse)),
		} {
			if err == nil || err.Error() != raftnet.ErrReadOnly.Error() {
				t.Errorf("%s: %v", what, err)
			}
		}
		if leader.HasApplied(t.Context(), n.id, 1) || leader.checkQuorumReachable(t.Context(), []string{leader.id, n.id}) == nil || n.appends.Load() != appends {
			t.Error("the read-only member counts as one that stores entries")
		}
		n.stop()
		n.start(nil)
		eventually(t, "the return", func() error { return n.pull("app", "v2", 2) })
	})
}

// Which failures leave a node serving, and which end it.
func TestStoreFailures(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name       string
		err        error
		isReadOnly bool   // what the disk says afterwards
		reason     string // "" if the node ends
	}{
		{"an I/O error", syscall.EIO, false, ""},
		{"an I/O error that makes the file system read-only", syscall.EIO, true, "read-only"},
		{"no space", syscall.ENOSPC, false, "is full"},
		{"no quota", syscall.EDQUOT, false, "is full"},
		{"a hung disk", raftstore.ErrHung, false, ""},
	} {
		t.Run(row.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				n := newMesh(t).add("z")
				must(t, n.push("app", "v1", 1))
				n.isDiskReadOnly.Store(row.isReadOnly)
				n.state.Fatal(row.err)
				if row.reason != "" {
					n.wantReadOnly(t, row.reason, "v1")
				} else if len(n.fatal) == 0 || n.IsReadOnly() {
					t.Error("the node goes on")
				}
			})
		})
	}
}

// Raft never returns from a term that it cannot store. Open must, so that the process ends. The test
// runs in a process of its own, because the goroutines stay.
func TestOpenReturnsFromStuckWrite(t *testing.T) {
	t.Parallel()
	const dirVariable = "METADATA_STUCK_DIR"
	if dir := os.Getenv(dirVariable); dir != "" {
		_, err := Open(Config{
			Dir: dir, ID: "a", Listener: listen(t, "z"), Fatal: func(error) {},
			wrapLog: func(s raftstore.WAL) raftstore.WAL { return brokenLog{s} },
		})
		fmt.Println(err)
		os.Exit(1)
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), dirVariable+"="+t.TempDir())
	if out, err := cmd.CombinedOutput(); !strings.Contains(string(out), "open metadata: write raft's vote or term") {
		t.Errorf("%v: %s", err, out)
	}
}
