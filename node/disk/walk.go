package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Walk calls fn with the digest, size and last use of every durably stored blob, in digest order
// (sha256 before sha512). It starts after the digest after, or at the beginning for "", and stops
// when fn returns false. fn may call the Store. Blobs added or removed during the walk may or may
// not be visited, and foreign files are skipped. After an error the listing is incomplete.
func (s *Store) Walk(ctx context.Context, after digest.Digest, fn func(d digest.Digest, size int64, used time.Time) bool) error {
	for d, err := range s.listDigests(after) {
		if err == nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if err != nil {
			return fmt.Errorf("walk blobs: %w", err)
		}
		info, err := s.statDurable(d)
		if err == nil {
			if !fn(d, info.Size(), lastUse(info)) {
				return nil
			}
		} else if err := s.checkHealthy(); err != nil {
			return fmt.Errorf("walk blobs: %w", err)
		}
	}
	return nil
}

// WalkDigests is like Walk, but reads only directories. That saves a system call for each blob, and
// a disk read if its inode is not cached. Stat has the size and the last use.
func (s *Store) WalkDigests(ctx context.Context, after digest.Digest, fn func(d digest.Digest) bool) error {
	var shard string // the algorithm and the first two digits of the last digest
	for d, err := range s.listDigests(after) {
		if err == nil && (shard == "" || !strings.HasPrefix(string(d), shard)) {
			shard = string(d[:len(d.Algorithm())+3])
			err = s.syncShardOnce(d)
		}
		if err == nil {
			s.locks.wait(d) // a running commit has not synced the name yet
			err = cmp.Or(context.Cause(ctx), s.checkHealthy())
		}
		if err != nil {
			return fmt.Errorf("walk blobs: %w", err)
		}
		if isStored := !s.hasUnusableNames.Load() || s.Has(d); isStored && !fn(d) {
			return nil
		}
	}
	return nil
}

// syncShardOnce syncs the shard directory of d unless that has been done since Open. This makes the directory
// entries left by an earlier process durable.
func (s *Store) syncShardOnce(d digest.Digest) error {
	s.shardsInUse.RLock() // the sync of a directory that was just removed would count as a disk failure
	defer s.shardsInUse.RUnlock()
	path, _ := s.blobPath(d) // listDigests yields only valid digests
	dir := filepath.Dir(path)
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := ignoreReadOnly(s.dirs.syncOnce(dir)); err != nil {
		return s.markFailed(err)
	}
	return nil
}

// Stat returns the size and the last use of d, if d is stored durably. It does not update the last
// use.
func (s *Store) Stat(d digest.Digest) (size int64, used time.Time, held bool) {
	info, err := s.statDurable(d)
	if err != nil {
		return 0, used, false
	}
	return info.Size(), lastUse(info), true
}

// listDigests yields, in order, the digests of the files under blobs/ that sort after the given one.
// If a directory cannot be read, it yields the error and stops. A listed blob may not be durable
// yet; statDurable checks that.
func (s *Store) listDigests(after digest.Digest) iter.Seq2[digest.Digest, error] {
	return func(yield func(digest.Digest, error) bool) {
		for _, alg := range []digest.Algorithm{digest.SHA256, digest.SHA512} {
			shards, err := os.ReadDir(s.blobsDir + string(alg))
			if errors.Is(err, fs.ErrNotExist) {
				err = s.failMissingBlobDir(err)
			}
			if err != nil {
				yield("", err)
				return
			}
			for _, shard := range shards {
				// Every digest in the shard has this prefix.
				prefix := string(alg) + ":" + shard.Name()
				skip := prefix < string(after) && !strings.HasPrefix(string(after), prefix)
				if skip || !shard.IsDir() {
					continue
				}
				if !s.listShardDigests(alg, shard.Name(), after, yield) {
					return
				}
			}
		}
	}
}

