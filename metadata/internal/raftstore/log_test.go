package raftstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// badDisk is a log store on a disk that does as it is told.
type badDisk struct {
	WAL
	err   error
	hang  chan struct{}
	delay time.Duration // of each write
}

func (b *badDisk) StoreLogs(logs []*raft.Log) error {
	time.Sleep(b.delay)
	if b.hang != nil {
		<-b.hang
	}
	if b.err != nil {
		return b.err
	}
	return b.WAL.StoreLogs(logs)
}

func (b *badDisk) SetUint64(key []byte, val uint64) error {
	time.Sleep(b.delay)
	if b.err != nil {
		return b.err
	}
	return b.WAL.SetUint64(key, val)
}

var testLimits = Limits{MaxLogBytes: 16 << 20, SegmentSize: 1 << 20}

func testLogStore(t *testing.T) (*Log, *badDisk, chan error) {
	died := make(chan error, 2)
	s, err := OpenLog(t.TempDir(), hclog.NewNullLogger(), testLimits, func(err error) { died <- err })
	must(t, err)
	t.Cleanup(func() {
		select {
		case <-s.closed: // by the test
		default:
			s.Close()
		}
	})
	disk := &badDisk{WAL: s.WAL}
	s.WAL = disk
	return s, disk, died
}

func logEntry(i uint64, typ raft.LogType, size int) *raft.Log {
	return &raft.Log{Index: i, Term: 1 + i/100, Type: typ, Data: make([]byte, size)}
}

func TestDiskErrors(t *testing.T) {
	for _, tc := range []struct {
		name  string
		err   error
		fatal bool
	}{
		{"a failed sync", &os.PathError{Op: "sync", Path: "x", Err: syscall.EIO}, true},
		{"read-only by now", &os.PathError{Op: "write", Path: "x", Err: syscall.EROFS}, true},
		{"no next segment", wal.ErrSealed, true},
		{"full", &os.PathError{Op: "write", Path: "x", Err: syscall.ENOSPC}, false},
		{"over quota", &os.PathError{Op: "write", Path: "x", Err: syscall.EDQUOT}, false},
		{"raft's own mistake", errors.New("non-monotonic"), false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, disk, died := testLogStore(t)
			disk.err = tc.err
			if err := s.StoreLog(logEntry(1, raft.LogCommand, 1)); !errors.Is(err, tc.err) {
				t.Errorf("raft is told %v", err)
			}
			if s.TermAt(1) != 0 {
				t.Error("the entry counts as stored")
			}
			if fatal := len(died) > 0; fatal != tc.fatal {
				t.Errorf("fatal: %v", fatal)
			}
		})
	}
}

// Raft panics where its term cannot be saved, also on a full disk. It is not
// told so before the process has ended.
func TestTermNotSaved(t *testing.T) {
	for _, errno := range []error{syscall.EIO, syscall.ENOSPC} {
		s, disk, died := testLogStore(t)
		must(t, s.SetUint64([]byte("term"), 1))
		disk.err = errno
		told := make(chan error, 1)
		go func() { told <- s.SetUint64([]byte("term"), 2) }()
		if err := <-died; !errors.Is(err, errno) {
			t.Errorf("ended by %v", err)
		}
		if len(told) > 0 {
			t.Errorf("raft is told %v", <-told)
		}
		disk.err = nil
		if term, err := s.GetUint64([]byte("term")); term != 1 || err != nil {
			t.Errorf("term %d: %v", term, err)
		}
		must(t, s.Close())
		if err := <-told; !errors.Is(err, errno) {
			t.Errorf("raft is told %v in the end", err)
		}
	}
}

