package bundle

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
)

const (
	maxTarEntries = 500_000
	maxNameLength = 255 // longer names are ignored; no layout has them
	maxLinkDepth  = 8

	// A compressed archive must be read from its start to go back, so its small files are cached.
	maxCachedFileSize = 256 << 10
	maxCachedBytes    = 64 << 20
)

// Archive is a set of named files: a folder, or a tar archive. It is not safe for concurrent use.
type Archive interface {
	// Stat and Open return fs.ErrNotExist if the archive has no such file.
	Stat(name string) (Entry, error)
	Open(name string) (io.ReadCloser, error)
	// CheckEnd reports damage that follows the last file that was read.
	CheckEnd() error
}

// folderLister is an Archive that can be read in any order.
type folderLister interface {
	listFolder(folder string) ([]string, error)
	// findFiles returns the paths of the files with this name, at any depth. It may miss some in a large folder.
	findFiles(base string) []string
}

// ListBlobs returns the SHA-256 digests that name the files in the archive's folder for blobs, sorted. It returns
// errors.ErrUnsupported unless the archive itself comes from OpenFolder or OpenTar.
func ListBlobs(archive Archive) (blobs []digest.Digest, _ error) {
	lister, canList := archive.(folderLister)
	if !canList {
		return nil, fmt.Errorf("list the blobs of the archive: %w", errors.ErrUnsupported)
	}
	names, err := lister.listFolder("blobs/sha256")
	slices.Sort(names)
	for _, name := range names {
		if d := digest.NewDigestFromEncoded(digest.SHA256, name); d.Validate() == nil {
			blobs = append(blobs, d)
		}
	}
	return blobs, err
}

// Entry describes a file of an archive.
type Entry struct {
	Size int64
	// Position is where the file begins. A compressed archive is read fastest in this order.
	Position int64
}

// OpenStream returns the tar archive that r delivers, which may be compressed with gzip. Its files
// must be asked for in their order: only the next one exists, and Open moves on from it.
func OpenStream(r io.Reader) (Archive, error) {
	source, err := newStreamSource(r)
	if err != nil {
		return nil, err
	}
	return &streamArchive{scanner: tarScanner{source: source}}, nil
}

type streamArchive struct {
	scanner tarScanner
	next    *tarEntry // read by peek, and not opened yet
	err     error     // io.EOF after the last entry
}

func (a *streamArchive) peek() (*tarEntry, error) {
	for a.err == nil && (a.next == nil || a.next.typeflag != tar.TypeReg) {
		a.next, a.err = a.scanner.scan()
	}
	return a.next, a.err
}

// Stat implements Archive.
func (a *streamArchive) Stat(name string) (Entry, error) {
	switch next, err := a.peek(); {
	case err != nil && err != io.EOF:
		return Entry{}, err
	case err == io.EOF || next.name != name:
		return Entry{}, fs.ErrNotExist
	default:
		return next.Entry, nil
	}
}

// Open implements Archive.
func (a *streamArchive) Open(name string) (io.ReadCloser, error) {
	entry, err := a.Stat(name)
	if err != nil {
		return nil, err
	}
	a.next = nil
	return openEntry(a.scanner.source, entry), nil
}

// CheckEnd implements Archive.
func (a *streamArchive) CheckEnd() error {
	switch next, err := a.peek(); err {
	case nil:
		return damagedError("%.200q is not expected, or is out of order", next.name)
	case io.EOF:
		return nil
	default:
		return err
	}
}

// OpenTar returns the tar archive in a file, which may be compressed with gzip. It reads only the
// headers of an uncompressed one, and refuses an archive that is truncated.
func OpenTar(file io.ReaderAt) (Archive, error) {
	source, isCompressed, err := newFileSource(file)
	if err != nil {
		return nil, err
	}
	a := &tarArchive{source: source, entries: map[string]*tarEntry{}, cache: map[*tarEntry][]byte{}}
	scanner := tarScanner{source: source}
	cachedBytes := int64(0)
	for {
		entry, err := scanner.scan()
		if err == io.EOF {
			a.root = findLayoutFolder(a.entries)
			return a, nil
		} else if err != nil {
			return nil, err
		}
		if max(len(entry.name), len(entry.target)) > maxNameLength {
			continue
		}
		a.entries[entry.name] = entry
		if isCompressed && entry.Size <= maxCachedFileSize && cachedBytes+entry.Size <= maxCachedBytes {
			body := make([]byte, entry.Size)
			if _, err := io.ReadFull(openEntry(source, entry.Entry), body); err != nil {
				return nil, err
			}
			a.cache[entry] = body
			cachedBytes += entry.Size
		}
	}
}

type tarArchive struct {
	source  io.ReaderAt
	entries map[string]*tarEntry
	cache   map[*tarEntry][]byte
	root    string // the folder to which all names are relative
}

// findLayoutFolder returns the only top-level folder that holds an OCI layout, as after "tar cf b1.tar b1".
// It returns "." if there is no such folder or more than one, or if the archive has index.json or
// manifest.json at its root.
func findLayoutFolder(entries map[string]*tarEntry) string {
	var folders []string
	for name := range entries {
		if folder, file, _ := strings.Cut(name, "/"); file == LayoutFile {
			folders = append(folders, folder)
		}
	}
	if len(folders) != 1 || entries[IndexFile] != nil || entries["manifest.json"] != nil {
		return "."
	}
	return folders[0]
}

// followLinks returns the regular file that name refers to, following symbolic and hard links within the
// archive. docker save writes a link for a layer that occurs twice.
func (a *tarArchive) followLinks(name string) (*tarEntry, error) {
	name = path.Join(a.root, name)
	for range maxLinkDepth {
		switch entry := a.entries[path.Clean(name)]; {
		case entry == nil:
			return nil, fs.ErrNotExist
		case entry.typeflag == tar.TypeReg:
			return entry, nil
		case entry.typeflag == tar.TypeSymlink:
			name = path.Join(path.Dir(entry.name), entry.target)
		case entry.typeflag == tar.TypeLink:
			name = entry.target
		default:
			return nil, damagedError("%.200q is not a regular file", name)
		}
	}
	return nil, damagedError("the links to %.200q form a loop", name)
}

// Stat implements Archive.
func (a *tarArchive) Stat(name string) (Entry, error) {
	entry, err := a.followLinks(name)
	if err != nil {
		return Entry{}, err
	}
	return entry.Entry, nil
}

// Open implements Archive.
func (a *tarArchive) Open(name string) (io.ReadCloser, error) {
	entry, err := a.followLinks(name)
	if err != nil {
		return nil, err
	}
	if body, ok := a.cache[entry]; ok {
		return io.NopCloser(bytes.NewReader(body)), nil
	}
	return openEntry(a.source, entry.Entry), nil
}

func (a *tarArchive) listFolder(folder string) (names []string, _ error) {
	for name := range a.entries {
		if path.Dir(name) == path.Join(a.root, folder) {
			names = append(names, path.Base(name))
		}
	}
	return names, nil
}

func (a *tarArchive) findFiles(base string) (paths []string) {
	for name := range a.entries {
		if path.Base(name) == base {
			paths = append(paths, strings.TrimPrefix(name, a.root+"/"))
		}
	}
	slices.Sort(paths)
	return paths
}

// CheckEnd implements Archive. OpenTar has seen the end already.
func (*tarArchive) CheckEnd() error { return nil }
