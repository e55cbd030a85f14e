package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/node/durable"
	"github.com/flotilla-registry/flotilla/node/loglimit"
)

var (
	// errUnknownOp ends the node: an entry that it does not understand can be
	// neither applied nor skipped, or this replica would differ from others.
	errUnknownOp = errors.New("the log holds an operation that this version of flotilla does not know: upgrade this node")

	errStateClosed = errors.New("the metadata is closed")
)

// State is the replicated state machine: the result of all entries of the log,
// in a pebble database, from which all reads are answered. ApplyBatch and
// Restore are called from one goroutine at a time; everything else may be
// called from any.
//
// It is never ahead of what is durable in the log and may be behind it: writes
// are not synced. After a power cut pebble's WAL yields an exact prefix of
// them, the progress record in it says which, and Raft sends the rest again.
// Changes of members are the exception, and are synced: Raft sends the rest
// only after an election, and nodes talk to members alone, so voters that had
// all forgotten each other could never elect a leader.
type State struct {
	dir     string
	log     *slog.Logger
	cache   *pebble.Cache
	fs      vfs.FS                            // the disk's; a test has one that loses what was not synced
	replace func(name string, b []byte) error // durable.WriteFile; a test has one that fails
	onFatal func(error)
	atStep  func(step string) // tests end the process, so to speak, at a step of Restore

	onMembers func()
	onNamed   func(repo string, d digest.Digest)
	linkAge   time.Duration // for reads alone

	// mu guards db alone: held for reading while db is in use, for writing
	// while it is replaced or closed.
	mu   sync.RWMutex
	db   *pebble.DB // nil once closed
	name string     // of its folder in dir

	// Owned by raft's goroutine.
	at          progress
	receipts    receiptQueue
	settingSums settingSums
	changes     uint64 // number of the newest in the history; 0 is none

	hot hot

	// Copies for everyone else.
	index           atomic.Uint64
	term            atomic.Uint64 // of the entry at index; set before it
	logTime         atomic.Int64
	settingsVersion atomic.Uint64 // of an entry no older than the last that changed settings; set before index
	roster          atomic.Pointer[Roster]
	provisional     atomic.Pointer[Roster] // the members that this node talks to during a renewal

	waiting struct {
		sync.Mutex
		moved chan struct{} // closed when index moves, or never will again; nil while no call waits
		err   error         // why it never will
	}
	failed  sync.Once
	serving atomic.Bool // damage that is found ends the node; before, Open returns it as an error
}

// Roster is the part of the state that every request needs.
type Roster struct {
	Cluster Cluster
	Members []Member // by id; without those that were removed
}

// level returns the feature level that every member has, 0 without members.
func (r *Roster) level() (least uint32) {
	for i, m := range r.Members {
		if i == 0 || m.Level < least {
			least = m.Level
		}
	}
	return least
}

// Result is what an entry came to.
type Result struct {
	Err  *oci.Error // nil when applied
	Size int64      // see decision
}

// Config is what a State needs from its owner. OnMembers, OnNamed and LinkAge may
// be left out.
type Config struct {
	Dir string // made where absent
	Log *slog.Logger
	// Fatal is called at most once, when the state has failed: on an entry
	// that it does not know, or an error of the disk. From then on it applies
	// nothing.
	Fatal func(error)
	// OnMembers is called after members or settings have changed, by the goroutine
	// that applies entries. It must not block.
	OnMembers func()
	// OnNamed is told each manifest that is stored or given a tag; and "" where
	// settings, or more than can be told, may have changed. It must not block.
	OnNamed func(repo string, d digest.Digest)
	LinkAge time.Duration // for reads alone; 0 is the constant LinkAge
}

func newState(cfg Config) *State {
	return &State{
		dir: cfg.Dir, log: cfg.Log, onFatal: cfg.Fatal, onMembers: cfg.OnMembers, onNamed: cfg.OnNamed,
		linkAge: cmp.Or(cfg.LinkAge, LinkAge), cache: pebble.NewCache(8 << 20), fs: vfs.Default, replace: durable.WriteFile,
	}
}

