package raftstore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Snapshots keeps the two newest snapshots, each in its own directory. A local snapshot is a
// checkpoint: hard links to the database files, created in milliseconds at any size. With a sole voter, whose
// metadata no leader can replace, the files are copied. A checkpoint is encoded as a stream only when a follower needs
// it. A received snapshot is stored as the stream, after verification.
type Snapshots struct {
	dir                string
	state              *state.State
	log                *slog.Logger
	CheckCoversApplied func(end state.Position) error // validates a received snapshot; nil skips the check

	mu         sync.Mutex
	lastNumber uint64                       // last number given to a snapshot or temporary directory
	opened     map[string]*sharedCheckpoint // checkpoints being streamed, which must not be deleted
}

const (
	keepSnapshots = 2

	idFormat      = "%d-%d-%d" // term, index and number
	tmpSuffix     = ".tmp"
	metaFile      = "meta.json"
	streamFile    = "stream"
	checkpointDir = "db"
)

// SnapshotMeta is the content of a snapshot's meta.json.
type SnapshotMeta struct {
	raft.SnapshotMeta
	Number  uint64 // increases with each snapshot in this store
	Applied uint64 // the snapshot contains at least the commands up to this index
}

var _ raft.SnapshotStore = (*Snapshots)(nil)

// OpenSnapshots opens the snapshots in dir, creating it if necessary. dir must be on the same
// file system as s, because checkpoints are hard links.
func OpenSnapshots(dir string, s *state.State, log *slog.Logger) (*Snapshots, error) {
	t := ViewSnapshots(dir, s, log)
	if err := t.prepareDir(); err != nil {
		return nil, fmt.Errorf("open snapshots: %w", err)
	}
	return t, nil
}

// ViewSnapshots returns the snapshots in dir for reading, without changing the disk. s may be nil if the
// caller only lists them.
func ViewSnapshots(dir string, s *state.State, log *slog.Logger) *Snapshots {
	return &Snapshots{dir: dir, state: s, log: log, opened: make(map[string]*sharedCheckpoint)}
}

// prepareDir creates the directory, deletes temporary entries, and initializes lastNumber.
func (t *Snapshots) prepareDir() error {
	if err := os.MkdirAll(t.dir, 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(t.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		var term, index, number uint64
		if strings.HasSuffix(e.Name(), tmpSuffix) { // left by a crash
			t.removeDir(e.Name())
		} else if _, err := fmt.Sscanf(e.Name(), idFormat, &term, &index, &number); err == nil {
			t.lastNumber = max(t.lastNumber, number)
		}
	}
	return nil
}

// Restore replaces the state by snapshot id. Raft must not be running.
func (t *Snapshots) Restore(id string) error {
	_, stream, err := t.Open(id)
	if err != nil {
		return err
	}
	return errors.Join(t.state.Restore(stream), stream.Close())
}

// IsNewerThanState reports whether the newest snapshot contains commands that the state lacks.
func (t *Snapshots) IsNewerThanState() (bool, error) {
	metas, err := t.ListMeta()
	if err != nil || len(metas) == 0 {
		return false, err
	}
	return t.state.Applied() < metas[0].Applied, nil
}

// List implements raft.SnapshotStore. It leaves the size of checkpoints unset; Open computes it.
func (t *Snapshots) List() ([]*raft.SnapshotMeta, error) {
	metas, err := t.ListMeta()
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	list := make([]*raft.SnapshotMeta, len(metas))
	for i := range metas {
		list[i] = &metas[i].SnapshotMeta
	}
	return list, nil
}

// ListMeta returns the metadata of all usable snapshots, newest first.
func (t *Snapshots) ListMeta() ([]SnapshotMeta, error) {
	entries, err := os.ReadDir(t.dir)
	if err != nil {
		return nil, err
	}
	var all []SnapshotMeta
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), tmpSuffix) {
			continue
		}
		m, err := t.readMeta(e.Name())
		if err != nil && !durable.IsDamage(err) {
			return nil, err // do not skip after a system error such as EMFILE: this may be the newest snapshot
		}
		if err != nil {
			t.log.Warn("a snapshot cannot be used", "id", e.Name(), "error", err)
			continue
		}
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b SnapshotMeta) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), cmp.Compare(b.Number, a.Number))
	})
	return all, nil
}

func (t *Snapshots) readMeta(id string) (m SnapshotMeta, err error) {
	b, _, err := durable.ReadWithCopy(filepath.Join(t.dir, id, metaFile), func([]byte) bool { return false }) // it never changes
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(b, &m); err != nil {
		return m, err
	}
	if m.ID != id || fmt.Sprintf(idFormat, m.Term, m.Index, m.Number) != id || m.Version != 1 {
		return m, fs.ErrInvalid
	}
	return m, nil
}

// Create implements raft.SnapshotStore.
func (t *Snapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	if version != 1 {
		return nil, fmt.Errorf("make snapshot: unknown version %d", version)
	}
	t.mu.Lock()
	t.lastNumber++
	n := t.lastNumber
	t.mu.Unlock()
	k := &snapshotSink{store: t, meta: SnapshotMeta{Number: n, SnapshotMeta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf(idFormat, term, index, n), Index: index, Term: term,
		Configuration: configuration, ConfigurationIndex: configurationIndex,
	}}}
	k.dir = filepath.Join(t.dir, k.meta.ID+tmpSuffix)
	if err := os.Mkdir(k.dir, 0o700); err != nil {
		return nil, fmt.Errorf("make snapshot: %w", err)
	}
	return k, nil
}