// Ten ticks in one append end the process; nine, a pause between ticks however
// long, and many short appends do not.
func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, disk, died := testLogStore(t)
		ctx, cancel := context.WithCancel(context.Background())
		ticks := make(chan time.Time)
		watched := make(chan struct{})
		go func() { s.RunWatchdog(ctx, ticks); close(watched) }()
		defer func() { cancel(); <-watched }()
		lasted := func(want int) error { // one append is under way, for so many ticks
			synctest.Wait()
			s.watchdogMu.Lock()
			defer s.watchdogMu.Unlock()
			for _, got := range s.pendingWrites {
				if got == want {
					return nil
				}
			}
			return fmt.Errorf("not %d ticks: %v", want, s.pendingWrites)
		}
		index := uint64(0)
		hung := func(n int) {
			disk.hang = make(chan struct{})
			index++
			stored := make(chan error, 1)
			go func() { stored <- s.StoreLog(logEntry(index, raft.LogCommand, 1)) }()
			for i := range n {
				must(t, lasted(i))
				if s.IsStalled() != (i >= HungTicks) {
					t.Errorf("after %d ticks, stalled is %v", i, s.IsStalled())
				}
				ticks <- time.Time{}
			}
			must(t, lasted(n))
			close(disk.hang)
			must(t, <-stored)
		}
		for range 3 {
			hung(StalledTicks - 1)
		}
		if len(died) > 0 {
			t.Fatalf("ended by %v", <-died)
		}
		hung(StalledTicks)
		if err := <-died; err == nil {
			t.Error("ended without a reason")
		}
	})
}

func TestMarks(t *testing.T) {
	s, _, _ := testLogStore(t)
	const c, b = raft.LogCommand, raft.LogBarrier
	store := func(first uint64, types ...raft.LogType) {
		for i, typ := range types {
			must(t, s.StoreLog(logEntry(first+uint64(i), typ, 10)))
		}
	}
	check := func(what string, want map[uint64]uint64) {
		t.Helper()
		for index, command := range want {
			got, ok := s.LastCommandUpTo(index)
			if got != command || ok != (command != 0) {
				t.Errorf("%s: the last command up to %d is %d (%v), want %d", what, index, got, ok, command)
			}
			var l raft.Log
			must(t, s.GetLog(index, &l))
			if s.TermAt(index) != l.Term {
				t.Errorf("%s: entry %d is of term %d, want %d", what, index, s.TermAt(index), l.Term)
			}
		}
	}
	store(98, b, b, c, b, c, b, b) // 98..104
	check("stored", map[uint64]uint64{98: 0, 99: 0, 100: 100, 101: 100, 102: 102, 104: 102})
	must(t, s.DeleteRange(103, 104))
	store(103, c, b)
	check("another end", map[uint64]uint64{102: 102, 103: 103, 104: 103})
	must(t, s.DeleteRange(98, 103))
	store(105, b)
	check("the start gone", map[uint64]uint64{104: 103, 105: 103})

	s.infos, s.first, s.hasPrevCommand = nil, 0, false // as after a restart
	store(106, b, b)
	check("reopened", map[uint64]uint64{105: 0, 107: 0})
	store(108, c)
	s.infos, s.first, s.hasPrevCommand = nil, 0, false
	store(109, b, b)
	check("reopened, a command in the log", map[uint64]uint64{108: 108, 109: 108, 110: 108})

	if n, all := s.CountNewestWithin(30); n != 3 || all {
		t.Errorf("%d entries in 30 bytes, all: %v", n, all)
	}
	if n, all := s.CountNewestWithin(1000); n != 7 || !all {
		t.Errorf("%d entries in 1000 bytes, all: %v", n, all)
	}
	must(t, s.DeleteRange(104, 110))
	if n, all := s.CountNewestWithin(30); n != 0 || !all {
		t.Errorf("%d entries in an empty log, all: %v", n, all)
	}
	store(500, b, c) // after a restored snapshot
	check("after a gap", map[uint64]uint64{500: 0, 501: 501})
}

// The state must be durable before the log forgets what it rests on.
func TestTruncationWaitsForState(t *testing.T) {
	s, _, _ := testLogStore(t)
	for i := range uint64(10) {
		must(t, s.StoreLog(logEntry(i+1, raft.LogCommand, 1)))
	}
	refusal := errors.New("not durable")
	s.SyncState = func() error { return refusal }
	if err := s.DeleteRange(1, 5); !errors.Is(err, refusal) {
		t.Errorf("truncated: %v", err)
	}
	must(t, s.DeleteRange(8, 10)) // entries that were never committed
	if first, _ := s.FirstIndex(); first != 1 {
		t.Errorf("the log starts at %d", first)
	}
}