// Open opens the state in a folder.
func Open(cfg Config) (*State, error) {
	s := newState(cfg)
	err := s.open()
	if err != nil {
		s.cache.Unref()
		return nil, fmt.Errorf("open state: %w", err)
	}
	return s, nil
}

func (s *State) open() error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	name, err := s.current()
	if err != nil {
		return err
	}
	first := name == ""
	if first {
		// What an earlier first start left behind holds nothing: entries are
		// applied only once the file is there.
		s.sweep()
		name = dbName(1)
	}
	db, err := pebble.Open(filepath.Join(s.dir, name), s.options())
	if err != nil {
		return Damaged(err)
	}
	l, err := load(db)
	if err == nil && first {
		err = s.setCurrent(name)
	}
	if u := (*Unfit)(nil); errors.As(Damaged(err), &u) {
		if known, err := loadRoster(db); err == nil { // the damage may be elsewhere
			u.Known = known
		}
		err = u
	}
	if err != nil {
		return errors.Join(err, db.Close())
	}
	s.db, s.name = db, name
	s.adopt(l)
	s.sweep()
	return nil
}

func (s *State) options() *pebble.Options {
	o := &pebble.Options{
		Cache:              s.cache,
		FS:                 s.fs, // not one that watches the disk: raft's log is watched, and notices first
		MemTableSize:       2 << 20,
		MaxOpenFiles:       256,
		FormatMajorVersion: pebble.FormatValueSeparation,
		Logger:             pebbleLog{s.log, s.Fatal, loglimit.New(repeatAfter)},
		EventListener:      s.watched(),
	}
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10)
	return o
}

// loaded is what is kept in memory of a database.
type loaded struct {
	at       progress
	receipts receiptQueue
	settings settingSums
	changes  uint64
	roster   *Roster
}

func load(db *pebble.DB) (l loaded, err error) {
	if _, err = get(db, []byte{keyProgress}, func(v []byte) (err error) {
		l.at, err = decodeProgress(v)
		return err
	}); err != nil {
		return l, err
	}
	if l.roster, err = loadRoster(db); err != nil {
		return l, err
	}
	if l.settings, err = loadSettingSums(db); err != nil {
		return l, err
	}
	if l.changes, err = loadChanges(db); err != nil {
		return l, err
	}
	l.receipts, err = loadReceipts(db)
	return l, err
}

func loadRoster(r pebble.Reader) (*Roster, error) {
	t := new(Roster)
	if _, err := get(r, []byte{keyCluster}, func(v []byte) (err error) {
		t.Cluster, err = decodeCluster(v)
		return err
	}); err != nil {
		return nil, err
	}
	err := scan(r, []byte{keyMember}, func(id, v []byte) (bool, error) {
		m, err := decodeMember(string(id), v)
		if err == nil && !m.removed {
			t.Members = append(t.Members, m.Member)
		}
		return true, err
	})
	return t, err
}

// AlwaysAlone reports whether the mesh never had a second member; removed ones count.
func (s *State) AlwaysAlone() bool {
	db, err := s.acquire()
	if err != nil {
		return false
	}
	defer s.mu.RUnlock()
	ever := 0
	err = scan(db, []byte{keyMember}, func(_, _ []byte) (bool, error) {
		ever++
		return ever < 2, nil
	})
	return err == nil && ever == 1 && len(s.Shown().Members) == 1
}

// adopt makes l what the state is; in raft's goroutine, or before it runs.
func (s *State) adopt(l loaded) {
	s.at, s.receipts, s.settingSums, s.changes = l.at, l.receipts, l.settings, l.changes
	s.settingsVersion.Store(l.at.index)
	s.roster.Store(l.roster)
	s.publish()
}

// publish tells everyone how far the state has come.
func (s *State) publish() {
	s.logTime.Store(s.at.now)
	s.term.Store(s.at.term)
	s.index.Store(s.at.index)
	s.wake(nil)
}

// wake lets the waiting calls look again; with an error, these and all later
// calls return it.
func (s *State) wake(err error) {
	w := &s.waiting
	w.Lock()
	defer w.Unlock()
	if w.err == nil {
		w.err = err
	}
	if w.moved != nil {
		close(w.moved)
		w.moved = nil
	}
}

