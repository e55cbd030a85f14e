package state

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// Examine checks that the state in dir matches all its checksums and has no gap, without changing it. It returns
// the position of the last command and the members. The members may be readable although there is an error.
func Examine(dir string) (Position, *Roster, error) {
	if err := Find(dir); err != nil {
		return Position{}, nil, err
	}
	name, err := (&State{dir: dir}).readCurrentDBName()
	if err != nil {
		return Position{}, nil, err
	}
	return examineDB(filepath.Join(dir, name), vfs.Default)
}

// ExamineSnapshot is Examine for the directory of a checkpoint, which may be open, or for a file with a stream.
func ExamineSnapshot(path string) (Position, error) {
	f, err := os.Open(path)
	if err != nil {
		return Position{}, err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.IsDir() {
		last, _, err := examineDB(path, unlockedFS{vfs.Default})
		return last, err
	}
	d, err := newStreamDecoder(f)
	if err != nil {
		return Position{}, err
	}
	return Position{Term: d.term, Index: d.index}, d.verifyRest()
}

// IsDamage is durable.IsDamage for the errors of a database, which may also be in use or of a newer format. A
// record that matches its checksum and cannot be decoded is of a newer format. Pebble has only texts for its causes.
func IsDamage(err error) bool {
	return durable.IsDamage(err) && !errors.Is(err, ErrRecord) &&
		!strings.Contains(err.Error(), "unknown format major version") && !strings.Contains(err.Error(), "lock held by")
}

func examineDB(dir string, fs vfs.FS) (last Position, known *Roster, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("the database cannot be read: %v", cause)
		}
	}()
	options := newExamineOptions(fs)
	db, err := pebble.Open(dir, options)
	if err != nil {
		return last, nil, err
	}
	defer db.Close()
	if err := checkNoGap(dir); err != nil {
		return last, nil, err
	}
	if known, err = loadRoster(db); err != nil {
		return last, nil, err
	}
	levels, err := db.SSTables()
	if err != nil {
		return last, known, err
	}
	for _, tables := range levels {
		for _, table := range tables {
			name := table.BackingSSTNum.String() + ".sst"
			if err := verifyTable(filepath.Join(dir, name), options.MakeReaderOptions()); err != nil {
				return last, known, fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	h, err := streamHeaderOf(db)
	return Position{Term: h.term, Index: h.index}, known, err
}

// newExamineOptions returns the options of a read-only database that reports damage only to its caller. It runs
// nothing in the background, so a panic reaches that caller too.
func newExamineOptions(fs vfs.FS) *pebble.Options {
	s := &State{fs: fs, log: slog.New(slog.DiscardHandler), onFatal: func(err error) { panic(err) }}
	o := s.pebbleOptions()
	o.ReadOnly = true
	o.CacheSize = 1 << 20
	o.EnsureDefaults()
	return o
}

// verifyTable checks every block of a table, including the filters, which no scan reads.
func verifyTable(path string, options sstable.ReaderOptions) error {
	f, err := vfs.Default.Open(path)
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	table, err := sstable.NewReader(context.Background(), readable, options)
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	defer table.Close()
	if err := table.ValidateBlockChecksums(); err != nil || !table.Attributes.Has(sstable.AttributeValueBlocks) {
		return err
	}
	it, err := table.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	for record := it.First(); record != nil && err == nil; record = it.Next() { // the validation omits blocks of values
		_, _, err = record.Value(nil)
	}
	return errors.Join(err, it.Close())
}

// unlockedFS lets a read-only database be opened more than once.
type unlockedFS struct{ vfs.FS }

func (unlockedFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }
