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
// created and synced on first use, which slows a node's first pushes.
func (s *Store) MakeShards(ctx context.Context) error {
	parent := s.blobsDir + string(digest.SHA256)
	var made []string
	for i := range 256 {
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
