package upstreams_test

import (
	"context"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// pagedCatalog returns one of its sorted repositories on each page, together with err.
type pagedCatalog struct {
	repos []string
	err   error
}

func (c pagedCatalog) Repositories(_ context.Context, page metadata.Page, include func(string) bool) (metadata.List[string], error) {
	rest := slices.DeleteFunc(slices.Clone(c.repos), func(repo string) bool { return repo <= page.Last || !include(repo) })
	n := min(page.N, 1, len(rest))
	return metadata.List[string]{Items: rest[:n], More: n < len(rest)}, c.err
}

func (m *stagedMesh) useCatalog(c pagedCatalog) {
	m.Store = upstreams.New(upstreams.Config{Settings: m.mesh, Catalog: c})
}

func TestRemovedUpstreamKeepsItsNamesAndPatternsWhileItHasImages(t *testing.T) {
	spec := admin.Upstream{Host: "old.example", Allow: []string{"team/**"}, Deny: []string{"team/pay"}}
	m := newStagedMesh(t, spec)
	m.useCatalog(pagedCatalog{repos: []string{"old.example/team/app"}})

	m.want(nil, m.Delete(t.Context(), m.plan, admin.Upstream{Host: spec.Host}))

	u := m.set().Lookup("old.example/team/app")
	if u == nil || !u.Removed || u.IsOnline() {
		t.Fatalf("after the removal, the upstream is %+v; want it marked as removed", u)
	}
	for name, want := range map[string]bool{"team/app": true, "team/pay": false, "other/app": false} {
		if got := u.Allows(name); got != want {
			t.Errorf("after the removal, %s is allowed: %t; want %t", name, got, want)
		}
	}
	m.want(oci.ErrDenied, m.checkPush("old.example/team/app"))
}

func TestRemovalLeavesNoRecordWithoutMirroredImages(t *testing.T) {
	for name, row := range map[string]struct {
		spec  admin.Upstream
		repos []string
	}{
		"no image":               {admin.Upstream{Host: "old.example"}, nil},
		"similar names":          {admin.Upstream{Host: "old.example"}, []string{"a/old.example/app", "old.example", "old.example.org/app"}},
		"a finished take-over":   {admin.Upstream{Host: "old.example", TakenOver: true}, []string{"old.example/app"}},
		"a wildcard, and no use": {admin.Upstream{Host: "*", URL: "https://old.example"}, nil},
	} {
		m := newStagedMesh(t, admin.Upstream{Host: "other.example"}, row.spec)
		m.useCatalog(pagedCatalog{repos: row.repos})

		m.want(nil, m.Delete(t.Context(), m.plan, row.spec))

		if removed, other := m.set().ByFolder(row.spec.Host), m.set().ByFolder("other.example"); removed != nil || other == nil {
			t.Errorf("with %s, the removal leaves %+v and the other upstream %+v; want only the other", name, removed, other)
		}
		m.want(oci.ErrNotFound, m.Delete(t.Context(), m.plan, row.spec))
	}
}

func TestImagesOfTheWildcardDoNotKeepARemovedUpstream(t *testing.T) {
	spec := admin.Upstream{Host: "old.example"}
	m := newStagedMesh(t, spec, admin.Upstream{Host: "*", URL: "https://hq.example", Allow: []string{"old.example/**"}})
	m.useCatalog(pagedCatalog{repos: []string{"old.example/app"}})

	m.want(nil, m.Delete(t.Context(), m.plan, spec))

	if u := m.set().ByFolder(spec.Host); u != nil {
		t.Errorf("after the removal, the upstream is %+v; want none", u)
	}
}

func TestUnreadableCatalogStopsARemovalAndATakeOver(t *testing.T) {
	spec := admin.Upstream{Host: "old.example", Deny: []string{"pay"}}
	for _, listed := range [][]string{nil, {"old.example/pay"}} {
		m := newStagedMesh(t, spec)
		m.useCatalog(pagedCatalog{repos: listed, err: oci.ErrUnavailable})

		m.want(oci.ErrUnavailable, m.Delete(t.Context(), m.plan, spec))
		m.want(oci.ErrUnavailable, m.TakeOver(t.Context(), m.plan, spec.Host))
	}
}

func TestNewUpstreamFindsAnOwnRepositoryBehindThoseOfTheCentre(t *testing.T) {
	fromCentre := []string{"new.example/a", "new.example/b"}
	for last, want := range map[string]error{"new.example/own": oci.ErrConflict, "other/own": nil} {
		m := newStagedMesh(t)
		m.Store = upstreams.New(upstreams.Config{
			Settings:     m.mesh,
			Catalog:      pagedCatalog{repos: append(fromCentre, last)},
			IsFromCentre: func(repo string) bool { return slices.Contains(fromCentre, repo) },
		})

		m.want(want, m.put(admin.Upstream{Host: "new.example"}))
	}
}
