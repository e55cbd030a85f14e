package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Log is Raft's log store and stable store: raft-wal with a watchdog.
//
// Raft handles disk errors, but does not notice a write that hangs. The log is stalled once a write has
// lasted HungTicks, and StalledTicks are fatal.
// A failed write is fatal too, because a second fsync may falsely succeed after a failed one. A
// full disk is not fatal: Raft steps down and retries. The owner decides whether a fatal
// error ends the process, or only its part in Raft.
//
// Log also caches what Raft does not expose about each entry: its term, its size, and the last
// command at or before it.
type Log struct {
	WAL

	// The owner sets these hooks before it shares the log. Each may be nil.
	SyncState      func() error         // makes the state durable before the log drops old entries
	Applied        func() uint64        // returns the state's applied index
	LastDispatched func() uint64        // returns the index of the last command that Raft has passed to the state
	OnAppend       func(time.Duration)  // receives the duration of each append
	OnStableWrite  func(time.Duration)  // receives the duration of each write of a term or vote
	OnStall        func(isStalled bool) // is called when the watchdog finds that a stall has begun or ended
	OnOverwrite    func(error)          // receives the refusal to replace applied entries, which is fatal without it

	mark           *markFile
	fatal          func(error)
	sizeCheckDue   chan struct{} // capacity 1; signalled after every sizeCheckBytes of appends
	closed         chan struct{} // closed by Close
	sizeCheckBytes int

	sealed   atomic.Bool // a resync will discard the log, so appends must not be acknowledged
	verified atomic.Bool // the log passed its checks at startup, so corruption is now fatal

	stableWrites atomic.Int32      // writes of a term or vote that are in progress
	stableMu     sync.Mutex        // held during such a write
	stableValues map[string]string // what this process has made durable, by key; guarded by stableMu

	isStalled     atomic.Bool // a pending write has lasted HungTicks; changed under watchdogMu
	watchdogMu    sync.Mutex
	pendingWrites map[*string]int // watchdog ticks elapsed for each write in progress

	mu              sync.Mutex
	first           uint64      // index of the entry in infos[0]
	infos           []entryInfo // entries appended by this process that are still in the log
	prevCommand     uint64      // index of the last command before first; valid if hasPrevCommand
	hasPrevCommand  bool
	bytesSinceCheck int // bytes appended since sizeCheckDue was last signalled
}

// WAL is the part of raft-wal that Log uses.
type WAL interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

var errSealed = errors.New("this node is about to discard its log")

// entryInfo is the cached summary of a log entry.
type entryInfo struct {
	term        uint64
	appendedAt  int64  // when the leader appended the entry, in Unix nanoseconds
	lastCommand uint64 // index of the last command at or before the entry; 0 if that precedes the cache
	size        uint32
}

const HungTicks = 10 // watchdog ticks, one second each, after which a write counts as stalled

// TermKey is the stable store key under which Raft keeps its current term.
const TermKey = "CurrentTerm"

// VoteKey and voteTermKey are the stable store keys of the candidate and the term of Raft's last vote.
const (
	VoteKey     = "LastVoteCand"
	voteTermKey = "LastVoteTerm"
)

// StalledTicks is the number of ticks after which a write is fatal.
// Flash cards and shared storage stall for tens of seconds and then work again.
const StalledTicks = 300

// ErrHung is the fatal error for a write that the watchdog gave up on.
var ErrHung = errors.New("no answer from the disk")

// emptiedKey is the stable store key for the state's applied index at the time the log was last
// emptied.
const emptiedKey = "flotilla-emptied"

// Limits holds the sizes of a log, in bytes.
type Limits struct {
	MaxLogBytes int // total size of the entries, which the owner enforces; see SizeCheckDue
	SegmentSize int // size of a segment file; preallocated
}