// noRoom is a log that cannot make its next file.
type noRoom struct{ WAL }

func (noRoom) DeleteRange(_, _ uint64) error { return syscall.ENOSPC }

// What a truncation that failed has left on disk is not known: the node ends.
func TestTruncationFails(t *testing.T) {
	var died []error
	s, err := OpenLog(t.TempDir(), hclog.NewNullLogger(), testLimits, func(err error) { died = append(died, err) })
	must(t, err)
	defer s.Close()
	must(t, s.StoreLog(logEntry(1, raft.LogCommand, 1)))
	s.WAL = noRoom{s.WAL}
	if err := s.DeleteRange(1, 1); !errors.Is(err, syscall.ENOSPC) || len(died) != 1 || !errors.Is(died[0], syscall.ENOSPC) {
		t.Errorf("%v, and the node was told %v", err, died)
	}
}

// What is appended after the decision to give up the log does not count.
func TestSealedLog(t *testing.T) {
	s, err := OpenLog(t.TempDir(), hclog.NewNullLogger(), testLimits, func(err error) { t.Error(err) })
	must(t, err)
	defer s.Close()
	must(t, s.StoreLog(logEntry(1, raft.LogCommand, 1)))
	s.Seal()
	if err := s.StoreLog(logEntry(2, raft.LogCommand, 1)); !errors.Is(err, errSealed) {
		t.Errorf("append: %v", err)
	}
}

// The log has the entries 1 to 5, of which 3 are applied.
func TestAppliedEntriesAreNeverReplaced(t *testing.T) {
	for name, row := range map[string]struct {
		lo, hi, last, emptied uint64
		isRefused, hasHook    bool
	}{
		"unapplied entries":      {lo: 4, hi: 5, last: 3},
		"an applied entry":       {lo: 3, hi: 5, last: 5, isRefused: true},
		"the same, with a hook":  {lo: 3, hi: 5, last: 5, isRefused: true, hasHook: true},
		"a compaction":           {lo: 1, hi: 4, last: 5},
		"a snapshot has arrived": {lo: 1, hi: 5, emptied: 3},
	} {
		s, reported := openLogIn(t, t.TempDir())
		appendCommands(t, s, 1, 5)
		must(t, s.SetUint64([]byte(TermKey), 7))
		s.Applied = func() uint64 { return 3 }
		s.LastDispatched = s.Applied
		if row.hasHook {
			reported = make(chan error, 1)
			s.OnOverwrite = func(err error) { reported <- err }
		}
		unfit, isRefused := errors.AsType[*state.Unfit](s.DeleteRange(row.lo, row.hi))
		if isRefused != row.isRefused || isRefused != (len(reported) > 0) || (isRefused && unfit.Floor.Term != 7) {
			t.Errorf("%s: %#v, reported %d times", name, unfit, len(reported))
		}
		if _, isCached := s.cachedEntryInfo(row.hi); isCached != isRefused {
			t.Errorf("%s: entry %d is cached: %t", name, row.hi, isCached)
		}
		last, _ := s.LastIndex()
		if emptied, err := s.AppliedWhenEmptied(); last != row.last || emptied != row.emptied {
			t.Errorf("%s: the log ends at %d, and was emptied at %d, %v", name, last, emptied, err)
		}
	}
}

func TestVoteIsWrittenAgainAfterAFailure(t *testing.T) {
	s, _ := openLogIn(t, t.TempDir())
	var written []string
	for _, candidate := range []string{"", "a", "a", "fails", "a"} {
		err := s.writeStable([]byte(VoteKey), candidate, func() error {
			written = append(written, candidate)
			if candidate == "fails" || !s.IsSavingTermOrVote() {
				return syscall.ENOSPC
			}
			return nil
		})
		if (err != nil) != (candidate == "fails") || s.IsSavingTermOrVote() {
			t.Errorf("%q: %v; still saving: %t", candidate, err, s.IsSavingTermOrVote())
		}
	}
	if !slices.Equal(written, []string{"", "a", "fails", "a"}) {
		t.Errorf("written: %q", written)
	}
}

