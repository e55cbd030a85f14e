package edge

import (
	"context"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func TestPruningKeepsImmutableSignatureTags(t *testing.T) {
	for name, prune := range map[string]func(*testMesh) error{
		"after a week": func(m *testMesh) error { return m.deleteExpired(m.t.Context(), m.now().Add(droppedTTL)) },
		"for room": func(m *testMesh) error {
			_, err := m.MakeRoom(m.t.Context(), 100*layerSize)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t)
				_, err := settings.Update(t.Context(), m.cfg.Ledger.store, "", func(p *settings.Plan) error {
					p.Stage(settings.Change{Key: "auth/policy", Value: []byte(`{"immutable":[{"repositories":["app"],"tags":["*.sig"]}]}`)})
					return nil
				})
				m.must(err)
				old, signature, attestation := newIndex("old"), newImage("signature"), newImage("attestation")
				tag := "app:" + oci.ReferrersTag(old.Digest)
				m.place("app", old, signature, attestation)
				m.apply(old.as("app:v"), signature.as(tag+".sig"), attestation.as(tag+".att"))
				for _, next := range []testImage{newImage("v2"), newImage("v3")} {
					m.place("app", next)
					m.apply(next.as("app:v"))
				}
				m.must(prune(m))
				m.expectStored("app", false, old, attestation)
				m.expectStored("app", true, signature)
				m.expectTag(tag+".sig", signature)
			})
		})
	}
}

func TestAnImageTaggedWithItsOwnDigestLeavesWithItsEntry(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		image, other := newImage("image"), newImage("other")
		tag := "app:" + oci.ReferrersTag(image.Digest)
		m.place("app", image, other)
		m.apply(image.as(tag), other.as("app:v"))
		m.apply(other.as("app:v"))
		m.expectTag(tag, testImage{})
		m.must(m.deleteExpired(t.Context(), m.now().Add(droppedTTL)))
		m.expectStored("app", false, image)
	})
}

func TestPruningKeepsADroppedImageThatIsStillPulled(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.advance(time.Since(m.now()) - droppedTTL) // the catalog records pulls by the real clock
		pulled, unused, current := newImage("pulled"), newImage("unused"), newImage("current")
		m.place("app", pulled, unused)
		m.place("other", current)
		m.apply(pulled.as("app:a"), unused.as("app:b"), current.as("other:a"), current.as("other:b"), current.as("other:c"))
		m.apply(current.as("other:a"), current.as("other:b"), current.as("other:c"))
		m.must(m.catalog.RecordPulls(t.Context(), []metadata.Pull{{Repo: "app", Digest: pulled.Digest, At: time.Now()}}, false))
		m.must(m.deleteExpired(t.Context(), time.Now().Add(droppedTTL-time.Hour)))
		m.expectStored("app", true, pulled)
		m.expectStored("app", false, unused)
		m.must(m.deleteExpired(t.Context(), time.Now().Add(droppedTTL+24*time.Hour)))
		m.expectStored("app", false, pulled)
	})
}

func TestPruningWaitsForThePullsOfAllMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.advance(time.Since(m.now()) - droppedTTL)
		pulled, unused, current := newImage("pulled"), newImage("unused"), newImage("current")
		m.place("app", pulled, unused)
		m.place("other", current)
		m.apply(pulled.as("app:a"), unused.as("app:b"), current.as("other:a"), current.as("other:b"), current.as("other:c"))
		m.apply(current.as("other:a"), current.as("other:b"), current.as("other:c"))
		m.cfg.CollectPulls = func(context.Context) ([]string, error) { return []string{"cut-off"}, nil }
		m.must(m.deleteExpired(t.Context(), time.Now().Add(droppedTTL-time.Hour)))
		m.expectStored("app", true, unused)

		m.cfg.CollectPulls = func(ctx context.Context) ([]string, error) {
			return nil, m.catalog.RecordPulls(ctx, []metadata.Pull{{Repo: "app", Digest: pulled.Digest, At: time.Now()}}, false)
		}
		m.must(m.deleteExpired(t.Context(), time.Now().Add(droppedTTL-time.Hour)))
		m.expectStored("app", true, pulled)
		m.expectStored("app", false, unused)
	})
}

func TestMakeRoomTakesUnusedImagesFirst(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.advance(time.Since(m.now())) // the catalog records pulls by the real clock
		pulled, unused := newImage("pulled"), newImage("unused")
		for _, next := range []testImage{pulled, unused, newImage("previous"), newImage("current")} {
			m.place("app", next)
			m.apply(next.as("app:v"))
		}
		m.must(m.catalog.RecordPulls(t.Context(), []metadata.Pull{{Repo: "app", Digest: pulled.Digest, At: time.Now()}}, false))
		_, err := m.MakeRoom(t.Context(), 1)
		m.must(err)
		m.expectStored("app", true, pulled)
		m.expectStored("app", false, unused)
	})
}

func TestPruningKeepsAPlatformThatIsPinnedByDigest(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		old := newIndex("old")
		m.cfg.Protection = deletion.NewSource(m.catalog, api.Settings(m.catalog), func(settings.Reader) (deletion.Protection, error) {
			return deletion.Protection{}.WithPinnedImages("pin", "zone a", []admin.ImageName{{Repo: "app", Digest: old.children[0].Digest}}), nil
		})
		m.place("app", old, newImage("new"))
		m.apply(old.as("app:v1"))
		m.apply(newImage("new").as("app:v2"))
		_, err := m.MakeRoom(t.Context(), 10*layerSize)
		m.must(err)
		m.expectStored("app", true, old.children[0])
		m.expectStored("app", false, old.children[1])
	})
}
