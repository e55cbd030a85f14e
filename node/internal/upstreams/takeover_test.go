package upstreams_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// stagedMesh is a store whose changes stay in one plan.
type stagedMesh struct {
	*upstreams.Store
	t    *testing.T
	plan *settings.Plan
	mesh *emptyMesh
}

func newStagedMesh(t *testing.T, all ...admin.Upstream) *stagedMesh {
	m := &stagedMesh{t: t, mesh: &emptyMesh{}}
	m.plan = settings.NewPlan(m.mesh)
	m.Store = upstreams.New(upstreams.Config{Settings: m.mesh, Catalog: m.mesh})
	for _, u := range all {
		m.want(nil, m.put(u))
	}
	return m
}

func (m *stagedMesh) put(u admin.Upstream) error {
	u, err := upstreams.Normalize(u)
	if err != nil {
		return err
	}
	return m.Put(m.t.Context(), m.plan, u)
}

func (m *stagedMesh) want(want, err error) {
	m.t.Helper()
	if !errors.Is(err, want) {
		m.t.Fatalf("error %v, want %v", err, want)
	}
}

func (m *stagedMesh) set() upstreams.Set {
	set, err := m.LoadFrom(m.plan)
	m.want(nil, err)
	return set
}

func (m *stagedMesh) checkPush(repo string) error {
	return m.set().CheckPush(repo, func() bool { return false })
}

func TestTakenOverName(t *testing.T) {
	set := newStagedMesh(t,
		admin.Upstream{Host: "old.example", TakenOver: true}, admin.Upstream{Host: "port.example:5000", TakenOver: true},
		admin.Upstream{Host: "tls.example:443", TakenOver: true}, admin.Upstream{Host: "offline.example", Offline: true},
		admin.Upstream{Host: "*", URL: "https://all.example", TakenOver: true}).set()
	for _, tc := range []struct{ host, name, want string }{
		{"old.example", "team/app", "old.example/team/app"},
		{"old.example", "app", "old.example/app"},
		{"Old.Example:443", "app", "old.example/app"},
		{"old.example.:80", "app", "old.example/app"},
		{"old.example", "old.example/app", "old.example/app"},
		{"old.example", "docker.io/library/alpine", "old.example/docker.io/library/alpine"},
		{"", "old.example/app", "old.example/app"},
		{"port.example:5000", "app", "port.example_5000/app"},
		{"tls.example", "app", "tls.example_443/app"},
		{"all.example", "team/app", "team/app"},
		{"", "all.example/team/app", "team/app"},
		{"old.example:5000", "app", ""}, // may be the mesh, on the old registry's machine
		{"port.example", "app", ""},
		{"offline.example", "app", ""},
		{"[::1]:443", "app", ""},
		{"", "team/app", ""},
		{"", "old.example", ""},
	} {
		if repo, ok := set.TakenOverName(tc.host, tc.name); repo != tc.want || ok != (tc.want != "") || (ok && set.Lookup(repo) != nil) {
			t.Errorf("%+v: %q, %t", tc, repo, ok)
		}
	}
}

func TestTakeOverSteps(t *testing.T) {
	for repo, spec := range map[string]admin.Upstream{
		"old.example/app": {Host: "old.example", Helper: "ecr-login"},
		"app":             {Host: "*", URL: "https://old.example", Helper: "ecr-login"},
	} {
		m := newStagedMesh(t, spec, spec) // the second stands for the second commit of a wildcard upstream
		m.mesh.repos = []string{repo}
		m.want(oci.ErrDenied, m.checkPush(repo))
		m.want(nil, m.SetOffline(m.plan, spec.Host, true))
		m.want(nil, m.checkPush(repo))
		m.want(nil, m.SetOffline(m.plan, spec.Host, false))
		if u := m.set().Lookup(repo); !u.IsOnline() || u.Spec().Host != spec.Host || u.Helper != spec.Helper {
			t.Fatalf("online again: %+v", u)
		}

		m.want(nil, m.TakeOver(t.Context(), m.plan, spec.Host))
		u := m.set().Lookup(repo)
		if u == nil || !u.IsAdopting() || u.IsOnline() || u.Helper != "" {
			t.Fatalf("taken over: %+v", u)
		}
		m.want(nil, m.checkPush(repo))
		m.want(nil, m.MarkAdopted(m.plan, u))
		m.want(nil, m.put(u.Spec())) // as an exported document does
		if u := m.set().Lookup(repo); u != nil {
			t.Fatalf("still mirrored: %+v", u)
		}

		m.want(oci.ErrConflict, m.put(spec))
		m.want(oci.ErrConflict, m.SetOffline(m.plan, spec.Host, false))
		m.want(nil, m.UndoTakeOver(m.plan, spec.Host))
		m.want(nil, m.put(spec))
		m.want(oci.ErrDenied, m.checkPush(repo))
	}
}