// Applied returns the index of the last command that this state holds.
// Entries that are no commands, such as raft's barriers, do not move it.
func (s *State) Applied() uint64 { return s.index.Load() }

// WaitApplied returns once the state holds the command at index, or a later
// one; else when ctx ends, or the state can go no further.
func (s *State) WaitApplied(ctx context.Context, index uint64) error {
	w := &s.waiting
	for s.index.Load() < index {
		w.Lock()
		if w.err != nil {
			w.Unlock()
			return w.err
		}
		if w.moved == nil {
			w.moved = make(chan struct{})
		}
		moved := w.moved
		w.Unlock()
		// Checked again, since from now on the writer closes this channel.
		if s.index.Load() >= index {
			return nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// Fatal ends the state's life, the first time.
func (s *State) Fatal(err error) {
	s.failed.Do(func() {
		s.wake(err)
		s.onFatal(err)
	})
}

// Failure returns why nothing more can be applied, or nil.
func (s *State) Failure() error {
	s.waiting.Lock()
	defer s.waiting.Unlock()
	return s.waiting.err
}

func (s *State) membersChanged() {
	if s.onMembers != nil {
		s.onMembers()
	}
}

// tellNamed tells of manifests that were stored, and with others, that more may
// have changed than is told. It is called from raft's goroutine.
func (s *State) tellNamed(manifests []named, others bool) {
	if s.onNamed == nil {
		return
	}
	for _, m := range manifests {
		s.onNamed(m.repo, digest.Digest(m.digest))
	}
	if others {
		s.onNamed("", "")
	}
}

// Shown returns the members that this node talks to: the agreed ones, and
// during a renewal those that it knew before.
func (s *State) Shown() *Roster {
	if r := s.provisional.Load(); r != nil {
		return r
	}
	return s.roster.Load()
}

// Agreed returns the mesh and its members by the log.
func (s *State) Agreed() *Roster { return s.roster.Load() }

// Members returns the members by id.
func (s *State) Members() []Member { return slices.Clone(s.Shown().Members) }

// Cluster returns the settings, zero before the mesh is founded.
func (s *State) Cluster() Cluster { return s.roster.Load().Cluster }

// Level returns the feature level that every member has, 0 without members.
func (s *State) Level() uint32 { return s.roster.Load().level() }

// Now returns the time that ages are measured by when reading: log time. While
// nothing is written it lags behind by little: see Catalog.SyncTime.
func (s *State) Now() time.Time { return time.Unix(0, s.logTime.Load()) }

// Last returns the last command that this state holds.
func (s *State) Last() Position {
	index := s.index.Load()
	return Position{Term: s.term.Load(), Index: index}
}

// SettingsVersion is the settings' version: see Catalog.SettingsVersion.
func (s *State) SettingsVersion() uint64 { return s.settingsVersion.Load() }

// ShowMeanwhile has this node talk to those of r, and take their mesh for its own,
// until it is called with nil: while a renewal is under way.
func (s *State) ShowMeanwhile(r *Roster) { s.provisional.Store(r) }

// Serve says that the state is in use: from now on damage that a reader finds ends
// the node.
func (s *State) Serve() { s.serving.Store(true) }

// Sync makes all that has been applied durable.
func (s *State) Sync() error {
	db, err := s.acquire()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	return db.LogData(nil, pebble.Sync)
}

// acquire returns the database, which stays open until s.mu.RUnlock.
func (s *State) acquire() (*pebble.DB, error) {
	s.mu.RLock()
	if s.db == nil {
		s.mu.RUnlock()
		return nil, errStateClosed
	}
	return s.db, nil
}

// Close waits for readers and closes the state. Raft must have been shut down.
func (s *State) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.db == nil {
		return nil
	}
	s.wake(errStateClosed)
	err := s.db.Close()
	s.db = nil
	s.cache.Unref()
	if err != nil {
		return fmt.Errorf("close state: %w", err)
	}
	return nil
}
