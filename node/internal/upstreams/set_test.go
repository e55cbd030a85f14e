package upstreams_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestPatternsDecideWhatIsMirrored(t *testing.T) {
	set := newStagedMesh(t,
		admin.Upstream{Host: "old.example"},
		admin.Upstream{Host: "all.example"},
		admin.Upstream{Host: "some.example", Allow: []string{"lib/**", "app"}, Deny: []string{"lib/keys"}},
		admin.Upstream{Host: "old.example", Allow: []string{"app"}, TakenOver: true},
	).set()

	for _, c := range []struct {
		repo, wantName string
		wantErr        error
	}{
		{repo: "all.example/lib/keys", wantName: "lib/keys"},
		{repo: "some.example/lib/tools", wantName: "lib/tools"},
		{repo: "some.example/app", wantName: "app"},
		{repo: "some.example/lib/keys", wantErr: oci.ErrDenied},
		{repo: "some.example/other", wantErr: oci.ErrDenied},
		{repo: "old.example/other", wantName: "other"},
		{repo: "own/app", wantErr: oci.ErrNameUnknown},
	} {
		u, name, err := set.Locate(c.repo)
		if name != c.wantName || !errors.Is(err, c.wantErr) || (err == nil && u.LocalName(name) != c.repo) {
			t.Errorf("locating %s: got %q and %v, want %q and %v", c.repo, name, err, c.wantName, c.wantErr)
		}
	}
}

func TestOnlyAnOfflineUpstreamTakesPushes(t *testing.T) {
	for _, c := range []struct {
		name                                          string
		isOffline, isRemoved, isPending, allowsSparse bool
		want                                          error
	}{
		{name: "online", want: oci.ErrDenied},
		{name: "removed", isRemoved: true, want: oci.ErrDenied},
		{name: "offline", isOffline: true},
		{name: "offline, before its second commit", isOffline: true, isPending: true, want: oci.ErrDenied},
		{name: "offline, in a mesh with sparse images", isOffline: true, allowsSparse: true, want: oci.ErrDenied},
	} {
		for _, folder := range []string{"a.example", upstreams.Wildcard} {
			m := newMemoryMesh()
			stored := fmt.Appendf(nil, `{"host":%q,"url":"https://a.example","left":["a.example/app"],"offline":%t,"removed":%t,"pending":%t}`, folder, c.isOffline, c.isRemoved, c.isPending)
			m.records[folder] = settings.Record{Key: "upstream/" + folder, Value: stored}
			set := m.Current()

			if err := set.CheckPush("a.example/app", func() bool { return c.allowsSparse }); !errors.Is(err, c.want) {
				t.Errorf("a push while %s is %s: got %v, want %v", folder, c.name, err, c.want)
			}
			if got, want := set.ByFolder(folder).IsOnline(), c.name == "online"; got != want {
				t.Errorf("%s may be contacted while it is %s: %t, want %t", folder, c.name, got, want)
			}
		}
	}
}

func TestOwnRepositoryTakesPushes(t *testing.T) {
	if err := newStagedMesh(t, admin.Upstream{Host: "a.example"}).checkPush("own/app"); err != nil {
		t.Errorf("a push beside an upstream: got %v, want it accepted", err)
	}
}