func TestSalvageEndsAtAGapOrAnEarlierTerm(t *testing.T) {
	dir := t.TempDir()
	s, _ := openLogIn(t, dir)
	for i, term := range []uint64{1, 3, 3, 2, 4, 4, 4} {
		must(t, s.StoreLog(&raft.Log{Index: uint64(i + 1), Term: term, Data: fmt.Append(nil, "entry", i+1)}))
	}
	segment := findNewestSegment(filepath.Join(dir, "raft"))
	b, err := os.ReadFile(segment)
	must(t, errors.Join(err, os.WriteFile(segment+".saved", b, 0o600)))
	must(t, os.WriteFile(segment, bytes.Replace(b, []byte("entry6"), []byte("damage"), 1), 0o600))
	must(t, os.Symlink("loop.wal", filepath.Join(dir, "raft", "loop.wal")))
	must(t, os.Symlink("missing", filepath.Join(dir, "raft", "deleted.wal")))
	must(t, os.WriteFile(filepath.Join(dir, "raft", "torn.wal"), tornHeader, 0o600))
	for after, want := range map[state.Position]int{{}: 3, {Term: 3, Index: 3}: 0, {Term: 2, Index: 3}: 2, {Term: 4, Index: 6}: 1} {
		if entries, err := Salvage(filepath.Dir(segment), after); len(entries) != want || err != nil || (want > 0 && entries[0].Index != after.Index+1) {
			t.Errorf("after %v: %d entries, %v", after, len(entries), err)
		}
	}
	if _, err := Salvage(filepath.Join(dir, "missing"), state.Position{}); err != nil {
		t.Errorf("a missing log: %v", err)
	}
	if _, err := Salvage(filepath.Join(dir, "raft", "loop.wal"), state.Position{}); err == nil {
		t.Error("an unreadable log counts as empty")
	}
}

// The election timeout follows these durations.
func TestOnlySuccessfulWritesAreTimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := NewMemoryLog(nil, 1, Limits{}, func(err error) { t.Error(err) })
		must(t, err)
		disk := &badDisk{WAL: s.WAL, delay: time.Second}
		s.WAL = disk
		var timed []string
		s.OnAppend = func(took time.Duration) { timed = append(timed, "append "+took.String()) }
		s.OnStableWrite = func(took time.Duration) { timed = append(timed, "term "+took.String()) }

		must(t, s.SetUint64([]byte(TermKey), 2))
		appendCommands(t, s, 1, 1)
		disk.err = syscall.ENOSPC
		_ = s.StoreLog(logEntry(2, raft.LogCommand, 1))

		if want := []string{"term 1s", "append 1s"}; !slices.Equal(timed, want) {
			t.Errorf("timed are %q, want %q", timed, want)
		}
		must(t, s.Close())
	})
}

// endlessWAL cannot read where its entries end.
type endlessWAL struct{ WAL }

func (endlessWAL) LastIndex() (uint64, error) { return 0, syscall.EIO }

func TestNothingChangesWhileTheEndOfTheLogIsUnknown(t *testing.T) {
	s, _ := openLogIn(t, t.TempDir())
	appendCommands(t, s, 1, 3)
	s.Applied = func() uint64 { return 2 }
	s.WAL = endlessWAL{s.WAL}
	before := s.mark.mark

	for name, err := range map[string]error{
		"a compaction": s.DeleteRange(1, 1),
		"a truncation": s.DeleteRange(3, 3),
		"a new mark":   s.RenewMark(2, "a"),
	} {
		if !errors.Is(err, syscall.EIO) {
			t.Errorf("%s gives %v, want the failure of the read", name, err)
		}
	}

	if emptied, _ := s.AppliedWhenEmptied(); emptied != 0 || s.mark.mark != before {
		t.Errorf("the log counts as emptied at %d, with the mark %+v; want 0 and %+v", emptied, s.mark.mark, before)
	}
}
