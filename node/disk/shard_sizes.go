package disk

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// shardSizes caches the size of the blobs in each shard directory. A blob never changes, so a sum
// holds until the directory does. The zero value is ready to use.
type shardSizes struct {
	mu    sync.Mutex
	byDir map[string]*shardSize
}

// shardSize is a cache entry. Only the call that has added it writes to it.
type shardSize struct {
	bytes    int64
	modified time.Time // of the directory; reveals the changes of other programs
}

// forget drops the sum of the directory that holds the blob at path. The directory's time is too
// coarse to show a change that follows a measurement closely.
func (c *shardSizes) forget(path string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byDir, filepath.Dir(path))
}

// get returns the cached size of dir, or calls measure if none is cached for this modification time. The
// cache entry is added before measuring, so that a concurrent call of forget discards the outdated result.
func (c *shardSizes) get(dir string, modified time.Time, measure func() (int64, error)) (int64, error) {
	c.mu.Lock()
	if known := c.byDir[dir]; known != nil && known.modified.Equal(modified) {
		defer c.mu.Unlock()
		return known.bytes, nil
	}
	if c.byDir == nil {
		c.byDir = map[string]*shardSize{}
	}
	entry := new(shardSize)
	c.byDir[dir] = entry
	c.mu.Unlock()
	bytes, err := measure()
	if err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		*entry = shardSize{bytes, modified}
	}
	return bytes, err
}

// StoredBytes returns the size of all stored blobs. It measures only the shard directories that have
// changed since the last call.
func (s *Store) StoredBytes(ctx context.Context) (total int64, _ error) {
	for _, alg := range []digest.Algorithm{digest.SHA256, digest.SHA512} {
		shards, err := os.ReadDir(s.blobsDir + string(alg))
		if err != nil {
			return 0, fmt.Errorf("measure blobs: %w", err)
		}
		for _, shard := range shards {
			info, err := shard.Info()
			if err != nil || !info.IsDir() || len(shard.Name()) != 2 { // an empty shard may just have been removed
				continue
			}
			dir := filepath.Join(s.blobsDir, string(alg), shard.Name())
			bytes, err := s.sizes.get(dir, info.ModTime(), func() (int64, error) { return s.measureShard(dir, alg) })
			if err = cmp.Or(err, context.Cause(ctx)); err != nil {
				return 0, fmt.Errorf("measure blobs: %w", err)
			}
			total += bytes
		}
	}
	return total, nil
}

// measureShard returns the size of the blobs in dir. Like Walk, it skips a file that it cannot stat.
func (s *Store) measureShard(dir string, alg digest.Algorithm) (bytes int64, _ error) {
	ds, err := readShard(dir, alg)
	if err != nil {
		return 0, err
	}
	root, err := os.OpenRoot(dir) // the kernel then resolves the directory's path only once
	if err != nil {
		return 0, ignoreNotExist(err)
	}
	defer root.Close()
	for _, d := range ds {
		info, err := root.Lstat(d.Encoded())
		if ignoreNotExist(err) != nil {
			s.hasUnusableNames.Store(true)
		}
		if err == nil && (!s.hasUnusableNames.Load() || s.Has(d)) {
			s.clock.observe(info.ModTime())
			bytes += info.Size()
		}
	}
	return bytes, nil
}
