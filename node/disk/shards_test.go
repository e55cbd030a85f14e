package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// TestMakeShards: what was made beforehand, a push neither makes nor syncs.
func TestMakeShards(t *testing.T) {
	synced := map[string]int{}
	counting := false
	s := newStore(t, Config{sys: osHooks{syncDir: func(path string) error {
		if counting {
			synced[filepath.Base(path)]++
		}
		return durable.SyncFolder(path)
	}}})
	for range 2 {
		if err := s.MakeShards(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	shards, err := os.ReadDir(s.blobsDir + "sha256")
	if err != nil || len(shards) != 256 {
		t.Fatalf("%d shards, %v", len(shards), err)
	}
	counting = true
	b, d := content(1000)
	if err := s.Put(t.Context(), d, int64(len(b)), bytes.NewReader(b)); err != nil {
		t.Fatal(err)
	}
	if shard := d.Encoded()[:2]; len(synced) != 1 || synced[shard] != 1 {
		t.Errorf("synced %v, want shard %s once", synced, shard)
	}
}

func TestOnlyEmptyShardsAreRemovedAndNoneDuringACommit(t *testing.T) {
	runFakeDisk(t, "of several", Config{}, func(t *testing.T, d *fakeDisk) {
		var shards []string
		for size := range 3 {
			b, blob := content(size)
			must(t, d.Put(t.Context(), blob, -1, bytes.NewReader(b)))
			path, err := d.blobPath(blob)
			must(t, err)
			shards = append(shards, filepath.Dir(path))
			if size > 0 {
				d.forget(t, blob)
			}
		}
		wantShards := func(n int) {
			t.Helper()
			for i, shard := range shards {
				_, err := os.Stat(shard)
				if _, isKnown := d.shards.Load(shard); (err == nil) != (i < n) || isKnown != (i < n) {
					t.Errorf("shard %d gives %v, and is known: %t; want only the first %d to exist", i, err, isKnown, n)
				}
			}
		}

		d.shardsInUse.RLock()
		d.removeEmptyShards()
		d.shardsInUse.RUnlock()
		wantShards(3)

		d.removeEmptyShards()
		wantShards(1)
	})
}
