package fleet

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestASiteDoesNotServeAnImageWhoseBlockItHasConfirmed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		next := " → " + admin.ShortDigest(m.release("good"))
		m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
		m.setTestBlock("a", []byte("bad"))
		bad := digest.FromString("test-block/a")
		other := digest.FromString("other")
		rows := map[string]struct {
			served, leaving digest.Digest
			hasConfirmed    bool
			want            string
		}{
			"confirmed":           {served: bad, hasConfirmed: true, want: "none (" + admin.ShortDigest(bad) + " is blocked)"},
			"unconfirmed":         {served: bad, want: admin.ShortDigest(bad)},
			"other-image":         {served: other, hasConfirmed: true, want: admin.ShortDigest(other)},
			"leaving-confirmed":   {leaving: bad, hasConfirmed: true, want: "none"},
			"leaving-unconfirmed": {leaving: bad, want: "v2"},
		}
		for name, row := range rows {
			site := m.addSite(name, "pos/**")
			_, err := m.nodes[0].syncEvaluation(t.Context())
			m.must(err)
			site.apply(site.pollWithDirectives("0"))
			report := sitelist.Report{Current: site.list.Hash, Selective: true, IncompleteCount: 1}
			report.Incomplete = []sitelist.IncompleteImage{{Repo: "pos/till", Tag: "stable", Served: row.served}}
			if row.leaving != "" {
				report.Leaving = []sitelist.LeavingTag{{Name: sitelist.Name{Repo: "pos/till", Tag: "v2"}, Digest: row.leaving}}
				report.LeavingCount = 1
			}
			if row.hasConfirmed {
				report = report.WithDirectives(site.list)
			}
			site.report(0, report)
		}
		list, err := m.admin.Sites(t.Context(), admin.SiteQuery{})
		if err != nil || len(list.Sites) != len(rows) {
			t.Fatalf("got %d sites, %v", len(list.Sites), err)
		}
		for _, site := range list.Sites {
			if want := rows[site.Name].want + next; site.Serves != want {
				t.Errorf("%s serves %q, want %q", site.Name, site.Serves, want)
			}
		}
	})
}
