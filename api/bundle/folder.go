package bundle

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// MaxFAT32File is the size of the largest file that FAT32 holds.
const MaxFAT32File = 1<<32 - 1

// OpenFolder returns the archive of the files below root. Links cannot lead out of it.
func OpenFolder(root *os.Root) Archive { return folderArchive{root} }

type folderArchive struct{ root *os.Root }

// Stat implements Archive.
func (a folderArchive) Stat(name string) (Entry, error) {
	info, err := a.root.Stat(filepath.FromSlash(name))
	if err != nil {
		return Entry{}, err
	}
	if !info.Mode().IsRegular() { // opening a named pipe would block
		return Entry{}, damagedError("%.200q is not a regular file", name)
	}
	return Entry{Size: info.Size()}, nil
}

// Open implements Archive.
func (a folderArchive) Open(name string) (io.ReadCloser, error) {
	if _, err := a.Stat(name); err != nil {
		return nil, err
	}
	return a.root.Open(filepath.FromSlash(name))
}

func (a folderArchive) listFolder(folder string) (names []string, _ error) {
	entries, err := fs.ReadDir(a.root.FS(), folder)
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names, err
}

// maxSearchedFiles ends the search in a folder that was given by mistake, such as a whole disk.
const maxSearchedFiles = 10_000

func (a folderArchive) findFiles(base string) (paths []string) {
	searched := 0
	_ = fs.WalkDir(a.root.FS(), ".", func(name string, _ fs.DirEntry, _ error) error { // unreadable folders are skipped
		if filepath.Base(name) == base {
			paths = append(paths, name)
		}
		searched++
		if searched == maxSearchedFiles {
			return fs.SkipAll
		}
		return nil
	})
	return paths
}

// CheckEnd implements Archive.
func (folderArchive) CheckEnd() error { return nil }

// partsReader reads the parts of a split blob, until one is missing.
type partsReader struct {
	archive Archive
	digest  digest.Digest
	next    int
	part    io.ReadCloser // nil between parts
}

// Read implements io.Reader.
func (r *partsReader) Read(p []byte) (n int, err error) {
	if r.part == nil {
		part, err := r.archive.Open(partPath(r.digest, r.next))
		if errors.Is(err, fs.ErrNotExist) {
			return 0, io.EOF
		} else if err != nil {
			return 0, err
		}
		r.part, r.next = part, r.next+1
	}
	if n, err = r.part.Read(p); err == io.EOF {
		err = r.Close()
	}
	return n, err
}

// Close implements io.Closer.
func (r *partsReader) Close() (err error) {
	if r.part != nil {
		err = r.part.Close()
		r.part = nil
	}
	return err
}

// FolderWriter writes a bundle into a folder. Its names have no colons, capitals or links, so any
// file system holds them.
type FolderWriter struct {
	path        string
	maxFileSize int64
	isNew       bool            // the folder did not exist before
	signature   []byte          // held back until Finish
	unsynced    []string        // the paths of the files that Finish must sync
	folders     map[string]bool // those with new entries, to be synced
}

// CreateFolder returns a writer for a folder that is new or empty. Blobs larger than maxFileSize are
// split, unless that is 0.
func CreateFolder(path string, maxFileSize int64) (*FolderWriter, error) {
	path = filepath.Clean(path)
	err := os.Mkdir(path, 0o755)
	w := &FolderWriter{path: path, maxFileSize: maxFileSize, isNew: err == nil, folders: map[string]bool{path: true}}
	if w.isNew {
		w.folders[filepath.Dir(path)] = true
	} else if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: mount or create %s first", err, filepath.Dir(path))
	} else if !errors.Is(err, fs.ErrExist) {
		return nil, err
	} else if entries, err := os.ReadDir(path); err != nil || len(entries) > 0 {
		return nil, fmt.Errorf("%s already exists, and is not an empty folder: choose another name, or delete it if an interrupted export has left it", path)
	}
	return w, nil
}

func (w *FolderWriter) writeFile(name string, size int64, content io.Reader) (err error) {
	if name == signatureFile {
		w.signature, err = io.ReadAll(content)
		return err
	}
	return w.createFile(name, size, content)
}

func (w *FolderWriter) writeBlob(blob File, content io.Reader) error {
	if w.maxFileSize == 0 || blob.Size <= w.maxFileSize {
		return w.createFile(blobPath(blob.Digest), blob.Size, content)
	}
	for n, remaining := 0, blob.Size; remaining > 0; n, remaining = n+1, remaining-w.maxFileSize {
		if err := w.createFile(partPath(blob.Digest, n), min(remaining, w.maxFileSize), content); err != nil {
			return err
		}
	}
	return nil
}

// createFile writes a file. name is a constant, or was made from a valid digest.
func (w *FolderWriter) createFile(name string, size int64, content io.Reader) error {
	path := filepath.Join(w.path, filepath.FromSlash(name))
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	for folder := filepath.Dir(path); !w.folders[folder]; folder = filepath.Dir(folder) {
		w.folders[folder] = true
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	w.unsynced = append(w.unsynced, path)
	return errors.Join(copyExactly(f, content, size), f.Close())
}

// syncFiles makes the new files durable. That can take minutes on a slow drive, so no source should wait for it.
func (w *FolderWriter) syncFiles() error {
	for _, path := range w.unsynced {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	w.unsynced = nil
	return nil
}

// Finish implements Writer. It writes the signature once all other files are durable, so that a
// drive that is unplugged early holds no bundle that looks whole.
func (w *FolderWriter) Finish() error {
	if err := w.syncFiles(); err != nil {
		return err
	}
	for _, folder := range slices.Sorted(maps.Keys(w.folders)) {
		if err := durable.SyncFolder(folder); err != nil {
			return err
		}
	}
	if err := w.createFile(signatureFile, int64(len(w.signature)), bytes.NewReader(w.signature)); err != nil {
		return err
	}
	if err := w.syncFiles(); err != nil {
		return err
	}
	return durable.SyncFolder(filepath.Join(w.path, "flotilla"))
}

// Discard deletes what the writer has created.
func (w *FolderWriter) Discard() (err error) {
	for _, name := range []string{"flotilla", "blobs", LayoutFile, IndexFile} {
		err = errors.Join(err, os.RemoveAll(filepath.Join(w.path, name)))
	}
	if w.isNew {
		err = errors.Join(err, os.Remove(w.path))
	}
	return err
}
