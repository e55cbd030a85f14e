package state

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/loglimit"
)

// MakeCheckpoint copies the database to dir with hard links, which takes milliseconds at any size.
// The copy contains the command at index, and possibly later ones. Everything in the copy is also
// made durable in the database, so Raft may drop it from its log.
func (s *State) MakeCheckpoint(dir string, index uint64) error {
	db, err := s.acquireDB()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	if have := s.Applied(); have < index {
		return fmt.Errorf("the state went back to entry %d from %d", have, index)
	}
	err = db.Checkpoint(dir, pebble.WithFlushedWAL())
	if walErr := s.wal.err(); walErr != nil { // the copy may lack entries
		s.Fatal(fmt.Errorf("sync state: %w", walErr))
		return errors.Join(walErr, s.fs.RemoveAll(dir))
	}
	return err
}

// Checkpoint is a read-only, point-in-time copy of the state.
type Checkpoint struct {
	db   pebble.Reader
	Size int64 // length of its snapshot stream, in bytes
}

// OpenCheckpoint opens the checkpoint that MakeCheckpoint created in dir.
func (s *State) OpenCheckpoint(dir string) (*Checkpoint, error) {
	db, err := pebble.Open(dir, &pebble.Options{
		FS: tableGuardFS{vfs.Default}, ReadOnly: true, CacheSize: 1 << 20, MaxOpenFiles: 256,
		Logger: pebbleLogger{s.log, s.Fatal, loglimit.New(errorLogInterval)}, EventListener: s.eventListener(),
	})
	if err != nil {
		return nil, err
	}
	size, err := streamSize(db)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Checkpoint{db: db, Size: size}, nil
}

// Stream returns c as a snapshot stream. Close the stream before closing c.
func (c *Checkpoint) Stream() (io.ReadCloser, error) { return newStreamEncoder(c.db) }

// Applied returns the index of the last command in c.
func (c *Checkpoint) Applied() (uint64, error) {
	h, err := streamHeaderOf(c.db)
	return h.index, err
}

// Wanted is like State.Wanted, but reads from the checkpoint.
func (c *Checkpoint) Wanted(after digest.Digest, n int) ([]Want, error) {
	return listWanted(c.db, after, min(n, maxPageSize), true)
}

// Close closes the checkpoint without deleting its files.
func (c *Checkpoint) Close() error { return c.db.Close() }