// OpenLog opens or creates the log in dir. fatal receives the errors after which the log must not be used.
func OpenLog(dir string, log hclog.Logger, limits Limits, fatal func(error)) (*Log, error) {
	if err := rewriteLogMeta(dir); err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	meta := new(metadb.BoltMetaDB)
	w, err := wal.Open(dir, wal.WithSegmentSize(limits.SegmentSize), wal.WithLogger(log), wal.WithMetaStore(meta))
	if err != nil {
		_ = meta.Close() // raft-wal leaves it locked
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	s := newLog(w, limits, fatal)
	if s.mark, err = openMarkFile(dir); err != nil {
		return nil, errors.Join(fmt.Errorf("open raft log: %w", err), w.Close())
	}
	return s, nil
}

func newLog(w WAL, limits Limits, fatal func(error)) *Log {
	s := &Log{
		WAL: w, fatal: fatal, sizeCheckBytes: limits.MaxLogBytes / 16, sizeCheckDue: make(chan struct{}, 1), closed: make(chan struct{}),
		stableValues: make(map[string]string), pendingWrites: make(map[*string]int),
	}
	s.sizeCheckDue <- struct{}{} // check the size of the existing log too
	return s
}

// MarkVerified records that the log has passed its checks at startup. From now on corruption is fatal.
func (s *Log) MarkVerified() { s.verified.Store(true) }

// Seal makes all later appends fail, because a resync will discard the log.
func (s *Log) Seal() {
	s.sealed.Store(true)
	s.verified.Store(false) // the node is already exiting, so report no further corruption
}

// SizeCheckDue returns a channel that is ready when the log may have outgrown Limits.MaxLogBytes.
func (s *Log) SizeCheckDue() <-chan struct{} { return s.sizeCheckDue }

// RequestSizeCheck signals SizeCheckDue without blocking.
func (s *Log) RequestSizeCheck() {
	select {
	case s.sizeCheckDue <- struct{}{}:
	default:
	}
}

// IsMonotonic implements raft.MonotonicLogStore, as raft-wal does.
func (s *Log) IsMonotonic() bool { return true }

func (s *Log) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s *Log) StoreLogs(logs []*raft.Log) error {
	began := time.Now()
	err := s.watchedWrite("append to the raft log", func() error { return s.WAL.StoreLogs(withChecksums(logs)) })
	if err == nil && s.OnAppend != nil {
		s.OnAppend(time.Since(began))
	}
	if err == nil {
		err = s.markAppended(logs)
	}
	if err == nil && s.sealed.Load() { // check after the append: a resync seals the log and then reads its end
		return errSealed
	}
	if err == nil {
		s.cacheEntryInfo(logs)
	}
	return err
}

func (s *Log) Set(key, val []byte) error {
	return s.writeStable(key, string(val), func() error { return s.WAL.Set(key, val) })
}

// IsSavingTermOrVote reports whether a write to the stable store is in progress.
func (s *Log) IsSavingTermOrVote() bool { return s.stableWrites.Load() != 0 }

const stableWriteName = "write raft's vote or term"

// writeStable calls write, unless this process has already stored val under key. Raft often stores the same
// term or candidate again, and each write costs two syncs. A value left by an earlier process is always
// rewritten, because it may not be durable.
func (s *Log) writeStable(key []byte, val string, write func() error) error {
	s.stableWrites.Add(1)
	defer s.stableWrites.Add(-1)
	s.stableMu.Lock()
	defer s.stableMu.Unlock()
	if old, ok := s.stableValues[string(key)]; ok && old == val {
		return nil
	}
	delete(s.stableValues, string(key)) // after a failure, the disk may have either value
	began := time.Now()
	if err := s.watchedWrite(stableWriteName, write); err != nil {
		return err
	}
	s.stableValues[string(key)] = val
	if s.OnStableWrite != nil {
		s.OnStableWrite(time.Since(began))
	}
	return nil
}

// SetUint64 implements raft.StableStore. On failure it reports a fatal error and blocks until Close.
// Raft panics if it cannot save its term, and the node must not continue with a term that it would
// forget.
func (s *Log) SetUint64(key []byte, val uint64) error {
	err := s.writeStable(key, strconv.FormatUint(val, 10), func() error {
		if string(key) == TermKey {
			if err := s.mark.update(func(m *Mark) { m.Term = val }); err != nil {
				return err
			}
		}
		return s.WAL.SetUint64(key, val)
	})
	if err != nil {
		s.fatal(fmt.Errorf("%s: %w", stableWriteName, err))
		<-s.closed
	}
	return err
}

// Close closes the store. Call it once, after Raft has stopped or failed to start.
func (s *Log) Close() error {
	close(s.closed)
	return errors.Join(s.WAL.Close(), s.mark.close())
}

// DeleteRange implements raft.LogStore. Raft calls it to truncate the tail, when a new leader
// replaces uncommitted entries, and to compact the head after a snapshot. The snapshot has already
// made the state durable; syncing again is cheap and does not rely on Raft's behaviour.
//
// Raft empties the log after receiving a snapshot, even one that ends before the log does. The
// applied index is saved then, because no entry remains to show that the log ever reached it.
func (s *Log) DeleteRange(lo, hi uint64) error {
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	if lo <= first {
		if err := s.prepareCompaction(hi); err != nil {
			return err
		}
	} else if err := s.checkTruncateTail(lo); err != nil {
		report := s.OnOverwrite
		if report == nil {
			report = s.fatal
		}
		report(err)
		return err
	}
	if err := s.markDeletion(lo, hi); err != nil {
		return err
	}
	err = s.watchedWrite("truncate the raft log", func() error { return s.WAL.DeleteRange(lo, hi) })
	if err != nil {
		// The log may now be shorter on disk than in memory, and then rejects all appends even when
		// there is space again. Only reopening it repairs that.
		s.fatal(fmt.Errorf("truncate the raft log: %w", err))
		return err
	}
	s.evictEntryInfo(lo, hi)
	return nil
}

