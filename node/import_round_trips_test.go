package node

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestAnImportPaysFewRoundTrips imports 40 images into three zones, and then a bundle that drops half of their tags.
// A commit takes one round trip at the leader, and two at a follower. The first import takes 7 or 8 at the leader, and
// 13 to 16 at a follower. One more for each image would add 40.
func TestAnImportPaysFewRoundTrips(t *testing.T) {
	t.Parallel()
	for role, row := range map[string]struct {
		afterLeader         int
		maxImport, maxPrune float64 // in round trips
	}{
		"leader":   {0, 15, 16},
		"follower": {1, 23, 19},
	} {
		t.Run(role, func(t *testing.T) {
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
				export := func() *bytes.Buffer {
					var bundle bytes.Buffer
					must(from.bundles.Export(ctx, &bundle, "", "centre.example", admin.BundleRequest{Repos: []string{"**"}}))
					return &bundle
				}
				whole := export()
				kept := len(images) / 2
				for i := kept; i < len(images); i++ {
					_, err := from.catalog.DeleteTag(ctx, fmt.Sprint("app", i), "v1")
					must(err)
				}
				half := export()
				keys, err := from.bundles.PublicKeys(ctx)
				must(err)
				from.Stop()

				m := newZonedMesh(t, "abc")
				importer := (m.leader(0, 1, 2) + row.afterLeader) % len(m.nodes)
				to := m.nodes[importer]
				must(to.bundles.Trust(ctx, "", keys[0], []string{"**"}))
				for i := range m.nodes {
					m.changeLinksOf(i, func(a, b string) { simnet.Of(t).Delay(a, b, roundTrip/2) })
				}
				operator := m.operatorAt(importer)
				importWithin := func(bundle *bytes.Buffer, limit float64) admin.BundleImport {
					t.Helper()
					began := time.Now()
					result, err := operator.ImportBundle(ctx, bundle, admin.ImportOptions{})
					must(err)

					took := float64(time.Since(began)) / float64(roundTrip)
					t.Logf("%.1f round trips", took)
					if took > limit {
						t.Errorf("the import has taken %.1f round trips, want at most %.0f", took, limit)
					}

					// No request reaches another zone sooner: it must connect first.
					time.Sleep(3 * roundTrip / 2)
					for i, n := range m.nodes {
						if status, err := n.site.BundleStatus(ctx, true); err != nil || status.State != admin.EdgeComplete {
							t.Errorf("after the import, node %d calls the site %q (%v), want it complete", i, status.State, err)
						}
					}
					return result
				}

				if result := importWithin(whole, row.maxImport); len(result.Switched) != len(images) {
					t.Errorf("the import has switched %v, want %d tags", result.Switched, len(images))
				}
				if result := importWithin(half, row.maxPrune); len(result.Removed) != len(images)-kept {
					t.Errorf("the second import has removed %v, want %d tags", result.Removed, len(images)-kept)
				}
				m.pull(importer, "app0", "v1", images[0])

				isImport := func(e metadata.AuditEntry) bool { return e.Operation == "importBundle" }
				trail, err := to.catalog.AuditTrail(ctx, metadata.AuditQuery{N: 10, Match: isImport})
				if err != nil || len(trail.Items) != 2 {
					t.Errorf("the audit trail has %+v (%v), want one entry for each import", trail, err)
				}
				for _, entry := range trail.Items {
					if !bytes.Contains(entry.Details, []byte("import with key ")) || !bytes.Contains(entry.Details, []byte(": **")) {
						t.Errorf("an import has the details %s, want its key and its repositories", entry.Details)
					}
				}
			})
		})
	}
}
