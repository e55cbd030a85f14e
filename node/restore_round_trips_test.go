package node

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestRestoreAcrossZonesTakesFewRoundTrips uses links on which a copy with its handshakes takes more than a second.
func TestRestoreAcrossZonesTakesFewRoundTrips(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const roundTrip = 350 * time.Millisecond
		ctx := t.Context()

		source := newCluster(t, 1)
		for i := range 60 {
			source.push(0, fmt.Sprint("app", i), "v1", newImage(16_000))
		}
		var backup bytes.Buffer
		if err := source.nodes[0].archiver.Backup(ctx, &backup, true); err != nil {
			t.Fatal(err)
		}
		source.nodes[0].Stop()

		m := newZonedMesh(t, "abc")
		for i := range m.nodes {
			m.changeLinksOf(i, func(a, b string) { simnet.Of(t).Delay(a, b, roundTrip/2) })
		}
		countRoundTrips := func(step func()) int {
			began := time.Now()
			step()
			return int(time.Since(began).Round(roundTrip) / roundTrip)
		}

		var err error
		took := countRoundTrips(func() { _, err = m.nodes[0].archiver.Restore(ctx, &backup) })
		if err != nil || took > 14 {
			t.Errorf("the restore has taken %d round trips, %v; want at most 14", took, err)
		}

		// An import asks for each blob before it uploads it.
		took = countRoundTrips(func() { _, _, err = m.nodes[0].blobs.OpenUncached(ctx, digest.FromString("absent")) })
		if !errors.Is(err, oci.ErrBlobUnknown) || took != 1 {
			t.Errorf("the search for an absent blob has taken %d round trips, %v; want one, and a proven miss", took, err)
		}
	})
}
