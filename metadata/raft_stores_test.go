package metadata

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
)

// logFaults slows down or fails the log of a running node.
type logFaults struct {
	stableDelay atomic.Int64                  // nanoseconds that each write of a term or vote takes
	appendErrno atomic.Uint64                 // error of each append; 0 for none
	appendGate  atomic.Pointer[chan struct{}] // each append waits until it is closed; nil for no wait
}

func (f *logFaults) wrap(s raftstore.WAL) raftstore.WAL { return faultyLog{s, f} }

type faultyLog struct {
	raftstore.WAL
	faults *logFaults
}

func (l faultyLog) StoreLogs(logs []*raft.Log) error {
	if gate := l.faults.appendGate.Load(); gate != nil {
		<-*gate
	}
	if errno := l.faults.appendErrno.Load(); errno != 0 {
		return &os.PathError{Op: "write", Path: "log", Err: syscall.Errno(errno)}
	}
	return l.WAL.StoreLogs(logs)
}

func (l faultyLog) Set(key, val []byte) error {
	<-time.After(time.Duration(l.faults.stableDelay.Load()))
	return l.WAL.Set(key, val)
}

func (l faultyLog) SetUint64(key []byte, val uint64) error {
	<-time.After(time.Duration(l.faults.stableDelay.Load()))
	return l.WAL.SetUint64(key, val)
}

// Entries bound the log, and so do their bytes.
func TestLogBoundedByBytes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.bounds.maxLogBytes, m.bounds.segmentSize = 1<<20, 128<<10
		n := m.add("z")
		for i := range 40 {
			body := bytes.Repeat([]byte{byte(i)}, 100_000)
			img := oci.Manifest{MediaType: oci.TypeIndex, Digest: digest.FromBytes(body), Size: int64(len(body))}
			must(t, n.PutManifest(context.Background(), Put{Repo: "r", Manifest: img, Body: body}))
			must(t, n.push("r", fmt.Sprint(i), i))
		}
		eventually(t, "a short log", func() error {
			if _, all := n.logs.CountNewestWithin(m.bounds.maxLogBytes + m.bounds.maxLogBytes/8); !all {
				return errors.New("it is too long")
			}
			return nil
		})
		if first, err := n.logs.FirstIndex(); err != nil || first < 2 {
			t.Errorf("the log starts at %d (%v)", first, err)
		}
		before, err := n.hash()
		must(t, err)
		n.stop()
		n.start(nil)
		for i := range 40 {
			must(t, n.pull("r", fmt.Sprint(i), i))
		}
		after, err := n.hash()
		must(t, err)
		if string(before) != string(after) {
			t.Error("the state changed over a restart from snapshot and log")
		}
	})
}

// A member that lost everything, or came too late for the log, gets a snapshot.
func TestSnapshotToFollower(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.bounds.trailingLogs, m.bounds.segmentSize = 4, 4<<10 // a truncated entry is readable until its file goes
		for range 3 {
			m.add("z")
		}
		m.settle(3)
		leader, n := m.leader(), m.follower()
		n.stop()
		must(t, os.RemoveAll(n.dir))
		for i := range 50 {
			must(t, leader.push("r", fmt.Sprint(i), i))
		}
		must(t, leader.push("r", "after", 1000))
		for _, o := range m.running() { // whoever leads when it comes back
			must(t, o.Writable(context.Background()))
			must(t, o.raft.Snapshot().Error())
		}
		n.start(nil)
		eventually(t, "the state to come", func() error { return n.pull("r", "after", 1000) })
		for i := range 50 {
			must(t, n.pull("r", fmt.Sprint(i), i))
		}
		if first, err := n.logs.FirstIndex(); err != nil || (first != 0 && first < 40) {
			t.Errorf("it got the log from %d on (%v)", first, err)
		}
		must(t, n.push("r", "after", 1001))
		m.wantEqualReplicas(t)

		late := m.add("z")
		eventually(t, "the newcomer", func() error { return late.pull("r", "after", 1001) })
		m.wantEqualReplicas(t)
	})
}

// copyDir copies a folder that may be in use: an open database deletes old files at
// any time, and the copy begins anew then.
func copyDir(t testing.TB, to, from string) {
	t.Helper()
	err := os.CopyFS(to, os.DirFS(from))
	for tries := 0; errors.Is(err, fs.ErrNotExist) && tries < 100; tries++ {
		err = errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from)))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// brokenLog is a log on a disk that fails appends and the writes of terms.
type brokenLog struct{ raftstore.WAL }

func (brokenLog) StoreLogs([]*raft.Log) error    { return syscall.EIO }
func (brokenLog) SetUint64([]byte, uint64) error { return syscall.EIO }

// hangingLog closes begun when its one append starts, which then waits for resume.
type hangingLog struct {
	raftstore.WAL
	begun, resume chan struct{}
}

func (l hangingLog) StoreLogs(logs []*raft.Log) error {
	close(l.begun)
	<-l.resume
	return l.WAL.StoreLogs(logs)
}

// openTestLog opens an empty log that no node uses.
func openTestLog(t *testing.T, fatal func(error)) *raftstore.Log {
	s, err := raftstore.OpenLog(t.TempDir(), raftnet.NewLogger(testLog()), raftstore.Limits{MaxLogBytes: 16 << 20, SegmentSize: 1 << 20}, fatal)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// A stalled write is reported, and ends the node only after minutes.
func TestStalledWriteIsFatalAfterMinutes(t *testing.T) {
	t.Parallel()
	died := make(chan error, 1)
	s := openTestLog(t, func(err error) { died <- err })
	disk := hangingLog{s.WAL, make(chan struct{}), make(chan struct{})}
	s.WAL = disk
	stored := make(chan error)
	go func() { stored <- s.StoreLog(&raft.Log{Index: 1, Term: 1}) }()
	<-disk.begun
	ticks := make(chan time.Time, 2*raftstore.StalledTicks)
	for range cap(ticks) {
		ticks <- time.Time{}
	}
	s.RunWatchdog(t.Context(), ticks)
	if age := cap(ticks) - len(ticks); age != raftstore.StalledTicks || !errors.Is(<-died, raftstore.ErrHung) {
		t.Errorf("the node ended after %d ticks", age)
	}
	c := &Catalog{cfg: Config{IsDiskReadOnly: func() bool { return false }}, logs: s}
	if err := c.CheckDisk(); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("the stall is reported as %v", err)
	}
	close(disk.resume)
	must(t, <-stored)
}
