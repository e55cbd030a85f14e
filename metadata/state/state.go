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

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/loglimit"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var (
	// errUnknownOp is fatal. An unknown entry cannot be applied, and skipping it would make this
	// replica diverge from the others.
	errUnknownOp = errors.New("the log holds an operation that this version of flotilla does not know: upgrade this node")

	errStateClosed = errors.New("the metadata is closed")
)

// State is the replicated state machine: a pebble database that holds the result of all log entries
// and serves all reads. ApplyBatch and Restore must not be called concurrently; all other methods
// are safe for concurrent use.
//
// The state is never ahead of the durable log, but may be behind it, because writes are not synced.
// After a power cut, pebble's WAL recovers an exact prefix of the writes, the progress record says
// where it ends, and Raft replays the rest. Membership changes are synced, however. Raft replays
// only after an election, and nodes talk only to members, so voters that had all forgotten each
// other could never elect a leader.
type State struct {
	dir           string
	log           *slog.Logger
	cache         *pebble.Cache
	fs            vfs.FS                            // tests substitute a file system that loses unsynced writes
	writeFile     func(name string, b []byte) error // durable.WriteFile; tests substitute one that fails
	onFatal       func(error)
	onRestoreStep func(step string) // test hook that simulates a crash during Restore

	onMembers    func()
	onNamed      func(repo string, d digest.Digest)
	onBlobs      func(ds []digest.Digest)
	onSites      func(keys []string)
	onTags       func(repo string)
	onLinkChange func(repo string, isReleased bool)
	linkAge      time.Duration // see Config.LinkAge

	// mu keeps db open: it is read-locked while db is in use, and write-locked while db is replaced
	// or closed.
	mu     sync.RWMutex
	db     *pebble.DB // nil once closed
	dbName string     // name of db's directory within dir

	// These fields belong to Raft's FSM goroutine.
	progress      progress
	receipts      receiptQueue
	settingsUsage settingsUsage
	lastChange    uint64 // number of the newest history record; 0 if there is none

	wal       walFailure
	readCache readCache
	space     spaceTracker

	// These fields publish the state to other goroutines.
	index           atomic.Uint64
	term            atomic.Uint64 // term of the entry at index; stored before index
	logTime         atomic.Int64
	settingsVersion atomic.Uint64 // at least the index of the last settings change; stored before index
	roster          atomic.Pointer[Roster]
	provisional     atomic.Pointer[Roster] // overrides roster in Shown during a resync

	hashRequest atomic.Pointer[hashRequest] // nil unless ExpectHash awaits a command

	waiting struct {
		sync.Mutex
		moved chan struct{} // closed when index advances or err is set; nil while there are no waiters
		err   error         // set when the state has failed or is closed
	}
	fatalOnce sync.Once
	serving   atomic.Bool // set by Serve: corruption is now fatal, rather than an error from Open
}

// Roster holds the cluster record and the members. Every request needs it, so it is kept in memory.
type Roster struct {
	Cluster Cluster
	Members []Member // sorted by ID, without removed members
}

// minLevel returns the lowest feature level among the members, or 0 if there are none.
func (r *Roster) minLevel() (least uint32) {
	for i, m := range r.Members {
		if i == 0 || m.Level < least {
			least = m.Level
		}
	}
	return least
}

// Result is the outcome of applying an entry.
type Result struct {
	Err  *oci.Error // nil if the command was accepted
	Size int64      // blob size for a link; number of deleted links and manifests for an expiry
}

// Config configures a State. OnMembers, OnNamed, OnBlobs, OnSites, OnTags, OnLinkChange and LinkAge are optional.
type Config struct {
	Dir string // created if it does not exist
	Log *slog.Logger
	// Fatal is called at most once, when the state fails on an unknown entry or a disk error. No
	// entries are applied afterwards.
	Fatal func(error)
	// OnMembers is called after the members or the cluster record have changed. It runs on the
	// goroutine that applies entries and must not block.
	OnMembers func()
	// OnNamed is called for each manifest that is stored or tagged. It is called with empty
	// arguments when settings have changed or a snapshot was restored. It must not block.
	OnNamed func(repo string, d digest.Digest)
	// OnLinkChange is called when repo gets a provisional link, or loses a tag or a manifest;
	// and with isReleased, after the release of a link. It must not block.
	OnLinkChange func(repo string, isReleased bool)
	// OnBlobs is called with blobs whose BlobUse may have changed, after reads see the change and
	// before Applied does. It is called with nil when a snapshot was restored. It must not block or
	// call the State.
	OnBlobs func(ds []digest.Digest)
	// OnSites is like OnBlobs, for the keys of site records that were written or deleted.
	OnSites func(keys []string)
	// OnTags is called with a repository whose tags or manifests may have changed, and with "" when
	// settings have changed or a snapshot was restored. Like OnBlobs, it precedes Applied.
	OnTags  func(repo string)
	LinkAge time.Duration // affects only which links reads report as stale; 0 means the constant LinkAge
}

