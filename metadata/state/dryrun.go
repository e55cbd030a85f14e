package state

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"
)

// OpenReadOnly opens an existing state without modifying its files.
func OpenReadOnly(cfg Config) (*State, error) {
	return openWithoutWriting(cfg, func(_ string, o *pebble.Options) error {
		o.ReadOnly = true
		return nil
	})
}

// openWithoutWriting opens an existing state. configure must keep pebble from writing to dir.
func openWithoutWriting(cfg Config, configure func(dir string, o *pebble.Options) error) (*State, error) {
	s := newState(cfg)
	name, err := s.readCurrentDBName()
	dir := filepath.Join(s.dir, name)
	o := s.pebbleOptions()
	if err == nil {
		err = checkNoGap(dir)
	}
	if err == nil {
		err = configure(dir, o)
	}
	if err == nil {
		s.db, err = pebble.Open(dir, o)
	}
	if err != nil {
		s.cache.Unref()
		return nil, fmt.Errorf("open state: %w", err)
	}
	l, err := loadMemState(s.db)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("read state: %w", err), s.Close())
	}
	s.setMemState(l)
	return s, nil
}

// DryRun previews the state after further entries, without writing to the database.
type DryRun struct {
	t        *tx
	receipts receiptQueue
}

// DryRun starts a dry run. Raft must not be running.
func (s *State) DryRun() *DryRun {
	r := &DryRun{t: s.beginTx(s.db), receipts: receiptQueue{items: slices.Clone(s.receipts.items[s.receipts.head:])}}
	r.t.receipts = &r.receipts
	return r
}

// AddSnapshot loads the progress, cluster and member records from the snapshot stream of a later
// state.
func (r *DryRun) AddSnapshot(stream io.Reader) error {
	if err := r.t.batch.DeleteRange([]byte{keyMember}, []byte{keyMember + 1}, nil); err != nil {
		return err
	}
	d, err := newStreamDecoder(stream)
	for err == nil {
		var k, v []byte
		switch k, v, err = d.nextRecord(); {
		case err != nil:
		case k[0] == keyProgress:
			r.t.progress, err = decodeProgress(v)
		case k[0] == keyCluster || k[0] == keyMember:
			err = r.t.batch.Set(k, v, nil)
		}
	}
	if err != io.EOF {
		return err
	}
	return nil
}

// Apply applies the next entry.
func (r *DryRun) Apply(e Entry) error {
	cmd, err := r.t.decodeEntry(e)
	if cmd != nil {
		_, err = r.t.applyOnce(e, cmd)
	}
	return err
}

// Applied returns the index of the last command and the log time at that command.
func (r *DryRun) Applied() (index uint64, logTime time.Time) {
	return r.t.progress.index, time.Unix(0, r.t.progress.now)
}

// Roster returns the cluster record and the members after the entries applied so far.
func (r *DryRun) Roster() (*Roster, error) { return loadRoster(r.t.batch) }

// ResolveName is State.ResolveName after the entries applied so far.
func (r *DryRun) ResolveName(repo, tag string, d digest.Digest) (digest.Digest, error) {
	return resolveName(r.t.batch, repo, tag, d)
}

// Checkpoint returns the state after the entries applied so far. It is valid until r is closed, and needs no Close of its own.
func (r *DryRun) Checkpoint() (*Checkpoint, error) {
	if err := r.t.batch.Set([]byte{keyProgress}, r.t.progress.encode(), nil); err != nil {
		return nil, err
	}
	size, err := streamSize(r.t.batch)
	return &Checkpoint{db: r.t.batch, Size: size}, err
}

// Close discards the dry run. Call it before closing the State.
func (r *DryRun) Close() error { return r.t.batch.Close() }
