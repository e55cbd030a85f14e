package e2e

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/internal/oci"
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
		{"team/app:v1 is not complete at ship: 2 of 2 blobs missing, 1.0 MiB", commands.ExitFailed, []string{"--zone", "ship"}},
		{"team/app:v1 is not complete at ship after 1s: 2 of 2 blobs missing", commands.ExitFailed, []string{"--zone", "ship", "--wait", "1s"}},
		{"no member is in zone shop; there are: ship, shore", commands.ExitFailed, []string{"--zone", "shop", "--wait", "1m"}},
		{"no member is in zone \"shop\"; there are: ship, shore", commands.ExitFailed, []string{"--zone", "shop", "--fetch"}},
		{"\"arm\" is not a platform", commands.ExitFailed, []string{"--zone", "ship", "--platform", "arm"}},
		{"--wait and --fetch need --zone", commands.ExitUsage, []string{"--wait", "1m"}},
	} {
		if out, err := l.run("", append([]string{"where", "team/app:v1"}, row.args...)...); exitCode(err) != row.code || !strings.Contains(out, row.want) {
			t.Errorf("%q: exit code %d, want %d and %q:\n%s", row.args, exitCode(err), row.code, row.want, out)
		}
	}
	l.fails("no tag v2; there are: v1", "", "where", "team/app:v2", "--zone", "ship", "--wait", "1m")
	l.says([]string{"team/app:v1 is complete at ship\n"}, "", "where", "team/app:v1", "--zone", "ship", "--wait", "1m", "--fetch")
}
