package backup

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const roundTrip = 200 * time.Millisecond

// farBlobs is a mesh whose blobs are all on other nodes.
type farBlobs struct{ Blobs }

func (b farBlobs) OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	time.Sleep(roundTrip)
	return b.Blobs.OpenUncached(ctx, d)
}

func TestBackupReadsBlobsOfOtherNodesAhead(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newTestMesh(t)
		for i := range 20 {
			m.link(fmt.Sprint(i))
		}
		m.archiver.cfg.Blobs = farBlobs{m}

		began := time.Now()
		m.makeArchive()

		if took := time.Since(began) / roundTrip; took != 1 {
			t.Errorf("a backup of 20 blobs takes %d round trips, want 1", took)
		}
	})
}
