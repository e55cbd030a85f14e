package upstreams_test

import (
	"context"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// emptyMesh has no settings, and the repositories that it lists. Tests stage changes in a plan
// without committing it; package node tests commits on Raft.
type emptyMesh struct {
	settings.Store
	repos []string
}

func (emptyMesh) List(string) ([]settings.Record, error) { return nil, nil }
func (emptyMesh) Sync(context.Context) error             { return nil }

func (m emptyMesh) Repositories(_ context.Context, _ metadata.Page, include func(string) bool) (list metadata.List[string], err error) {
	for _, repo := range m.repos {
		if include(repo) {
			list.Items = append(list.Items, repo)
		}
	}
	return list, nil
}

func TestResolve(t *testing.T) {
	mesh := emptyMesh{repos: []string{"own/app"}}
	store, plan := upstreams.New(upstreams.Config{Settings: mesh, Catalog: mesh}), settings.NewPlan(mesh)
	for _, u := range []admin.Upstream{{Host: "docker.io"}, {Host: "a.example:5000"}, {Host: "*", URL: "https://hq.example", Deny: []string{"local/**"}}} {
		if err := store.Put(t.Context(), plan, u); err != nil {
			t.Fatal(err)
		}
	}
	set, err := store.LoadFrom(plan)
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ host, name, repo, folder string }{
		{"", "docker.io/alpine", "docker.io/library/alpine", "docker.io"},
		{"registry-1.docker.io", "alpine", "docker.io/library/alpine", "docker.io"},
		{"a.example:5000", "team/app", "a.example_5000/team/app", "a.example_5000"},
		{"hq.example", "apps/till", "apps/till", "*"},
		{"", "own/app", "own/app", ""},
		{"", "local/new", "local/new", ""},
	} {
		repo, isMirrored := set.Resolve(tc.host, tc.name)
		if repo != tc.repo || isMirrored != (tc.folder != "") || set.Lookup(repo) != set.ByFolder(tc.folder) {
			t.Errorf("%+v: resolved to %s, mirrored %t", tc, repo, isMirrored)
		}
	}
}

func TestPasswordInHostIsNotQuoted(t *testing.T) {
	if _, err := upstreams.Normalize(admin.Upstream{Host: "ann:hunter2@a.example"}); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("error: %v", err)
	}
}