func TestTakeOverEndsOnlyWithTheSettingsThatItBeganWith(t *testing.T) {
	t.Parallel()
	const host = "old.example"
	m := newMemoryMesh()
	commit := func(stage func(*settings.Plan) error) error {
		_, err := settings.Update(t.Context(), m.cfg.Settings, "test", stage)
		return err
	}
	m.add(t, admin.Upstream{Host: host})
	m.add(t, admin.Upstream{Host: host, TakenOver: true})
	undone := m.Current().ByFolder(host)
	if err := commit(func(p *settings.Plan) error { return m.UndoTakeOver(p, host) }); err != nil {
		t.Fatal(err)
	}

	err := commit(func(p *settings.Plan) error { return m.MarkAdopted(p, undone) })
	if isAdopted := m.Current().ByFolder(host).Adopted; !errors.Is(err, oci.ErrConflict) || isAdopted {
		t.Errorf("ending a take-over that was undone: got %v, and adopted: %t; want %v and false", err, isAdopted, oci.ErrConflict)
	}

	m.add(t, admin.Upstream{Host: host, TakenOver: true})
	current := m.Current().ByFolder(host)
	for _, attempt := range []string{"first", "second"} {
		err := commit(func(p *settings.Plan) error { return m.MarkAdopted(p, current) })
		if isAdopted := m.Current().ByFolder(host).Adopted; err != nil || !isAdopted {
			t.Errorf("the %s attempt to end a new take-over: got %v, and adopted: %t; want no error and true", attempt, err, isAdopted)
		}
	}
}

func TestTakeOverOpensNoExcludedRepository(t *testing.T) {
	for repo, spec := range map[string]admin.Upstream{
		"old.example/hr/pay": {Host: "old.example"},
		"hr/pay":             {Host: "*", URL: "https://old.example"},
	} {
		m := newStagedMesh(t, spec)
		m.mesh.repos, spec.Deny = []string{repo}, []string{"hr/**"}
		m.want(nil, m.put(spec))
		m.want(oci.ErrConflict, m.TakeOver(t.Context(), m.plan, spec.Host))
		m.want(nil, m.Delete(t.Context(), m.plan, spec))
		m.want(oci.ErrConflict, m.TakeOver(t.Context(), m.plan, spec.Host))
		m.mesh.repos = nil
		m.want(nil, m.TakeOver(t.Context(), m.plan, spec.Host))
	}
}

// A push between the two commits could create a repository that the upstream then hides.
func TestNewWildcardRefusesPushes(t *testing.T) {
	m := newStagedMesh(t, admin.Upstream{Host: "*", URL: "https://hq.example"})
	m.want(oci.ErrDenied, m.checkPush("app"))
}

func TestOnlyExcludedRepositoriesOfItsOwnStopATakeOver(t *testing.T) {
	others := []string{"old.example.org/app", "old.example/team/app", "own/app"}
	for last, want := range map[string]error{"old.example/teams/app": oci.ErrConflict, "old.example/team/web": nil} {
		m := newStagedMesh(t, admin.Upstream{Host: "old.example", Allow: []string{"team/**"}}, admin.Upstream{Host: "old.example.org"})
		m.useCatalog(pagedCatalog{repos: slices.Sorted(slices.Values(append(others, last)))})

		m.want(want, m.TakeOver(t.Context(), m.plan, "old.example"))
	}
}

func TestDockerHubCannotBeTakenOver(t *testing.T) {
	m := newStagedMesh(t, admin.Upstream{Host: "docker.io"})

	m.want(oci.ErrUnsupported, m.TakeOver(t.Context(), m.plan, "docker.io"))
}

func TestTakeOverOfNamesThatTheWildcardMirroredNeedsAnAdoption(t *testing.T) {
	m := newStagedMesh(t, admin.Upstream{Host: "*", URL: "https://hq.example"}, admin.Upstream{Host: "old.example", TakenOver: true})

	if u := m.set().ByFolder("old.example"); !u.IsAdopting() {
		t.Errorf("beside a wildcard upstream, a new registry that is taken over is %+v; want it not yet adopted", u)
	}
}

func TestOwnRepositoriesStayOwnThroughATakeOverAndItsUndoing(t *testing.T) {
	spec := admin.Upstream{Host: "*", URL: "https://old.example", Deny: []string{"local/**"}}
	m := newStagedMesh(t)
	m.mesh.repos = []string{"own/app"}
	m.want(nil, m.put(spec))
	m.mesh.repos = []string{"local/app", "mirrored/app", "own/app"}
	checkOwners := func(step string) {
		if own, mirrored := m.set().Lookup("own/app"), m.set().Lookup("mirrored/app"); own != nil || mirrored == nil {
			t.Fatalf("after %s, the own repository belongs to %+v and the mirrored one to %+v; want an upstream only for the latter", step, own, mirrored)
		}
	}

	m.want(nil, m.TakeOver(t.Context(), m.plan, spec.Host))
	checkOwners("the take-over")

	u := m.set().ByFolder(spec.Host)
	if want := []string{"own/app"}; !slices.Equal(u.Own, want) {
		t.Errorf("after the take-over, the exceptions are %q, want %q", u.Own, want)
	}

	m.want(nil, m.MarkAdopted(m.plan, u))
	edited := u.Spec()
	edited.URL = "https://renamed.example"
	m.want(nil, m.put(edited))
	if got := m.set().ByFolder(spec.Host).URL; got != edited.URL {
		t.Errorf("after an edit, the URL is %s, want %s", got, edited.URL)
	}

	m.want(nil, m.UndoTakeOver(m.plan, spec.Host))
	checkOwners("undoing it")
}

func TestOnlyATakeOverCanBeUndone(t *testing.T) {
	m := newStagedMesh(t, admin.Upstream{Host: "old.example"})

	m.want(oci.ErrConflict, m.UndoTakeOver(m.plan, "old.example"))
}
