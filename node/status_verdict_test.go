package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// awaitVerdict waits until the status and the first page of node i have the given verdict, and the node is ready.
func (c *cluster) awaitVerdict(i int, isWanted func(admin.Status) bool, onPage string) {
	c.t.Helper()
	c.await("the verdict "+onPage, func() error {
		s := c.nodes[i].Status(c.t.Context())
		page := string(c.do(i, http.StatusOK, http.MethodGet, "/", nil, "Accept", "text/html").body)
		if !isWanted(s) || !strings.Contains(page, "Health: "+onPage+".") {
			return fmt.Errorf("the health is %q, with the notes %q, and the page\n%s", s.DescribeHealth(), s.Notes, page)
		}
		return nil
	})

	for _, probe := range []string{"/healthz", "/readyz", "/readyz?write"} {
		c.do(i, http.StatusOK, http.MethodGet, probe, nil)
	}
}

func TestStatusAndPageHaveOneVerdict(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 3, withProductionTiming)
		c.awaitVoters(3)
		c.awaitVerdict(0, func(s admin.Status) bool { return s.Health == "ok" && !s.IsDegraded }, "ok")

		c.nodes[2].Stop()
		c.awaitVerdict(0, func(s admin.Status) bool { return s.Health == "ok" && s.IsDegraded }, "ok, but degraded")

		if err := c.nodes[1].catalog.RecordLoss(metadata.Loss{Cause: "a test"}); err != nil {
			t.Fatal(err)
		}
		isLoss := func(s admin.Status) bool {
			return strings.Contains(s.Health, "a test") && s.IsMeshProblem && !s.IsDegraded
		}
		c.awaitVerdict(0, isLoss, "not ok")
		c.awaitVerdict(1, isLoss, "not ok")
	})
}

func TestPageTellsAVerdictThatNoWarningExplains(t *testing.T) {
	t.Parallel()
	for want, s := range map[string]admin.Status{
		"":                        {Health: "ok"},
		"the mesh is degraded":    {Health: "ok", IsDegraded: true},
		"the mesh is not healthy": {Health: "blobs cannot be counted"},
	} {
		page := toWebMesh(statusReport{Status: s})

		if page.Worst() != want || (len(page.Notes) == 0) != (s.Health == "ok") {
			t.Errorf("%q: the title has %q, and the notes are %+v; want %q", s.DescribeHealth(), page.Worst(), page.Notes, want)
		}
	}
}