// Open implements raft.SnapshotStore.
func (t *Snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m, err := t.readMeta(id)
	if err == nil {
		err = t.verifyBeforeUse(m)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("open snapshot: %w", err)
	}
	stream, err := os.Open(filepath.Join(t.dir, id, streamFile))
	if err == nil {
		return &m.SnapshotMeta, stream, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("open snapshot: %w", err)
	}
	r, size, err := t.openCheckpointStream(id)
	if err != nil {
		return nil, nil, fmt.Errorf("open snapshot: %w", err)
	}
	m.Size = size
	return &m.SnapshotMeta, r, nil
}

// sharedCheckpoint is an open checkpoint with a count of its readers.
type sharedCheckpoint struct {
	*state.Checkpoint
	readers int
}

// openCheckpointStream returns the stream of checkpoint id, and its size. Concurrent readers share
// the checkpoint, so the size is computed only once.
func (t *Snapshots) openCheckpointStream(id string) (io.ReadCloser, int64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.opened[id]
	if c == nil {
		at, err := t.state.OpenCheckpoint(filepath.Join(t.dir, id, checkpointDir))
		if err != nil {
			return nil, 0, err
		}
		c = &sharedCheckpoint{Checkpoint: at}
		t.opened[id] = c
	}
	c.readers++
	r, err := c.Stream()
	if err != nil {
		return nil, 0, errors.Join(err, t.releaseCheckpointLocked(id))
	}
	return &checkpointStream{ReadCloser: r, store: t, id: id}, c.Size, nil
}

// StreamState returns a stream of the current state. It reads from a temporary checkpoint, so a
// slow reader blocks nothing. The checkpoint is deleted when the stream is closed, or at the next
// start.
func (t *Snapshots) StreamState() (io.ReadCloser, *state.Checkpoint, error) {
	name, err := t.makeTempDir("backup")
	if err != nil {
		return nil, nil, err
	}
	r, _, err := t.checkpointAndStream(name)
	if err != nil {
		t.removeDir(name)
		return nil, nil, err
	}
	t.mu.Lock()
	at := t.opened[name].Checkpoint // stays open until r is closed
	t.mu.Unlock()
	return &backupStream{Reader: r, cleanup: sync.OnceValue(func() error {
		err := r.Close()
		t.removeDir(name)
		return err
	})}, at, nil
}

// backupStream deletes its temporary checkpoint on Close.
type backupStream struct {
	io.Reader
	cleanup func() error
}

// Close implements io.Closer.
func (b *backupStream) Close() error { return b.cleanup() }

// ReserveTempFile returns the path for a new file beside the snapshots. discard deletes the file, as the
// next start does.
func (t *Snapshots) ReserveTempFile(prefix string) (path string, discard func(), err error) {
	name, err := t.makeTempDir(prefix)
	if err != nil {
		return "", nil, err
	}
	return filepath.Join(t.dir, name, streamFile), func() { t.removeDir(name) }, nil
}

// makeTempDir creates a directory in the store that the next start deletes, and returns its name.
func (t *Snapshots) makeTempDir(prefix string) (name string, err error) {
	t.mu.Lock()
	t.lastNumber++
	name = fmt.Sprintf("%s-%d%s", prefix, t.lastNumber, tmpSuffix)
	t.mu.Unlock()
	return name, os.Mkdir(filepath.Join(t.dir, name), 0o700)
}

func (t *Snapshots) checkpointAndStream(name string) (io.ReadCloser, int64, error) {
	if err := t.state.MakeCheckpoint(filepath.Join(t.dir, name, checkpointDir), 0); err != nil {
		return nil, 0, err
	}
	return t.openCheckpointStream(name)
}

// releaseCheckpointLocked drops one reader of a checkpoint, and closes it after the last. t.mu must
// be held.
func (t *Snapshots) releaseCheckpointLocked(id string) error {
	c := t.opened[id]
	c.readers--
	if c.readers > 0 {
		return nil
	}
	delete(t.opened, id)
	err := c.Close()
	t.deleteOldLocked()
	return err
}

// deleteOldLocked deletes all snapshots except the newest keepSnapshots and those being streamed.
// t.mu must be held.
func (t *Snapshots) deleteOldLocked() {
	metas, err := t.ListMeta()
	if err != nil {
		t.log.Warn("cannot list old snapshots", "error", err)
	}
	for i, m := range metas {
		if i < keepSnapshots || t.opened[m.ID] != nil {
			continue
		}
		if err := t.deleteSnapshotLocked(m.ID); err != nil {
			t.log.Warn("cannot delete an old snapshot", "error", err)
		}
	}
}

// deleteSnapshotLocked renames a snapshot before deleting it, so that a crash leaves no partial
// snapshot that looks complete. t.mu must be held.
func (t *Snapshots) deleteSnapshotLocked(id string) error {
	if err := os.Rename(filepath.Join(t.dir, id), filepath.Join(t.dir, id+tmpSuffix)); err != nil {
		return err
	}
	t.removeDir(id + tmpSuffix)
	return nil
}

func (t *Snapshots) removeDir(name string) {
	if err := os.RemoveAll(filepath.Join(t.dir, name)); err != nil {
		t.log.Warn("cannot delete an old snapshot", "error", err)
	}
}

// checkpointStream is the stream of a shared checkpoint. Close releases the checkpoint.
type checkpointStream struct {
	io.ReadCloser
	store *Snapshots
	id    string
	once  sync.Once
}

// Close implements io.Closer.
func (c *checkpointStream) Close() (err error) {
	c.once.Do(func() {
		c.store.mu.Lock()
		defer c.store.mu.Unlock()
		err = errors.Join(c.ReadCloser.Close(), c.store.releaseCheckpointLocked(c.id))
	})
	return err
}
