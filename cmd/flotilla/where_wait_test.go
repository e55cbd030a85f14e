package main

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// pushImage pushes an image with one random layer.
func pushImage(t *testing.T, addr, repo, tag string, size int) {
	t.Helper()
	send := func(method, path, mediaType, body string) {
		req, err := http.NewRequest(method, "http://"+addr+"/v2/"+repo+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", mediaType)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusCreated {
			t.Fatalf("%s %s: %s", method, path, resp.Status)
		}
	}
	layer := make([]byte, size)
	rand.Read(layer)
	var parts []any
	for _, blob := range []string{`{"architecture":"amd64","os":"linux"}`, string(layer)} {
		d := digest.FromString(blob)
		send(http.MethodPost, "/blobs/uploads/?digest="+d.String(), "application/octet-stream", blob)
		parts = append(parts, d, len(blob))
	}
	send(http.MethodPut, "/manifests/"+tag, oci.TypeImage, fmt.Sprintf(`{"schemaVersion":2,"mediaType":"`+oci.TypeImage+`",
		"config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":%q,"size":%d},
		"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":%q,"size":%d}]}`, parts...))
}

// TestWhereWaits: a pipeline learns whether a site has an image, waits for it, and has it
// fetched.
func TestWhereWaits(t *testing.T) {
	t.Parallel()
	bin, data, gossip := build(t), t.TempDir(), reservePort(t)
	shore := serve(t, bin, "--name", "shore1", "--zone", "shore", "--data", data, "--gossip-listen", gossip, "--advertise", "127.0.0.1")
	serve(t, bin, "--name", "ship1", "--zone", "ship", "--weight", "0", "--data", t.TempDir(), "--join", gossip, "--advertise", "127.0.0.1",
		"--secret-file", filepath.Join(data, "mesh.secret"))
	pushImage(t, shore.addr, "team/app", "v1", 1<<20)
	l := newLaptop(t, bin)
	l.environ = append(l.environ, "FLOTILLA_SERVER="+shore.addr)

	l.says([]string{"team/app:v1 is complete at shore\n"}, "", "where", "team/app:v1", "--zone", "shore")
	for _, row := range []struct {
		want string
		code int
		args []string
	}{
		{"team/app:v1 is not complete at ship: 2 of 2 blobs missing, 1.0 MiB", exitFailed, []string{"--zone", "ship"}},
		{"team/app:v1 is not complete at ship after 1s: 2 of 2 blobs missing", exitFailed, []string{"--zone", "ship", "--wait", "1s"}},
		{"no member is in zone shop; there are: ship, shore", exitFailed, []string{"--zone", "shop", "--wait", "1m"}},
		{"no member is in zone \"shop\"; there are: ship, shore", exitFailed, []string{"--zone", "shop", "--fetch"}},
		{"\"arm\" is not a platform", exitFailed, []string{"--zone", "ship", "--platform", "arm"}},
		{"--wait and --fetch need --zone", exitUsage, []string{"--wait", "1m"}},
	} {
		if out, err := l.run("", append([]string{"where", "team/app:v1"}, row.args...)...); exitCode(err) != row.code || !strings.Contains(out, row.want) {
			t.Errorf("%q: exit code %d, want %d and %q:\n%s", row.args, exitCode(err), row.code, row.want, out)
		}
	}
	l.fails("no tag v2; there are: v1", "", "where", "team/app:v2", "--zone", "ship", "--wait", "1m")
	l.says([]string{"team/app:v1 is complete at ship\n"}, "", "where", "team/app:v1", "--zone", "ship", "--wait", "1m", "--fetch")
}

// TestWhereIsComplete: only what may still come is waited for.
func TestWhereIsComplete(t *testing.T) {
	t.Parallel()
	part := func(kind, state string) admin.ImagePart {
		return admin.ImagePart{Kind: kind, State: state, Digest: digest.FromString(kind), Size: 8 << 20}
	}
	ship := func(z admin.ZoneParts) []admin.ZoneParts { z.Zone = "ship"; return []admin.ZoneParts{z} }
	for _, row := range []struct {
		found admin.Whereabouts
		want  string
		later bool
	}{
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2})}, "", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{part("manifest", admin.PartAbsent)}}, "the mesh lacks the image for", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{{Kind: "manifest", Platform: "unknown/unknown", State: admin.PartAbsent}}}, "", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{part("layer", admin.PartAbsent)}}, "push the image again", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{part("layer", admin.PartUnknown)}}, "disconnected", true},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Unconfirmed: "the tag has moved"}, "the tag has moved", true},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), More: true}, "too many parts", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 1, Of: 2, Missing: 3 << 20, Received: 1 << 20, Why: "no member of the zone is up"})}, "1 of 2 blobs missing, 2.0 MiB; no member of the zone is up", true},
	} {
		err := checkZoneComplete(row.found, "ship")
		_, later := err.(incompleteError)
		if (row.want == "" && err != nil) || (row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want))) || later != row.later {
			t.Errorf("%+v: %v, later %t", row.found, err, later)
		}
	}
	var bar zoneProgressBar
	found := admin.Whereabouts{Parts: []admin.ImagePart{part("layer", admin.PartPlaced), part("config", admin.PartInLog)}}
	now := time.Now()
	bar.formatLine(found, admin.ZoneParts{Zone: "ship", Missing: 8 << 20}, now)
	got := bar.formatLine(found, admin.ZoneParts{Zone: "ship", Missing: 8 << 20, Received: 4 << 20}, now.Add(10*time.Second))
	if want := "ship [###############---------------]  50 %, 4.0 MiB missing, 10s left"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
