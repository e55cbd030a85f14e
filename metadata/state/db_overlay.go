package state

import (
	"fmt"
	"math"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// OpenInMemory opens an existing state without writing to its disk. Unlike with OpenReadOnly, entries
// can be applied; their effects stay in memory, and are lost on Close. Nothing is compacted, so it is
// meant for the few entries that a crash left in the log only.
func OpenInMemory(cfg Config) (*State, error) {
	return openWithoutWriting(cfg, func(dir string, o *pebble.Options) (err error) {
		o.DisableAutomaticCompactions = true
		o.L0StopWritesThreshold = math.MaxInt32
		o.ErrorIfNotExists = true
		o.FS, err = newOverlayFS(dir)
		return err
	})
}

// overlayFS is a copy of a database directory in memory. Tables are large and immutable, so it has
// only their names, and reads their content from the disk.
type overlayFS struct {
	*vfs.MemFS
	tables map[string]string // path in MemFS -> path on disk; pebble never reuses a name
}

func newOverlayFS(dir string) (*overlayFS, error) {
	o := &overlayFS{MemFS: vfs.NewMem(), tables: make(map[string]string)}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	if err := o.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	for _, e := range entries {
		if !e.Type().IsRegular() {
			continue
		}
		if err := o.addFile(o.PathJoin(dir, e.Name()), filepath.Join(dir, e.Name())); err != nil {
			return nil, fmt.Errorf("load %s: %w", e.Name(), err)
		}
	}
	return o, nil
}

func (o *overlayFS) addFile(name, onDisk string) (err error) {
	var content []byte
	if ext := filepath.Ext(name); ext == ".sst" || ext == ".blob" {
		o.tables[name] = onDisk
	} else if content, err = os.ReadFile(onDisk); err != nil {
		return err
	}
	f, err := o.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.Write(content)
	return err
}

// Open implements vfs.FS.
func (o *overlayFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if onDisk, isTable := o.tables[name]; isTable {
		return vfs.Default.Open(onDisk, opts...)
	}
	return o.MemFS.Open(name, opts...)
}

// Stat implements vfs.FS.
func (o *overlayFS) Stat(name string) (vfs.FileInfo, error) {
	if onDisk, isTable := o.tables[name]; isTable {
		return vfs.Default.Stat(onDisk)
	}
	return o.MemFS.Stat(name)
}

// OpenEmpty opens a state without entries in memory. It stands in for one that cannot be used, and ignores cfg.Dir.
func OpenEmpty(cfg Config) (*State, error) {
	s := newState(cfg)
	s.fs = vfs.NewMem()
	db, err := pebble.Open("", s.pebbleOptions())
	if err != nil {
		s.cache.Unref()
		return nil, fmt.Errorf("open state: %w", err)
	}
	s.db = db
	s.setMemState(memState{roster: new(Roster)})
	return s, nil
}
