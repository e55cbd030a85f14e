package state

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// ErrReadFailed marks the failure of a running replica whose disk has not delivered data. The data may be whole.
var ErrReadFailed = errors.New("the metadata cannot be read")

// tableGuardFS repeats the failed read of a table, and then reports it to pebble as corruption. Pebble would otherwise
// keep returning the error of a bad sector to readers, without a DataCorruption event.
type tableGuardFS struct{ vfs.FS }

func (fs tableGuardFS) Unwrap() vfs.FS { return fs.FS }

func (fs tableGuardFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := fs.FS.Open(name, opts...)
	if err != nil || filepath.Ext(name) != ".sst" {
		return file, err
	}
	return tableFile{file}, nil
}

type tableFile struct{ vfs.File }

func (f tableFile) ReadAt(b []byte, offset int64) (n int, err error) {
	err = durable.RetryRead(func() (err error) {
		n, err = f.File.ReadAt(b, offset)
		return err
	})
	switch {
	case n == len(b):
	case errors.Is(err, io.EOF): // pebble reads only within the size that it has recorded
		err = fmt.Errorf("%v: %w", io.ErrUnexpectedEOF, pebble.ErrCorruption)
	case durable.IsReadFailure(err):
		err = tableReadError{err}
	}
	return n, err
}

// tableReadError is corruption for pebble, and ErrReadFailed with its cause for this program.
type tableReadError struct{ error }

func (e tableReadError) Unwrap() error { return e.error }

func (tableReadError) Is(target error) bool {
	return target == pebble.ErrCorruption || target == ErrReadFailed
}
