package upstreams_test

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestMinAgeChanges(t *testing.T) {
	const lowered = "this removes a restriction: new images of docker.io no longer wait for 3d"
	siteUsername, _ := sitelist.Credentials("", "")
	for _, row := range []struct {
		next admin.Upstream
		says string
	}{
		{admin.Upstream{Host: "docker.io", MinAge: 72 * time.Hour}, ""},
		{admin.Upstream{Host: "docker.io", MinAge: 73 * time.Hour}, ""},
		{admin.Upstream{Host: "docker.io", MinAge: 71 * time.Hour}, lowered},
		{admin.Upstream{Host: "docker.io"}, lowered},
		{admin.Upstream{Host: "docker.io", MinAge: -1}, "must not be negative"},
		{admin.Upstream{Host: "*", URL: "https://centre.example", Username: siteUsername, MinAge: 1}, "at the centre's upstreams"},
	} {
		m := newMemoryMesh()
		m.add(t, admin.Upstream{Host: "docker.io", MinAge: 72 * time.Hour})
		if got := m.add(t, row.next); !says(got, row.says) {
			t.Errorf("%s gives %q, want %q", row.next.Describe(), got, row.says)
		}
	}
}