// checkTruncateTail returns an error if truncating from lo would replace entries that were applied
// here. Raft never replaces committed entries, unless members were restored from older copies of
// their disks.
func (s *Log) checkTruncateTail(lo uint64) error {
	if s.LastDispatched == nil {
		return nil
	}
	dispatched := s.LastDispatched()
	if lo > dispatched {
		return nil
	}
	term, err := s.GetUint64([]byte(TermKey)) // the term of the leader that causes the truncation
	if err != nil {
		return err
	}
	return state.Overwritten(term, "the leader has another entry %d, and entry %d was applied", lo, dispatched)
}

// prepareCompaction syncs the state before the entries up to hi are deleted. If that empties the
// log, it also saves the applied index.
func (s *Log) prepareCompaction(hi uint64) error {
	if s.SyncState != nil {
		if err := s.SyncState(); err != nil {
			return err
		}
	}
	last, err := s.LastIndex()
	if err != nil || hi < last || s.Applied == nil {
		return err
	}
	return s.SetUint64([]byte(emptiedKey), s.Applied())
}

// AppliedWhenEmptied returns the state's applied index at the time the log was last emptied, or 0 if
// it never was.
func (s *Log) AppliedWhenEmptied() (uint64, error) { return s.GetUint64([]byte(emptiedKey)) }

// watchedWrite runs the write f under the watchdog, and treats a disk failure as fatal.
func (s *Log) watchedWrite(what string, f func() error) error {
	s.watchdogMu.Lock()
	s.pendingWrites[&what] = 0
	s.watchdogMu.Unlock()
	err := f()
	s.watchdogMu.Lock()
	delete(s.pendingWrites, &what)
	s.agePendingWritesLocked(0)
	s.watchdogMu.Unlock()
	if isDiskFailure(err) {
		s.fatal(fmt.Errorf("%s: %w", what, err))
	}
	return err
}

// isDiskFailure reports whether err is an I/O error, as opposed to a full disk or a misuse by Raft.
// It includes wal.ErrSealed: a segment stays sealed if the next one could not be created, and only
// OpenLog repairs that (log_seal.go).
func isDiskFailure(err error) bool {
	var errno syscall.Errno
	switch {
	case err == nil, errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return false
	default:
		return errors.Is(err, wal.ErrSealed) || errors.As(err, &errno)
	}
}

// RunWatchdog reports a fatal error when a write has lasted StalledTicks. It counts ticks rather than elapsed
// time, so that a process that was suspended for a minute sees only one tick.
func (s *Log) RunWatchdog(ctx context.Context, ticks <-chan time.Time) {
	wasStalled := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		s.watchdogMu.Lock()
		what, age := s.agePendingWritesLocked(1)
		s.watchdogMu.Unlock()
		if age >= StalledTicks {
			s.fatal(fmt.Errorf("%s: %w for %d s", what, ErrHung, age))
			return
		}
		if isStalled := age >= HungTicks; isStalled != wasStalled && s.OnStall != nil {
			s.OnStall(isStalled)
			wasStalled = isStalled
		}
	}
}

// IsStalled reports whether a write in progress has lasted HungTicks.
func (s *Log) IsStalled() bool { return s.isStalled.Load() }

// agePendingWritesLocked adds elapsed ticks to the age of each write in progress, updates isStalled, and returns
// the description and age of the oldest.
func (s *Log) agePendingWritesLocked(elapsed int) (what string, age int) {
	for w := range s.pendingWrites {
		s.pendingWrites[w] += elapsed
		if s.pendingWrites[w] > age {
			what, age = *w, s.pendingWrites[w]
		}
	}
	s.isStalled.Store(age >= HungTicks)
	return what, age
}

