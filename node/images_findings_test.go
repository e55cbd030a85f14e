package node

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// listLastUses returns when each copy of the blobs was last used. With a time other than zero, it sets that first.
func (c *cluster) listLastUses(blobs []oci.Descriptor, set time.Time) map[string]int64 {
	uses := map[string]int64{}
	for _, n := range c.nodes {
		for _, blob := range blobs {
			file := filepath.Join(n.cfg.Data, "blobs", "sha256", blob.Digest.Encoded()[:2], blob.Digest.Encoded())
			_ = os.Chtimes(file, set, set) // the node may have no copy
			if info, err := os.Stat(file); err == nil {
				uses[file] = info.ModTime().Unix()
			}
		}
	}
	return uses
}

// A public mirrored repository ignores credentials, and must still tell the robot from other clients. See goharbor/harbor#14638.
func TestScanIsNoUseOfAMirroredImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas = 1 })
		s := c.outside(0, registrytest.Plain)
		image := s.Image("app", "amd64", []int{1000}, "v")
		repo := s.Host + "/app"
		logins := map[string]string{}
		for _, name := range []string{"root", "scanner", "reader"} {
			_, secret, _, err := c.nodes[0].auth.AddRobot(t.Context(), "test", name, time.Time{}, name == "root")
			if err != nil {
				t.Fatal(err)
			}
			logins[name] = "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+secret))
		}
		document := fmt.Sprintf("scanning: {robot: scanner}\nanonymous: {pull: [%q]}\nrules: [{who: [scanner], repositories: ['**'], allow: [pull]}]", repo)
		c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(document)...)
		get := func(i int, login, path string) []byte {
			return c.do(i, http.StatusOK, http.MethodGet, path, nil, "Authorization", login).body
		}
		pull := func(i int, login string) []oci.Descriptor {
			m, err := oci.ParseManifest(image.MediaType, image.Digest, get(i, login, "/v2/"+repo+"/manifests/"+image.Digest.String()))
			if err != nil {
				t.Fatal(err)
			}
			for _, blob := range m.Blobs {
				get(i, login, "/v2/"+repo+"/blobs/"+blob.Digest.String())
			}
			time.Sleep(5 * time.Second) // for what the pull does in the background
			return m.Blobs
		}
		isPulled := func() bool {
			var use metadata.Use
			_, collectErr := c.nodes[0].pulls.Collect(t.Context())
			viewErr := c.nodes[0].catalog.ViewTags(func(view *metadata.TagView) (err error) {
				use, err = view.Use(repo, image.Digest)
				return err
			})
			if err := errors.Join(collectErr, viewErr); err != nil {
				t.Fatal(err)
			}
			return !use.Pulled.IsZero()
		}
		var issued struct{ Token string }
		if err := json.Unmarshal(get(0, logins["scanner"], "/token?scope=repository:"+repo+":pull"), &issued); err != nil {
			t.Fatal(err)
		}
		blobs := pull(0, logins["scanner"])
		before := c.listLastUses(blobs, time.Now().Add(-2*time.Hour))
		for i := range c.nodes {
			pull(i, logins["scanner"])
			pull(i, "Bearer "+issued.Token)
		}
		if after := c.listLastUses(blobs, time.Time{}); isPulled() || !maps.Equal(before, after) {
			t.Errorf("pulled: %t; the copies were %v, and are %v", isPulled(), before, after)
		}
		pull(0, logins["reader"])
		if !isPulled() || maps.Equal(before, c.listLastUses(blobs, time.Time{})) {
			t.Error("another client's pull does not count")
		}

		c.reportRunning(1, "m1", admin.RunningImage{Name: repo + "@" + image.Digest.String()}, admin.RunningImage{Name: "unknown.example/a:1"})
		c.operate(0, http.StatusCreated, http.MethodPost, "pins", fmt.Appendf(nil, `{"zone":%q,"repo":"**"}`, c.nodes[0].cfg.Zone)...)
		wantText(t, get(2, logins["scanner"], "/flotilla/v1/scan-targets"), `"targets":[{"repository":"`+repo)
		c.do(2, http.StatusForbidden, http.MethodGet, "/flotilla/v1/scan-targets", nil, "Authorization", logins["reader"])
		wantText(t, get(2, logins["root"], "/flotilla/v1/vulnerabilities"), `"runsOn":{"count":1,"names":["m1"]}`, `"pinnedIn"`, `"outside":1`)
		wantText(t, get(2, logins["reader"], "/flotilla/v1/vulnerabilities"), `"places":{}`, `"notScanned":1`, `"outside":0`)
		wantText(t, get(c.leader(0, 1, 2), logins["root"], "/metrics"), "flotilla_scan_result_old 1")
		c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte("anonymous: {}")...)
		wantText(t, get(2, logins["reader"], "/flotilla/v1/vulnerabilities"), `"images":[]`, `"notScanned":0`)
	})
}
