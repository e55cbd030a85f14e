package node

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestARestoreOfSmallBlobsCrossesThinLinks sends many blobs at once on shared connections, where the first starve each
// other. If a frame of HTTP/2 could hold a whole blob, their receivers would call the later ones stalled too.
func TestARestoreOfSmallBlobsCrossesThinLinks(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		source := newCluster(t, 1)
		images := make([]image, 20)
		for i := range images {
			images[i] = newImage(60_000)
			source.push(0, fmt.Sprint("app", i), "v1", images[i])
		}
		var backup bytes.Buffer
		if err := source.nodes[0].archiver.Backup(t.Context(), &backup, true); err != nil {
			t.Fatal(err)
		}
		source.nodes[0].Stop()

		m := newZonedMesh(t, "abc")
		for _, cfg := range m.cfgs {
			simnet.Of(t).Host(cfg.Name).SetBandwidth(160e3, 160e3)
		}

		if _, err := m.nodes[0].archiver.Restore(t.Context(), &backup); err != nil {
			t.Fatalf("the restore has failed: %v", err)
		}

		for i, want := range images {
			m.pull(0, fmt.Sprint("app", i), "v1", want)
		}
	})
}
