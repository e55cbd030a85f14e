package state

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-registry/flotilla/node/durable"
)

// tableGuardFS turns the failed read of a table into a corruption error. A bad sector fails with EIO, which pebble
// would keep returning to readers, without a DataCorruption event.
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

func (f tableFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(b, offset)
	if errors.Is(err, io.EOF) && n < len(b) {
		err = io.ErrUnexpectedEOF // pebble reads only within the size that it has recorded
	}
	if n < len(b) && durable.IsDamage(err) {
		err = fmt.Errorf("%v: %w", err, pebble.ErrCorruption)
	}
	return n, err
}
