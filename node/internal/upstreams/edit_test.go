package upstreams_test

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// edit returns the changes and the warnings, or the error, of editing a.example.
func (m *memoryMesh) edit(t *testing.T, edit admin.UpstreamEdit) string {
	applied, err := m.Edit(t.Context(), "test", "A.example", edit)
	if err != nil {
		return "error: " + err.Error()
	}
	return applied.Changes + strings.Join(applied.Warnings, "\n")
}

func privateUpstream() admin.Upstream {
	return admin.Upstream{Host: "a.example", Username: "ann", Password: "old", Allow: []string{"lib/**"}, Deny: []string{"lib/keys"}, Zones: []string{"east"}}
}

func TestEditKeepsThePasswordForItsServer(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		edit           admin.UpstreamEdit
		says, password string
	}{
		"nothing":                        {admin.UpstreamEdit{Password: new("old"), Zones: []string{"east"}}, "", "old"},
		"another field":                  {admin.UpstreamEdit{CacheCopies: new(2)}, "+ upstream: a.example, username ann, cacheCopies 2, allow [lib/**], deny [lib/keys], zones [east]\n", "old"},
		"another user":                   {admin.UpstreamEdit{Username: new("bob")}, "username bob, allow", "old"},
		"another path":                   {admin.UpstreamEdit{URL: new("https://a.example/v2/hub")}, "prefix hub", "old"},
		"another server":                 {admin.UpstreamEdit{URL: new("https://b.example")}, "error: the stored password", "old"},
		"a longer host":                  {admin.UpstreamEdit{URL: new("https://a.example.invalid")}, "error: the stored password", "old"},
		"another port":                   {admin.UpstreamEdit{URL: new("https://a.example:5000")}, "error: the stored password", "old"},
		"plain HTTP":                     {admin.UpstreamEdit{URL: new("http://a.example")}, "error: the stored password", "old"},
		"with password":                  {admin.UpstreamEdit{URL: new("https://b.example"), Password: new("new")}, "with a new password", "new"},
		"no user":                        {admin.UpstreamEdit{URL: new("https://b.example"), Username: new("")}, "+ upstream: a.example, url https://b.example, allow", ""},
		"no password":                    {admin.UpstreamEdit{Password: new("")}, "- upstream: a.example, with a password", ""},
		"no password for another server": {admin.UpstreamEdit{URL: new("https://b.example"), Password: new("")}, "- upstream: a.example, with a password", ""},
	} {
		m := newMemoryMesh()
		m.add(t, privateUpstream())
		got := m.edit(t, row.edit)
		if password, err := m.Password(m.Current().ByFolder("a.example")); !says(got, row.says) || strings.Contains(got, "dropped") || err != nil || password != row.password {
			t.Errorf("%s: %q, with the password %q, %v", name, got, password, err)
		}
	}
}

// A new revision would void what the nodes know of the upstream, such as its refusals of the account.
func TestEditWithoutAChangeKeepsTheRevision(t *testing.T) {
	t.Parallel()
	m := newMemoryMesh()
	m.add(t, privateUpstream())
	before := m.Current().ByFolder("a.example").Revision

	got := m.edit(t, admin.UpstreamEdit{Username: new("ann")})

	if after := m.Current().ByFolder("a.example").Revision; got != "" || after != before {
		t.Errorf("repeating the user: got %q and the revision %d, want no change of %d", got, after, before)
	}
}

func TestEditMovesNoSecretToAnotherServer(t *testing.T) {
	t.Parallel()
	certificate, key := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	m := newMemoryMesh()
	m.add(t, admin.Upstream{Host: "a.example", Username: "ann", Password: "old", ClientCert: certificate, ClientKey: key})
	if got := m.edit(t, admin.UpstreamEdit{URL: new("https://b.example"), Password: new("")}); !says(got, "needs its key") {
		t.Errorf("another server and no password: got %q, want a refusal to keep the client key", got)
	}

	m = newMemoryMesh()
	m.add(t, admin.Upstream{Host: "a.example", Username: "ann"})
	if got := m.edit(t, admin.UpstreamEdit{URL: new("https://b.example")}); !says(got, "url https://b.example") {
		t.Errorf("another server for a user without a password: got %q, want it stored", got)
	}
}

func TestEditRepairsAfterARestore(t *testing.T) {
	t.Parallel()
	m := newMemoryMesh()
	m.add(t, privateUpstream())
	m.secrets = []string{"of the new mesh"}
	if got := m.edit(t, admin.UpstreamEdit{ExpectLogin: new(true)}); !says(got, "expectLogin true") || !says(got, "flotilla upstream set a.example --password-stdin") {
		t.Errorf("without the password: %s", got)
	}
	m.edit(t, admin.UpstreamEdit{Password: new("again")})
	u := m.Current().ByFolder("a.example")
	if password, err := m.Password(u); err != nil || password != "again" || u.Allows("private/keys") || !u.ExpectLogin || len(m.Warnings()) > 0 {
		t.Errorf("%+v with the password %q, %v", u, password, err)
	}
}

func TestEditRefusesWhatIsNotMirrored(t *testing.T) {
	t.Parallel()
	m, edit := newMemoryMesh(), admin.UpstreamEdit{Offline: new(false)}
	if got := m.edit(t, edit); !says(got, "is not mirrored") {
		t.Errorf("an unknown host: %s", got)
	}
	m.add(t, admin.Upstream{Host: "a.example", TakenOver: true})
	if got := m.edit(t, edit); !says(got, "error: a.example was taken over: first run flotilla upstream take-over --undo a.example") {
		t.Errorf("after a take-over: %s", got)
	}
}

func TestReplacementWarnsOfWiderAccess(t *testing.T) {
	t.Parallel()
	check := func(way string, result settings.Result, err error) {
		for _, want := range []string{"outside allow [lib/**]", "deny [lib/keys] no longer", "outside the zones [east]"} {
			if err != nil || !says(strings.Join(result.Warnings, "\n"), want) {
				t.Errorf("%s: %q lacks %q, %v", way, result.Warnings, want, err)
			}
		}
	}
	m := newMemoryMesh()
	for range 2 {
		if result, err := m.Add(t.Context(), "test", privateUpstream(), admin.UpstreamEdit{}); err != nil || len(result.Warnings) > 0 {
			t.Errorf("nothing is dropped: %q, %v", result.Warnings, err)
		}
	}
	clearing := admin.UpstreamEdit{Allow: []string{}, Deny: []string{}, Zones: []string{}}
	result, err := m.Add(t.Context(), "test", admin.Upstream{Host: "a.example"}, clearing)
	check("add", result, err)

	if got := m.add(t, privateUpstream()); got != "" {
		t.Errorf("narrower access: %s", got)
	}
	document := settings.Document{Store: memorySettings{memoryMesh: m}, Sections: []settings.Section{settings.ListSection("upstreams", m.Store)}}
	_, result, err = document.Apply(t.Context(), []byte("upstreams: [{host: a.example, username: ann}]"), settings.ApplyOptions{DryRun: true})
	check("document", result, err)
}