func newState(cfg Config) *State {
	return &State{
		dir: cfg.Dir, log: cfg.Log, onFatal: cfg.Fatal, onMembers: cfg.OnMembers, onNamed: cfg.OnNamed, onBlobs: cfg.OnBlobs,
		onLinkChange: cfg.OnLinkChange, onSites: cfg.OnSites, onTags: cfg.OnTags,
		linkAge: cmp.Or(cfg.LinkAge, LinkAge), cache: pebble.NewCache(8 << 20), fs: vfs.Default, writeFile: durable.WriteFile,
		space: spaceTracker{scanning: make(chan struct{}, 1)},
	}
}

// Open opens the state in cfg.Dir, creating it if necessary.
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
	name, err := s.readCurrentDBName()
	if err != nil {
		return err
	}
	first := name == ""
	if first {
		// Databases left by an interrupted first start are empty, because no entry is applied before
		// CURRENT exists.
		s.removeStaleDBs()
		name = dbName(1)
	}
	db, err := pebble.Open(filepath.Join(s.dir, name), s.pebbleOptions())
	if err != nil {
		return Damaged(err)
	}
	l, err := loadMemState(db)
	if err == nil && first {
		err = s.writeCurrent(name)
	}
	if err == nil && !first && db.Metrics().Flush.Count == 0 {
		// The WAL was lost. Until its first flush, pebble would make checkpoints with an empty manifest.
		err = db.Flush()
	}
	if u := (*Unfit)(nil); errors.As(Damaged(err), &u) {
		if known, err := loadRoster(db); err == nil { // the members may still be readable
			u.Known = known
		}
		err = u
	}
	if err != nil {
		return errors.Join(err, db.Close())
	}
	s.db = db
	s.dbName = name
	s.setMemState(l)
	s.resumeMeters()
	s.removeStaleDBs()
	return nil
}

func (s *State) pebbleOptions() *pebble.Options {
	o := &pebble.Options{
		Cache:              s.cache,
		FS:                 s.fs, // no disk health checks: the watchdog of the Raft log notices a hung disk first
		MemTableSize:       2 << 20,
		MaxOpenFiles:       256,
		FormatMajorVersion: pebble.FormatValueSeparation,
		Logger:             pebbleLogger{s.log, s.Fatal, loglimit.New(errorLogInterval)},
		EventListener:      s.eventListener(),
	}
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10)
	// Pebble's default scheduler wakes ten times a second, a third of an idle node's CPU, only to notice that
	// more compactions may run at once. With a constant limit, the end of one compaction starts the next.
	o.CompactionConcurrencyRange = func() (lower, upper int) { return 1, 1 }
	o.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	o.FS = tableGuardFS{o.FS}
	s.guardWAL(o)
	return o
}

// memState is the part of the database that State keeps in memory.
type memState struct {
	progress   progress
	receipts   receiptQueue
	settings   settingsUsage
	lastChange uint64
	roster     *Roster
}

