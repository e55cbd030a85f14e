package state

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// failOnceFS returns a file system on which, after isArmed is set, one operation of the given kinds fails
// on a WAL file. Later ones succeed, so that a write after the failure would leave a hole in the WAL.
func failOnceFS(isArmed *atomic.Bool, kinds ...errorfs.OpKind) vfs.FS {
	return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if filepath.Ext(op.Path) == ".log" && slices.Contains(kinds, op.Kind) && isArmed.Swap(false) {
			return syscall.ENOSPC
		}
		return nil
	}))
}

// A disk error of the WAL fails the state wherever it first shows. The state can be closed, and reopens
// with a prefix of the entries that includes all synced ones.
func TestWALFailure(t *testing.T) {
	const synced = 20
	write := []errorfs.OpKind{errorfs.OpFileWrite}
	sync := []errorfs.OpKind{errorfs.OpFileSync, errorfs.OpFileSyncData}
	create := []errorfs.OpKind{errorfs.OpCreate, errorfs.OpReuseForWrite}
	rotateWAL := func(r *replica) error {
		if _, err := r.db.AsyncFlush(); err != nil {
			return err
		}
		r.ApplyBatch([]Entry{nthEntry(t, r.Applied()+1)})
		return r.Failure()
	}
	makeCheckpoint := func(r *replica) error {
		dir := filepath.Join(t.TempDir(), "checkpoint")
		err := r.MakeCheckpoint(dir, r.Applied())
		if _, statErr := os.Stat(dir); !errors.Is(statErr, fs.ErrNotExist) {
			t.Errorf("an incomplete checkpoint remains: %v", statErr)
		}
		return err
	}
	for name, c := range map[string]struct {
		kinds []errorfs.OpKind
		run   func(*replica) error
	}{
		"write in a rotation":   {write, rotateWAL},
		"sync in a rotation":    {sync, rotateWAL},
		"create in a rotation":  {create, rotateWAL},
		"write in Sync":         {write, (*replica).Sync},
		"sync in Sync":          {sync, (*replica).Sync},
		"write in a checkpoint": {write, makeCheckpoint},
		"write in Close":        {write, (*replica).Close},
	} {
		t.Run(name, func(t *testing.T) {
			var isArmed atomic.Bool
			r := replicaOn(t, t.TempDir(), failOnceFS(&isArmed, c.kinds...))
			for i := uint64(1); i <= synced; i++ {
				r.ApplyBatch([]Entry{nthEntry(t, i)})
			}
			if err := r.Sync(); err != nil {
				t.Fatal(err)
			}
			r.ApplyBatch([]Entry{nthEntry(t, synced+1)})
			isArmed.Store(true)
			if err := c.run(r); !errors.Is(err, syscall.ENOSPC) || r.Failure() == nil {
				t.Errorf("got error %v and failure %v, want ENOSPC and a failure", err, r.Failure())
			}
			r.Close()
			r = openReplica(t, r.dir)
			if r.Applied() < synced || r.sum() != expected(t, r.Applied()) {
				t.Errorf("%d entries were synced, and the state is not that of %d", synced, r.Applied())
			}
		})
	}
}

func TestWALDirectorySyncFailure(t *testing.T) {
	var isArmed atomic.Bool
	failures := make(chan error, 1)
	s := newState(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Fatal: func(err error) { failures <- err }})
	// The database stays blocked and cannot be closed, so it must not hold real files.
	s.fs = errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if isArmed.Load() && op.Kind == errorfs.OpFileSync && filepath.Base(op.Path) == dbName(1) {
			return syscall.EIO
		}
		return nil
	}))
	if err := s.open(); err != nil {
		t.Fatal(err)
	}
	s.Serve()
	isArmed.Store(true)
	go s.db.AsyncFlush()
	if err := <-failures; !strings.Contains(err.Error(), syscall.EIO.Error()) {
		t.Errorf("got %v, want EIO", err)
	}
}
