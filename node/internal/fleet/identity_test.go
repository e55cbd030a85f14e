package fleet

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// newCentreWithIdentity returns a Centre in the place of node 0. It knows the reports that node 0 has heard so far.
func (m *testMesh) newCentreWithIdentity(identity sitelist.Identity) *Centre {
	m.nodes[0].storeSummaries(m.Context(), 0)

	cfg := m.nodes[0].cfg
	cfg.Directives = []DirectiveSource{func(_ settings.Reader, into *sitelist.Directives) error {
		into.Identity = identity
		return nil
	}}
	centre := New()
	centre.Connect(cfg)
	centre.publishEvaluation(m.Context(), centre.published.Load())
	return centre
}

func TestTrustWarningCountsSitesThatMayUseWhatWasReplaced(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		_, err := m.admin.AddSite(t.Context(), admin.NewSite{Name: "not-enrolled", SiteEdit: admin.SiteEdit{Allow: []string{"app"}}})
		m.must(err)
		former := sitelist.Identity{URL: "https://former.example"}.Hash()
		m.addSite("behind-1", "app").report(0, sitelist.Report{Directives: sitelist.NoDirectives, Identity: former})
		m.addSite("behind-2", "app").report(0, sitelist.Report{Directives: sitelist.NoDirectives, Identity: former})
		m.addSite("old-version", "app").report(0, sitelist.Report{})
		current := m.addSite("current", "app")

		for _, row := range []struct {
			name     string
			identity sitelist.Identity
			problem  string // of the current site
			want     int
		}{
			{"only names and a key", sitelist.Identity{Names: []string{"r.example"}, BundleKeys: []string{"key"}}, "", 0},
			{"names that a site refuses", sitelist.Identity{Names: []string{"r.example"}}, "refused", 1},
			{"a URL", sitelist.Identity{URL: "https://r.example"}, "", 3},
			{"an authority", sitelist.Identity{CA: "PEM"}, "", 3},
			{"a retired key", sitelist.Identity{RetiredKeys: []string{"key"}}, "", 3},
			{"a URL that a site refuses", sitelist.Identity{URL: "https://r.example"}, "refused", 4},
		} {
			m.skew.Add(1) // of two reports, the later one counts
			current.report(0, sitelist.Report{Directives: sitelist.NoDirectives, Identity: row.identity.Hash(), IdentityProblem: row.problem})
			centre := m.newCentreWithIdentity(row.identity)

			wantCounts := map[string]int{admin.TrustRequested: 2, admin.TrustUnsupported: 1}
			if row.problem == "" {
				wantCounts[admin.TrustConfirmed] = 1
			} else {
				wantCounts[admin.TrustFailing] = 1
			}
			if got := centre.CountTrust(); !maps.Equal(got, wantCounts) {
				t.Errorf("with %s, the counts are %v, want %v", row.name, got, wantCounts)
			}

			warning := strings.Join(centre.TrustWarnings(), "\n")
			if (row.want == 0 && warning != "") || (row.want > 0 && !strings.Contains(warning, fmt.Sprintf(": %d;", row.want))) {
				t.Errorf("with %s, the warning is %q, want %d sites counted", row.name, warning, row.want)
			}
		}
	})
}

// unreadableSites fails to read any record about sites.
type unreadableSites struct{ Catalog }

func (unreadableSites) SiteRecords([]string) ([]metadata.Setting, error) {
	return nil, oci.ErrUnavailable
}

func TestEverySiteIsUnconfirmedUntilANodeHasHeardItsReport(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		identity := sitelist.Identity{BundleKeys: []string{"key"}}
		confirmation := sitelist.Report{Directives: sitelist.NoDirectives, Identity: identity.Hash()}
		_, err := m.admin.AddSite(t.Context(), admin.NewSite{Name: "not-enrolled", SiteEdit: admin.SiteEdit{Allow: []string{"app"}}})
		m.must(err)
		m.addSite("heard-here", "app").report(0, confirmation)
		m.addSite("heard-elsewhere", "app").report(1, confirmation)
		centre := m.newCentreWithIdentity(identity)
		listUnconfirmed := func(reasons map[string]string, err error) []string {
			m.must(err)
			maps.DeleteFunc(reasons, func(_, why string) bool { return why == "" })
			return slices.Sorted(maps.Keys(reasons))
		}

		if got, want := listUnconfirmed(centre.ListKnownTrust()), []string{"heard-elsewhere", "not-enrolled"}; !slices.Equal(got, want) {
			t.Errorf("without a survey, the unconfirmed sites are %q, want %q", got, want)
		}
		if got, want := listUnconfirmed(centre.SurveyTrust(t.Context())), []string{"not-enrolled"}; !slices.Equal(got, want) {
			t.Errorf("after a survey, the unconfirmed sites are %q, want %q", got, want)
		}

		centre.directory.catalog = unreadableSites{centre.cfg.Catalog}
		centre.OnSites(nil)
		if reasons, err := centre.ListKnownTrust(); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("a list of unreadable sites gives %q, %v; want %v", reasons, err, oci.ErrUnavailable)
		}
		if reasons, err := centre.SurveyTrust(t.Context()); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("a survey of unreadable sites gives %q, %v; want %v", reasons, err, oci.ErrUnavailable)
		}
	})
}
