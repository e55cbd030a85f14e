package api_test

import (
	"context"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

var blockedDigest = digest.FromString("blocked")

// oneBlock blocks blockedDigest.
type oneBlock struct{ apitest.Blocks }

func (oneBlock) CheckPull(_ string, d digest.Digest) error {
	if d != blockedDigest {
		return nil
	}
	return oci.NewBlockedError(d, "wrong prices")
}

func (oneBlock) AddBlock(context.Context, string, admin.NewBlock) (admin.BlockChange, error) {
	return admin.BlockChange{}, nil
}

// mirrorWithBlock mirrors hub.example, at a site of centre.example. Its tags are named after how a pull of them ends.
type mirrorWithBlock struct{ apitest.Mirror }

func (mirrorWithBlock) Resolve(registry, name string) (string, bool) {
	if registry == "hub.example" {
		name = "hub.example/" + name
	}
	return name, strings.HasPrefix(name, "hub.example/")
}

func (mirrorWithBlock) CentreNames() []string { return []string{"centre.example"} }

func (mirrorWithBlock) Manifest(_ context.Context, _ string, ref oci.Reference) (digest.Digest, string, error) {
	switch ref.Tag {
	case "blocked":
		return blockedDigest, "", nil
	case "blocked-upstream":
		return "", "", oci.NewBlockedError(digest.FromString("another"), "wrong prices")
	case "denied":
		return "", "", oci.ErrDenied.Because("the upstream refuses the repository")
	}
	return "", "", oci.ErrManifestUnknown
}

func newNodeWithBlock(t *testing.T) *node {
	return newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Mirror = mirrorWithBlock{}
		cfg.Admin.Blocks = oneBlock{}
		cfg.RegistryName = "mesh.example"
	})
}

func TestContainerdGetsNoStatusOnWhichItBypassesABlock(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const oneType = "application/vnd.oci.image.manifest.v1+json, */*"
		const allTypes = "application/vnd.oci.image.index.v1+json, " + oneType
		byDigest := "app/manifests/" + blockedDigest.String()
		n := newNodeWithBlock(t)

		for name, row := range map[string]struct {
			method, path, accept string
			want                 int
			hasReason            bool
		}{
			"by tag":                  {"HEAD", "app/manifests/blocked?ns=hub.example", allTypes, 300, true},
			"by digest":               {"HEAD", byDigest + "?ns=hub.example", allTypes, 300, true},
			"without a HEAD":          {"GET", "app/manifests/blocked?ns=hub.example", allTypes, 300, true},
			"blocked by the upstream": {"HEAD", "app/manifests/blocked-upstream?ns=hub.example", allTypes, 300, true},
			"by the centre's name":    {"HEAD", byDigest + "?ns=centre.example", allTypes, 300, true},
			"a platform of an index":  {"GET", byDigest + "?ns=hub.example", oneType, 204, true},
			"by the mesh's name":      {"HEAD", byDigest + "?ns=mesh.example", allTypes, 403, true},
			"not as a mirror":         {"GET", "hub.example/" + byDigest, oneType, 403, true},
			"before a push":           {"HEAD", byDigest + "?ns=hub.example", oneType, 404, true},
			"another refusal":         {"HEAD", "app/manifests/denied?ns=hub.example", allTypes, 403, false},
			"an absent tag":           {"HEAD", "app/manifests/absent?ns=hub.example", allTypes, 404, false},
		} {
			got := n.do(t, row.method, "/v2/"+row.path, head{"Accept": row.accept}, "")

			hasReason := strings.Contains(got.header.Get("Warning"), "wrong prices")
			isCacheable := got.header.Get("Cache-Control") != "no-store"
			if got.status != row.want || hasReason != row.hasReason || isCacheable || got.header.Get("Location") != "" {
				t.Errorf("%s: the answer is %d with %v, want an uncacheable %d, with the reason: %t",
					name, got.status, got.header, row.want, row.hasReason)
			}
		}
	})
}

func TestABlockOfAMirroredImageNamesTheClientsThatPassIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNodeWithBlock(t)
		if _, _, err := n.auth.AddUser(t.Context(), "test", root, strings.Repeat(root, 3), true); err != nil {
			t.Fatal(err)
		}

		for repo, want := range map[string]bool{"hub.example/app": true, "own/app": false} {
			body := `{"repository":"` + repo + `","digest":"` + blockedDigest.String() + `","reason":"wrong prices"}`

			got := n.do(t, "POST", "/flotilla/v1/blocks", with(root, "application/json"), body).want(t, 200, nil)

			if strings.Contains(got.body, "cannot stop podman") != want {
				t.Errorf("a block in %s gives %s, want podman named: %t", repo, got.body, want)
			}
		}
	})
}