func loadMemState(db *pebble.DB) (l memState, err error) {
	if _, err = get(db, []byte{keyProgress}, func(v []byte) (err error) {
		l.progress, err = decodeProgress(v)
		return err
	}); err != nil {
		return l, err
	}
	if l.roster, err = loadRoster(db); err != nil {
		return l, err
	}
	if l.settings, err = loadSettingsUsage(db); err != nil {
		return l, err
	}
	if l.lastChange, err = loadLastChange(db); err != nil {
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
	err := scanPrefix(r, []byte{keyMember}, func(id, v []byte) (bool, error) {
		m, err := decodeMember(string(id), v)
		if err == nil && !m.removed {
			t.Members = append(t.Members, m.Member)
		}
		return true, err
	})
	return t, err
}

// AlwaysAlone reports whether the mesh has only ever had one member, counting removed members.
func (s *State) AlwaysAlone() bool {
	db, err := s.acquireDB()
	if err != nil {
		return false
	}
	defer s.mu.RUnlock()
	ever := 0
	err = scanPrefix(db, []byte{keyMember}, func(_, _ []byte) (bool, error) {
		ever++
		return ever < 2, nil
	})
	return err == nil && ever == 1 && len(s.Shown().Members) == 1
}

// setMemState installs and publishes l. Call it from Raft's FSM goroutine, or before Raft starts.
func (s *State) setMemState(l memState) {
	s.progress = l.progress
	s.receipts = l.receipts
	s.settingsUsage = l.settings
	s.lastChange = l.lastChange
	s.settingsVersion.Store(l.progress.index)
	s.roster.Store(l.roster)
	s.publishProgress()
}

// publishProgress makes the applied position and log time visible to other goroutines, and wakes
// waiters.
func (s *State) publishProgress() {
	s.logTime.Store(s.progress.now)
	s.term.Store(s.progress.term)
	s.index.Store(s.progress.index)
	s.wakeWaiters(nil)
}

// wakeWaiters wakes all WaitApplied calls. If err is not nil, they and all later calls that would
// wait return it.
func (s *State) wakeWaiters(err error) {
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

// Applied returns the index of the last applied command. Raft's own entries, such as barriers, do
// not advance it.
func (s *State) Applied() uint64 { return s.index.Load() }

// WaitApplied blocks until Applied reaches index. It returns an error if ctx ends, or if the state
// fails or is closed.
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
		// Check again: index may have advanced before moved was registered.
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

// Fatal marks the state as failed and calls Config.Fatal. Only the first call has an effect.
func (s *State) Fatal(err error) {
	s.fatalOnce.Do(func() {
		s.wakeWaiters(err)
		s.onFatal(err)
	})
}

// StopApplying makes the state ignore further entries, and makes waiters return err. Reads continue.
func (s *State) StopApplying(err error) { s.wakeWaiters(err) }

// Failure returns the error that stops entries from being applied, or nil.
func (s *State) Failure() error {
	s.waiting.Lock()
	defer s.waiting.Unlock()
	return s.waiting.err
}

func (s *State) notifyMembersChanged() {
	if s.onMembers != nil {
		s.onMembers()
	}
}

// notifyManifests calls Config.OnNamed for each manifest, and once with empty arguments if
// unknownChanges is set. It runs on Raft's FSM goroutine.
func (s *State) notifyManifests(manifests []manifestEvent, unknownChanges bool) {
	if s.onNamed == nil {
		return
	}
	for _, m := range manifests {
		s.onNamed(m.repo, digest.Digest(m.digest))
	}
	if unknownChanges {
		s.onNamed("", "")
	}
}

// Shown returns the roster that this node uses to accept peers. It equals Agreed, except during a
// resync, when it is the roster set by ShowMeanwhile.
func (s *State) Shown() *Roster {
	if r := s.provisional.Load(); r != nil {
		return r
	}
	return s.roster.Load()
}

// Agreed returns the roster according to the applied log.
func (s *State) Agreed() *Roster { return s.roster.Load() }

// Members returns a copy of the members in Shown, sorted by ID.
func (s *State) Members() []Member { return slices.Clone(s.Shown().Members) }

// Cluster returns the cluster record, or the zero value before the mesh is created.
func (s *State) Cluster() Cluster { return s.roster.Load().Cluster }

// Level returns the lowest feature level among the members, or 0 if there are none.
func (s *State) Level() uint32 { return s.roster.Load().minLevel() }

// Now returns the log time, against which reads measure ages. On an idle mesh it lags slightly
// behind the clock; see Catalog.SyncTime.
func (s *State) Now() time.Time { return time.Unix(0, s.logTime.Load()) }

// Last returns the position of the last applied command.
func (s *State) Last() Position {
	index := s.index.Load()
	return Position{Term: s.term.Load(), Index: index}
}

// SettingsVersion returns a number that increases when settings change. See Catalog.SettingsVersion.
func (s *State) SettingsVersion() uint64 { return s.settingsVersion.Load() }

// ShowMeanwhile makes Shown return r until it is called with nil. A resync uses it to keep talking
// to the members that the node knew before.
func (s *State) ShowMeanwhile(r *Roster) { s.provisional.Store(r) }

// Serve marks the state as in use. From then on, corruption found by a read is fatal.
func (s *State) Serve() { s.serving.Store(true) }

// Sync makes all applied entries durable.
func (s *State) Sync() error {
	db, err := s.acquireDB()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	if err = cmp.Or(db.LogData(nil, pebble.Sync), s.wal.err()); err != nil {
		s.Fatal(fmt.Errorf("sync state: %w", err))
	}
	return err
}

// acquireDB returns the database with s.mu read-locked. On success, the caller must call
// s.mu.RUnlock.
func (s *State) acquireDB() (*pebble.DB, error) {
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
	s.wakeWaiters(errStateClosed)
	if err := s.saveMeters(); err != nil {
		s.log.Warn("cannot save the usage of quotas; the next start counts it again", "error", err)
	}
	err := cmp.Or(s.db.Close(), s.wal.err())
	s.db = nil
	s.cache.Unref()
	if err != nil {
		return fmt.Errorf("close state: %w", err)
	}
	return nil
}