// cacheEntryInfo adds appended entries to the cache, and signals sizeCheckDue when enough bytes have
// accumulated.
func (s *Log) cacheEntryInfo(logs []*raft.Log) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range logs {
		if n := uint64(len(s.infos)); n == 0 || l.Index != s.first+n { // first append, or a gap after a snapshot restore
			s.infos = nil
			s.first = l.Index
			s.hasPrevCommand = false
		}
		m := entryInfo{term: l.Term, appendedAt: l.AppendedAt.UnixNano(), size: uint32(len(l.Data))}
		if n := len(s.infos); n > 0 {
			m.lastCommand = s.infos[n-1].lastCommand
		}
		if l.Type == raft.LogCommand {
			m.lastCommand = l.Index
		}
		s.infos = append(s.infos, m)
		s.bytesSinceCheck += len(l.Data)
	}
	if s.bytesSinceCheck >= s.sizeCheckBytes {
		s.bytesSinceCheck = 0
		s.RequestSizeCheck()
	}
}

// evictEntryInfo removes the deleted entries lo to hi from the cache.
func (s *Log) evictEntryInfo(lo, hi uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := uint64(len(s.infos))
	switch {
	case n == 0 || hi < s.first || lo >= s.first+n:
	case lo > s.first: // the tail was truncated
		s.infos = s.infos[:lo-s.first]
	case hi >= s.first+n-1: // all cached entries were deleted
		s.infos = nil
		s.first = 0
		s.hasPrevCommand = false
	default: // the head was compacted
		if c := s.infos[hi-s.first].lastCommand; c != 0 {
			s.prevCommand = c
			s.hasPrevCommand = true
		}
		s.infos = append([]entryInfo(nil), s.infos[hi+1-s.first:]...)
		s.first = hi + 1
	}
}

// cachedEntryInfo returns the summary of the entry at index, if it is cached.
func (s *Log) cachedEntryInfo(index uint64) (entryInfo, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index < s.first || index-s.first >= uint64(len(s.infos)) {
		return entryInfo{}, false
	}
	return s.infos[index-s.first], true
}

// TermAt returns the term of the entry at index, or 0 if it is not in the log.
func (s *Log) TermAt(index uint64) uint64 {
	term, _ := s.TermAndAppendTime(index)
	return term
}

// TermAndAppendTime returns the term of the entry at index and the time at which its leader appended
// it, or 0 and 0 if it is not in the log.
func (s *Log) TermAndAppendTime(index uint64) (term uint64, appendedAt int64) {
	if m, ok := s.cachedEntryInfo(index); ok {
		return m.term, m.appendedAt
	}
	var l raft.Log
	if s.GetLog(index, &l) != nil {
		return 0, 0
	}
	return l.Term, l.AppendedAt.UnixNano()
}

// LastCommandUpTo returns the index of the last command at or before index. It returns false if the
// log has none, in which case the preceding snapshot contains them all.
func (s *Log) LastCommandUpTo(index uint64) (uint64, bool) {
	m, ok := s.cachedEntryInfo(index)
	if !ok {
		return s.scanBackForCommand(index)
	}
	if m.lastCommand != 0 {
		return m.lastCommand, true
	}
	s.mu.Lock()
	below := s.first - 1
	base := s.prevCommand
	known := s.hasPrevCommand
	s.mu.Unlock()
	if known {
		return base, true
	}
	base, known = s.scanBackForCommand(below)
	if known {
		s.mu.Lock()
		if s.first == below+1 {
			s.prevCommand = base
			s.hasPrevCommand = true
		}
		s.mu.Unlock()
	}
	return base, known
}

// scanBackForCommand reads the log on disk backwards from index, and returns the index of the first command
// that it finds. It returns false if there is none or a read fails.
func (s *Log) scanBackForCommand(index uint64) (uint64, bool) {
	first, err := s.FirstIndex()
	for ; err == nil && first > 0 && index >= first; index-- {
		var l raft.Log
		if s.GetLog(index, &l) != nil {
			return 0, false
		}
		if l.Type == raft.LogCommand {
			return index, true
		}
	}
	return 0, false
}

// CountNewestWithin returns how many of the newest entries fit into limit bytes, and whether that is
// the whole log.
func (s *Log) CountNewestWithin(limit int) (n uint64, all bool) {
	first, err := s.FirstIndex()
	if err != nil || first == 0 {
		return 0, true
	}
	last, err := s.LastIndex()
	if err != nil {
		return 0, true
	}
	for i := last; i >= first; i-- {
		size := 0
		if m, ok := s.cachedEntryInfo(i); ok {
			size = int(m.size)
		} else {
			var l raft.Log
			if s.GetLog(i, &l) != nil { // deleted concurrently
				return n, true
			}
			size = len(l.Data)
		}
		limit -= size
		if limit < 0 {
			return n, false
		}
		n++
	}
	return n, true
}
