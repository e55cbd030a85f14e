package disk

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A file whose inode is corrupt can be neither removed nor replaced until the file system is repaired. The good copy
// of such a blob lives in relocated/, and returns to its place at the first start after the repair.

// flatName returns the name of the file of d in relocated/ and quarantine/.
func flatName(d digest.Digest) string { return strings.Replace(string(d), ":", "-", 1) }

func parseFlatName(name string) digest.Digest {
	return digest.Digest(strings.Replace(name, "-", ":", 1))
}

// renameOrRelocate makes the file from the blob d, at path if that name is usable. It returns the directory that the
// caller must sync. The caller holds the lock of d.
func (s *Store) renameOrRelocate(from string, d digest.Digest, path string) (dir string, err error) {
	err = s.renameToBlob(from, path)
	if err != nil && !errors.Is(err, oci.ErrDiskFull) && s.isNameUnusable(path) {
		path = s.relocatedDir + flatName(d)
		if err := s.mkdirAllDurable(filepath.Dir(path)); err != nil {
			return "", asDiskError(err)
		}
		if err = s.renameToBlob(from, path); err == nil {
			s.recordRelocation(d, path)
		}
	}
	if err == nil {
		s.noteReplacement(d)
	}
	return filepath.Dir(path), err
}

func (s *Store) isNameUnusable(path string) bool {
	f, err := s.sys.openBlob(path)
	if err == nil {
		_ = f.Close()
	}
	return isFileFault(err)
}

func (s *Store) recordRelocation(d digest.Digest, path string) {
	s.relocated.Store(d, path)
	s.hasUnusableNames.Store(true)
}

// loadRelocated moves the relocated blobs back to their places, and records those whose places are still unusable.
func (s *Store) loadRelocated() {
	entries, _ := os.ReadDir(s.relocatedDir) // blobs that cannot be listed are fetched again
	for _, e := range entries {
		d := parseFlatName(e.Name())
		path, err := s.blobPath(d)
		if err != nil {
			continue
		}
		if s.ensureShard(filepath.Dir(path)) != nil || s.sys.rename(s.cfg.Dir, s.relocatedDir+e.Name(), path) != nil {
			s.recordRelocation(d, s.relocatedDir+e.Name())
		}
	}
}

// listRelocated returns the relocated blobs that belong in a shard, including those that were removed since.
func (s *Store) listRelocated(alg digest.Algorithm, shard string) (ds []digest.Digest) {
	for key := range s.relocated.Range {
		if d := key.(digest.Digest); d.Algorithm() == alg && d.Encoded()[:2] == shard {
			ds = append(ds, d)
		}
	}
	return ds
}
