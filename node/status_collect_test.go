package node

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// Status asks only the members of older versions separately about their blobs.
func TestBlobReportsOfMixedVersions(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		n := c.nodes[0]
		other := c.nodes[1].id()
		c.await("a pass", func() error {
			if c.nodes[1].blobs.Health().At.IsZero() {
				return errors.New("none has ended")
			}
			return nil
		})
		current, _ := n.gatherSelfReports(t.Context(), []string{other}, true)
		withoutField := maps.Clone(current)
		withoutField[other] = n.fetchSelfReports(t.Context(), []string{other})[other]
		errNoRoute := callMember(t.Context(), n.memberClient, http.MethodGet, other, "/node/no-such-route", nil, nil)
		for _, row := range []struct {
			name                 string
			reports              map[string]selfReport
			silent               []peer.Silent[string]
			isFetched, isCounted bool
		}{
			{"current", current, nil, false, true},
			{"without the field", withoutField, nil, true, true},
			{"without the route", nil, []peer.Silent[string]{{Member: other, Err: errNoRoute}}, true, true},
			{"silent", nil, []peer.Silent[string]{{Member: other, Err: peer.ErrNoResponse}}, false, false},
		} {
			isFetched := false
			reports := collectBlobReports(t.Context(), row.reports, row.silent, func(ctx context.Context, id string) (mesh.Report, error) {
				isFetched = true
				return n.blobs.ReportOf(ctx, id)
			})
			_, uncounted := n.blobs.SumReports(t.Context(), reports)
			if isCounted := !slices.Contains(uncounted, other); isFetched != row.isFetched || isCounted != row.isCounted {
				t.Errorf("%s: fetched %v, counted %v", row.name, isFetched, isCounted)
			}
		}
	})
}
