package metadata

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// windows is an image with a layer that need not be distributed.
func windows(t testing.TB, name string) (oci.Manifest, []byte) {
	t.Helper()
	descriptor := func(mediaType, content string) string {
		return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, mediaType, digest.FromString(content), len(content))
	}
	body := fmt.Appendf(nil, `{"schemaVersion":2,"config":%s,"layers":[%s,%s]}`, descriptor("application/x", name+" config"),
		descriptor("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip", name+" base"), descriptor("application/x", name+" app"))
	m, err := oci.ParseManifest(oci.TypeDockerImage, digest.FromBytes(body), body)
	must(t, err)
	return m, body
}

// pushWindows pushes such an image. Before level 5 the catalogue is told of its
// base layer as a blob, and not that the manifest names it.
func (n *testNode) pushWindows(t testing.TB, name string, released, placed bool) {
	t.Helper()
	m, body := windows(t, name)
	if released {
		m.Optional = nil
	}
	must(t, n.link("r", name+" config"))
	must(t, n.link("r", name+" app"))
	p := Put{Repo: "r", Tags: []string{name}, Manifest: m, Body: body, Placed: n.LogTime()}
	if placed {
		n.mesh.large.Store(m.Digest, body)
		p.Body = nil
	}
	must(t, n.PutManifest(context.Background(), p))
	must(t, n.link("r", name+" base")) // later than the manifest
}

// keepsBases checks that the base layers of images are there.
func (n *testNode) keepsBases(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		if b, err := n.Blob(context.Background(), "r", digest.FromString(name+" base")); err != nil || b.Stale {
			t.Errorf("the base layer of %s: %+v %v", name, b, err)
		}
	}
}

// TestOptionalLayers: a layer that may be absent is in use while a manifest names
// it, and comes with the image, as all others do.
func TestOptionalLayers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		ctx := context.Background()
		n := newMesh(t).add("z")
		n.pushWindows(t, "app", false, false)
		must(t, n.link("r", "idle"))
		n.skew.Add(int64(25 * time.Hour))
		expire(t, n, Expired{Links: 1})
		n.keepsBases(t, "app")

		m, _ := windows(t, "app")
		base := digest.FromString("app base")
		comes := map[digest.Digest]bool{}
		_, err := n.Parts("r", m.Digest, func(blobs []digest.Digest) error {
			for _, d := range blobs {
				comes[d] = true
			}
			return nil
		})
		if err != nil || len(comes) != 3 || !comes[base] {
			t.Errorf("with the image come %v, %v", comes, err)
		}
		tags := ""
		must(t, n.Homes([]digest.Digest{base}, func(_ int, _, tag string) Look { tags += tag; return Further }))
		if tags != "app" {
			t.Errorf("the layer belongs to %q", tags)
		}

		_, err = n.DeleteManifest(ctx, "r", m.Digest)
		must(t, err)
		n.skew.Add(int64(25 * time.Hour))
		expire(t, n, Expired{Links: 3})
	})
}

// TestUpgradeKeepsOptionalLayers: images that were pushed to an earlier version
// keep their layers from the upgrade on, whether bodies are in the log or placed,
// and so do those of a backup that it made.
func TestUpgradeKeepsOptionalLayers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		ctx := context.Background()
		m := newMesh(t)
		for range 3 {
			m.addLevel("z", state.LevelOptional-1)
		}
		m.settle(3)
		n := m.leader()
		n.pushWindows(t, "small", true, false)
		n.pushWindows(t, "large", true, true)
		must(t, n.link("r", "idle"))
		old := backup(t, n)
		m.restartWithMinLevel()
		m.advance(25 * time.Hour)
		expire(t, m.leader(), Expired{}) // a member of the earlier version remains

		for _, o := range m.nodes {
			o.level = FeatureLevel
			must(t, o.Join(ctx, o.member()))
		}
		must(t, m.leader().Sync(ctx))
		missing, _ := m.large.LoadAndDelete(func() digest.Digest { m, _ := windows(t, "large"); return m.Digest }())
		if _, err := m.leader().Expire(ctx); !errors.Is(err, oci.ErrBlobUnknown) {
			t.Errorf("a manifest cannot be read: %v", err)
		}
		m.large.Store(digest.FromBytes(missing.([]byte)), missing)
		expire(t, m.leader(), Expired{Links: 1})
		made := m.leader().Status().Proposals
		expire(t, m.leader(), Expired{})
		if again := m.leader().Status().Proposals - made; again > 0 {
			t.Errorf("%d entries are made by a pass that has nothing to do", again)
		}
		m.leader().keepsBases(t, "small", "large")
		m.sameState()

		to := newOtherMesh(t, 3, 3)
		to.large.Store(digest.FromBytes(missing.([]byte)), missing)
		must(t, to.leader().Restore(ctx, bytes.NewReader(old), time.Now()))
		to.settle(3)
		to.advance(25 * time.Hour)
		expire(t, to.leader(), Expired{Links: 1})
		to.leader().keepsBases(t, "small", "large")
		to.sameState()
	})
}
