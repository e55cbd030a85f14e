package archive

import (
	"context"
	"io"
	"io/fs"
	"os"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/bulk"
)

// Source is a backup whose parts can be read in any order. File and Snapshot implement it.
type Source interface {
	// OpenMetadata returns the snapshot stream of the metadata.
	OpenMetadata(ctx context.Context) (io.ReadCloser, error)
	// OpenBlob returns the unverified content of d, or fs.ErrNotExist.
	OpenBlob(ctx context.Context, d digest.Digest) (io.ReadCloser, error)
	// StatBlob reports whether OpenBlob would find d, and its size.
	StatBlob(d digest.Digest) (size int64, exists bool)
	// transfers limits how many blobs are read at once.
	transfers() bulk.Budget
}

// File is an archive in a file.
type File struct {
	Summary Summary // from the headers and the report; damaged blobs are not detected
	file    *os.File
	budget  bulk.Budget
	entries map[digest.Digest]fileRange // the metadata is under ""
}

type fileRange struct{ offset, size int64 }

// OpenFile indexes the archive in f, which must be at its beginning and stay open. It reads only the
// headers, so it is fast for an archive of any size.
func OpenFile(f *os.File) (_ *File, err error) {
	a := &File{file: f, budget: newTransferBudget(diskTransfers), entries: map[digest.Digest]fileRange{}}
	err = a.Summary.readEntries(f, func(d digest.Digest, size int64, _ io.Reader) error {
		offset, err := f.Seek(0, io.SeekCurrent) // package tar does not read ahead
		a.entries[d] = fileRange{offset, size}
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, m := range a.Summary.Missing { // such an entry is padded with zeros
		if m.Digest != "" {
			delete(a.entries, m.Digest)
		}
	}
	return a, nil
}

func (a *File) transfers() bulk.Budget { return a.budget }

// OpenMetadata implements Source.
func (a *File) OpenMetadata(ctx context.Context) (io.ReadCloser, error) { return a.OpenBlob(ctx, "") }

// OpenBlob implements Source.
func (a *File) OpenBlob(_ context.Context, d digest.Digest) (io.ReadCloser, error) {
	entry, ok := a.entries[d]
	if !ok {
		return nil, fs.ErrNotExist
	}
	return io.NopCloser(io.NewSectionReader(a.file, entry.offset, entry.size)), nil
}

// StatBlob implements Source.
func (a *File) StatBlob(d digest.Digest) (size int64, exists bool) {
	entry, exists := a.entries[d]
	return entry.size, exists
}
