package upstreams_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestWildcardKeepsOnlyRepositoriesWithImagesWhenItIsNarrowedOrRemoved(t *testing.T) {
	spec := admin.Upstream{Host: "*", URL: "https://hq.example", Deny: []string{"local/**"}}
	m := newStagedMesh(t, admin.Upstream{Host: "named.example"}, spec)
	m.useCatalog(pagedCatalog{repos: []string{"former/app", "local/app", "named.example/app", "team/app"}})
	check := func(step string, wantLeft, wantMirrored []string) {
		set := m.set()
		if u := set.ByFolder(upstreams.Wildcard); !slices.Equal(u.Left, wantLeft) || !slices.Equal(u.Allow, spec.Allow) {
			t.Errorf("after %s, the upstream allows %q and keeps %q; want %q and %q", step, u.Allow, u.Left, spec.Allow, wantLeft)
		}
		for _, name := range []string{"former/app", "former/app2", "local/app", "local/*", "team/app", "team/new", "team/*"} {
			if got, want := set.Lookup(name) != nil, slices.Contains(wantMirrored, name); got != want {
				t.Errorf("after %s, %s is mirrored: %t; want %t", step, name, got, want)
			}
		}
	}

	spec.Allow = []string{"team/**"}
	m.want(nil, m.put(spec))
	check("a narrower pattern", []string{"former/app"}, []string{"former/app", "team/app", "team/new", "team/*"})

	m.want(nil, m.Delete(t.Context(), m.plan, spec))
	check("the removal", []string{"former/app", "team/app"}, []string{"former/app", "team/app"})
}

func TestOwnRepositoriesYieldToACentreUnlessAnEarlierReleaseEnrolledTheSite(t *testing.T) {
	site, _ := sitelist.Credentials("", "")
	for name, row := range map[string]struct {
		storedUsername string // of the wildcard upstream, or "" if there is none
		hasYielded     bool
		username       string
		wantYields     bool
		wantOwn        []string
	}{
		"a new centre":             {"", false, site, true, []string{"own"}},
		"another registry":         {"", false, "ann", false, []string{"own"}},
		"a centre after another":   {"ann", false, site, true, []string{"own"}},
		"a centre again":           {site, true, site, true, []string{"own"}},
		"an enrolment of the past": {site, false, site, false, []string{"listed", "own"}},
	} {
		stored := newMemoryMesh()
		if row.storedUsername != "" {
			value := fmt.Appendf(nil, `{"host":"*","url":"https://hq.example","username":%q,"own":["listed","own"],"ownYields":%t}`, row.storedUsername, row.hasYielded)
			stored.records["upstream/*"] = settings.Record{Key: "upstream/*", Value: value, Revision: 1}
		}
		stored.cfg.Catalog = pagedCatalog{repos: []string{"listed", "own"}}
		stored.cfg.IsFromCentre = func(repo string) bool { return repo == "listed" }
		m := &stagedMesh{t: t, Store: upstreams.New(stored.cfg), plan: settings.NewPlan(stored.cfg.Settings)}

		m.want(nil, m.put(admin.Upstream{Host: "*", URL: "https://hq.example", Username: row.username, Password: "secret"}))

		if u := m.set().ByFolder(upstreams.Wildcard); u.OwnYields != row.wantYields || !slices.Equal(u.Own, row.wantOwn) {
			t.Errorf("with %s, the own repositories are %q, and yield: %t; want %q and %t", name, u.Own, u.OwnYields, row.wantOwn, row.wantYields)
		}
	}
}

func TestWildcardRefusesTooManyExceptions(t *testing.T) {
	spec := admin.Upstream{Host: "*", URL: "https://hq.example"}
	for count, want := range map[int]error{10_000: nil, 10_001: oci.ErrUnsupported} {
		var repos []string
		for i := range count {
			repos = append(repos, fmt.Sprintf("app%05d", i))
		}

		own := newStagedMesh(t)
		own.mesh.repos = repos
		own.want(want, own.put(spec))

		mirrored := newStagedMesh(t, spec)
		mirrored.mesh.repos = repos
		mirrored.want(want, mirrored.Delete(t.Context(), mirrored.plan, spec))
	}
}
