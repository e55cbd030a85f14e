package node

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestArchivesPayNoRoundTripForEachBlob restores and imports 80 blobs into three zones. One after another, they would
// take at least as many round trips.
func TestArchivesPayNoRoundTripForEachBlob(t *testing.T) {
	t.Parallel()
	for job, limit := range map[string]time.Duration{"restore": 60, "import": 23} {
		t.Run(job, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				const roundTrip = 200 * time.Millisecond
				ctx := t.Context()
				must := func(err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
				}

				source := newCluster(t, 1)
				images := make([]image, 40)
				for i := range images {
					images[i] = newImage(10_000)
					source.push(0, fmt.Sprint("app", i), "v1", images[i])
				}
				from := source.nodes[0]
				var backup, bundle bytes.Buffer
				must(from.archiver.Backup(ctx, &backup, true))
				must(from.bundles.Export(ctx, &bundle, "", "centre.example", admin.BundleRequest{Repos: []string{"**"}}))
				keys, err := from.bundles.PublicKeys(ctx)
				must(err)
				from.Stop()

				m := newZonedMesh(t, "abc")
				to := m.nodes[0]
				must(to.bundles.Trust(ctx, "", keys[0], []string{"**"}))
				for i := range m.nodes {
					m.changeLinksOf(i, func(a, b string) { simnet.Of(t).Delay(a, b, roundTrip/2) })
				}

				began := time.Now()
				if job == "restore" {
					_, err = to.archiver.Restore(ctx, &backup)
				} else {
					_, err = to.bundles.Import(ctx, &bundle, "", admin.ImportOptions{})
				}
				must(err)

				if took := time.Since(began) / roundTrip; took > limit {
					t.Errorf("the %s has taken %d round trips, want at most %d", job, took, limit)
				}
				for i, img := range images {
					m.pull(0, fmt.Sprint("app", i), "v1", img)
				}
			})
		})
	}
}
