package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/opencontainers/go-digest"
)

// MakeShards creates all 256 shard directories for SHA-256 blobs with one sync. Otherwise each is
// created and synced on first use, which slows a node's first pushes. It does nothing on a disk that
// is read-only, or short of space or inodes.
func (s *Store) MakeShards(ctx context.Context) error {
	const shards = 256
	if r, err := s.measureRoom(); (err == nil && (r.inodes < 4*shards || r.aboveReserve < shards*blockSize)) || s.checkReadOnly() != nil {
		return nil
	}
	s.shardsInUse.RLock()
	defer s.shardsInUse.RUnlock()
	parent := s.blobsDir + string(digest.SHA256)
	var made []string
	for i := range shards {
		shard := filepath.Join(parent, fmt.Sprintf("%02x", i))
		if _, durable := s.shards.Load(shard); durable {
			continue
		}
		if err := errors.Join(ctx.Err(), s.checkHealthy()); err != nil {
			return fmt.Errorf("make shards: %w", err)
		}
		if err := os.Mkdir(shard, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("make shards: %w", asDiskError(err))
		}
		made = append(made, shard)
	}
	if len(made) == 0 {
		return nil
	}
	if err := s.dirs.sync(parent); err != nil {
		return s.markFailed(err)
	}
	for _, shard := range made {
		s.shards.Store(shard, true)
	}
	return nil
}

// removeEmptyShards frees the inodes of shard directories that hold no blob. It does nothing while a
// commit is running, which relies on its directory.
func (s *Store) removeEmptyShards() {
	if !s.shardsInUse.TryLock() {
		return
	}
	defer s.shardsInUse.Unlock()
	s.shards.Range(func(shard, _ any) bool {
		// With the separator, the call cannot remove a regular file of that name.
		if os.Remove(shard.(string)+string(filepath.Separator)) == nil {
			s.shards.Delete(shard)
		}
		return true
	})
}
