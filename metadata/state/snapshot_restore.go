package state

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

var errForeignSnapshot = errors.New("the snapshot is not of this mesh")

// Restore atomically replaces the state with the one in the snapshot stream. Concurrent reads see
// the old or the new state. The state never moves backwards: a stream that is not newer is verified
// and ignored, and the entries that Raft replays after it are skipped.
func (s *State) Restore(stream io.Reader) error {
	err := s.Failure()
	if err == nil {
		err = s.restore(stream)
	}
	if err != nil {
		return fmt.Errorf("restore state: %w", err)
	}
	return nil
}

func (s *State) restore(stream io.Reader) error {
	d, err := newStreamDecoder(stream)
	if err != nil {
		return err
	}
	if err := s.checkSameMesh(d.streamHeader); err != nil {
		return err
	}
	if s.alreadyContains(d.streamHeader) {
		return d.verifyRest()
	}
	n, err := parseDBName(s.dbName)
	if err != nil {
		return err
	}
	name := dbName(n + 1)
	s.removeDB(name)
	db, l, err := s.buildDB(name, d)
	if err != nil {
		s.removeDB(name)
		return err
	}
	s.reachStep("built")
	if err := s.writeCurrent(name); err != nil {
		err = errors.Join(err, db.Close())
		if onDisk, readErr := s.readCurrentDBName(); readErr != nil || onDisk != s.dbName {
			// It is unknown which database the next start will open.
			s.Fatal(fmt.Errorf("replace the state: %w", err))
			return err
		}
		s.removeDB(name)
		return err
	}
	s.reachStep("switched")
	return s.swapDB(name, db, l)
}

// checkSameMesh rejects a snapshot of another mesh or another epoch. A snapshot of an earlier epoch is
// obsolete. A node may accept a snapshot from another recovery only after it has discarded its own state with
// SetAside.
func (s *State) checkSameMesh(h streamHeader) error {
	switch c := s.Cluster(); {
	case c.ID == "":
		return nil
	case h.cluster != c.ID:
		return fmt.Errorf("%w: it is of %q, this is %q", errForeignSnapshot, h.cluster, c.ID)
	case h.epoch != c.Epoch:
		return fmt.Errorf("%w: it is of epoch %s, this is epoch %s", errForeignSnapshot, h.epoch, c.Epoch)
	}
	return nil
}

// Prove verifies a whole snapshot stream and returns the position of its last command. It fails if
// the stream is corrupt or belongs to another mesh.
func (s *State) Prove(stream io.Reader) (end Position, err error) {
	d, err := newStreamDecoder(stream)
	if err != nil {
		return end, err
	}
	if err := s.checkSameMesh(d.streamHeader); err != nil {
		return end, err
	}
	return Position{d.term, d.index}, d.verifyRest()
}

// alreadyContains reports whether the state is at least as new as the snapshot with header h.
func (s *State) alreadyContains(h streamHeader) bool {
	c := s.Cluster()
	return c.ID != "" && h.cluster == c.ID && h.epoch == c.Epoch && h.index <= s.progress.index
}

// buildDB writes the stream to a new, durable database, verifies it and opens it.
func (s *State) buildDB(name string, d *streamDecoder) (*pebble.DB, memState, error) {
	dir := filepath.Join(s.dir, name)
	if err := s.writeDB(dir, d); err != nil {
		return nil, memState{}, err
	}
	if err := durable.SyncFolder(s.dir); err != nil {
		return nil, memState{}, err
	}
	db, err := pebble.Open(dir, s.pebbleOptions())
	if err != nil {
		return nil, memState{}, err
	}
	l, err := loadMemState(db)
	var h streamHeader
	if err == nil {
		h, err = streamHeaderOf(db)
	}
	if err == nil && h != d.streamHeader {
		err = fmt.Errorf("%w: its header is of another state", ErrStream)
	}
	if err != nil {
		return nil, memState{}, errors.Join(err, db.Close())
	}
	return db, l, nil
}

// writeDB writes the stream to a new database in dir. It disables the WAL; a final flush makes the
// data durable.
func (s *State) writeDB(dir string, d *streamDecoder) (err error) {
	o := s.pebbleOptions()
	o.DisableWAL = true
	o.ErrorIfExists = true
	db, err := pebble.Open(dir, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	s.reachStep("opened")
	b := db.NewBatch()
	defer func() { b.Close() }()
	for {
		k, v, err := d.nextRecord()
		if err == io.EOF {
			break
		}
		if err == nil {
			err = b.Set(k, v, nil)
		}
		if err == nil && b.Len() > 512<<10 {
			err = b.Commit(pebble.NoSync)
			b.Reset()
		}
		if err != nil {
			return err
		}
	}
	if err := b.Commit(pebble.NoSync); err != nil {
		return err
	}
	s.reachStep("written")
	return db.Flush()
}

// swapDB waits for running reads, makes db the active database, and deletes the old one.
func (s *State) swapDB(name string, db *pebble.DB, l memState) error {
	s.mu.Lock()
	if s.db == nil {
		s.mu.Unlock()
		return errors.Join(errStateClosed, db.Close())
	}
	old, oldName := s.db, s.dbName
	s.readCache.beginWrite(nil)
	s.db = db
	s.dbName = name
	s.readCache.endWrite()
	s.space.reset()
	s.notifyBlobs(nil)
	s.notifySites(nil)
	s.notifyTags(nil, nil, true)
	s.setMemState(l)
	s.mu.Unlock()
	err := old.Close()
	s.reachStep("swapped")
	s.removeDB(oldName)
	s.notifyMembersChanged()
	s.notifyManifests(nil, true)
	if err != nil {
		s.log.Warn("cannot close the state that a snapshot replaced", "error", err)
	}
	return nil
}

// reachStep calls the test hook that simulates a crash at a step of Restore.
func (s *State) reachStep(name string) {
	if s.onRestoreStep != nil {
		s.onRestoreStep(name)
	}
}