// listShardDigests yields the digests in one shard directory, and reports whether the iteration
// should continue.
func (s *Store) listShardDigests(alg digest.Algorithm, shard string, after digest.Digest, yield func(digest.Digest, error) bool) bool {
	ds, err := readShard(filepath.Join(s.blobsDir, string(alg), shard), alg)
	if err != nil {
		yield("", err)
		return false
	}
	ds = slices.DeleteFunc(append(ds, s.listRelocated(alg, shard)...), func(d digest.Digest) bool { return d <= after })
	slices.Sort(ds)
	for _, d := range slices.Compact(ds) {
		if !yield(d, nil) {
			return false
		}
	}
	return true
}

// readShard returns the digests of the regular files in a shard directory, in no order. It skips names
// that are not digests or belong in another shard. A shard that was removed concurrently is empty, and
// so is one whose directory the file system has found corrupt: its blobs must be fetched again.
func readShard(dir string, alg digest.Algorithm) ([]digest.Digest, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, ignoreLostDir(err)
	}
	defer f.Close()
	files, err := f.ReadDir(-1)
	if err != nil {
		return nil, ignoreLostDir(err)
	}
	ds := make([]digest.Digest, 0, len(files))
	shard := filepath.Base(dir)
	nameLen := 2 * alg.Size()
	for _, file := range files {
		if name := file.Name(); file.Type().IsRegular() && len(name) == nameLen && name[:2] == shard && isHex(name) {
			ds = append(ds, digest.Digest(string(alg)+":"+name))
		}
	}
	return ds, nil
}

func ignoreLostDir(err error) error {
	if isCorruptInode(err) {
		return nil
	}
	return ignoreNotExist(err)
}

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Has reports whether d is stored durably. Unlike Touch, it does not update the last use.
func (s *Store) Has(d digest.Digest) bool {
	_, err := s.statDurable(d)
	return err == nil
}

// CanRead reports whether Open would find d. Unlike Has it waits for no write, and so does not prove that d is durable.
func (s *Store) CanRead(d digest.Digest) bool {
	path, err := s.blobPath(d)
	if err == nil {
		_, err = s.statBlobFile(d, path)
	}
	return err == nil
}

// statBlobFile returns the info of the file of d at path. A file that could not be opened counts only once it can.
func (s *Store) statBlobFile(d digest.Digest, path string) (fs.FileInfo, error) {
	if s.isUnopenable(d) {
		f, info, err := s.openBlobFile(d, path)
		if err == nil {
			_ = f.Close()
		}
		return info, err
	}
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && (!info.Mode().IsRegular() || s.isDamagedButUnremovable(path)):
		return nil, oci.ErrBlobUnknown
	case err != nil:
		s.noteOpenResult(d, err)
		return nil, oci.ErrUnavailable.Wrap(err)
	}
	return info, nil
}

// statDurable returns the file info of blob d, or an error unless the blob would survive a power cut. It
// takes the lock of d.
func (s *Store) statDurable(d digest.Digest) (fs.FileInfo, error) {
	path, err := s.blobPath(d)
	if err != nil {
		return nil, err
	}
	unlock := s.locks.lock(d)
	defer unlock()
	return s.statDurableLocked(d, path)
}

// statDurableLocked returns the file info of the blob at path, if the blob would survive a power
// cut. The caller holds the digest's lock, so no commit is between its rename and its directory
// sync. An earlier process may have been killed at that point, so the directory is synced once after
// Open. After a disk failure it always returns an error.
func (s *Store) statDurableLocked(d digest.Digest, path string) (fs.FileInfo, error) {
	info, err := s.statBlobFile(d, path)
	if err != nil {
		return nil, err
	}
	s.clock.observe(info.ModTime())
	shard := path[:strings.LastIndexByte(path, filepath.Separator)] // filepath.Dir would clean the path for every HEAD
	if err := ignoreReadOnly(s.dirs.syncOnce(shard)); err != nil {
		return nil, s.markFailed(err)
	}
	return s.readMarks.applyTo(d, info), s.checkHealthy()
}
