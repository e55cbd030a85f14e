package edge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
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
		m.advance(time.Since(m.now()) - droppedTTL) // the catalog records pulls by time.Now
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
		m.advance(time.Since(m.now())) // the catalog records pulls by time.Now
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

		_, err = m.MakeRoom(t.Context(), 1)
		m.must(err)
		m.expectStored("app", false, pulled)
		m.expectStored("app", true, newImage("previous"))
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

func TestARunningImageGoesOnceItHasStopped(t *testing.T) {
	runRows(t, map[string]string{"an expired image": "a:v=1; a:w=2 week; a:w=2"}, func(m *testMesh, script string) {
		m.markRunning("1")
		m.applyInTurn(script)

		m.markRunning("")
		m.applyInTurn("a:w=2")

		m.expectContent("w=2")
	})
}

func TestTheOldestDroppedImageGoesEarlyBeyondTheLimit(t *testing.T) {
	runRows(t, map[string]int{"one too many": maxDropped + 1}, func(m *testMesh, count int) {
		m.applyInTurn("a:v=1; a:v=2; a:v=3; a:v=4")
		m.must(m.cfg.Ledger.update(m.t.Context(), func(l *ledger) error {
			for len(l.Dropped) < count {
				l.dropImage("b", digest.Digest(fmt.Sprint(len(l.Dropped))), m.now())
			}
			return nil
		}))

		m.must(m.deleteExpired(m.t.Context(), m.now()))

		m.expectContent("2 3 v=4")
	})
}

func TestAPlanCountsTheBytesThatOnlyItsImagesNeed(t *testing.T) {
	newIndexOf := func(name, childType string, child digest.Digest) testImage {
		return parseImage(oci.TypeIndex, `{"schemaVersion":2,"annotations":{"name":"`+name+`"},"manifests":[`+descriptorJSON(childType, child, "")+`]}`)
	}
	first, second, layer := newImage("1", "layer"), newImage("2", "layer"), digest.FromString("layer")
	const foreignType = "application/vnd.oci.image.layer.nondistributable.v1.tar"
	foreign := parseImage(oci.TypeImage, strings.Replace(string(first.body), "application/vnd.oci.image.layer.v1.tar", foreignType, 1))
	type row struct {
		planned, others  []testImage
		unlinked, linked string
		blobs            int64
	}
	runRows(t, map[string]row{
		"a layer of another image":  {planned: []testImage{first}, others: []testImage{second}, blobs: 1},
		"a layer of both":           {planned: []testImage{first, second}, blobs: 3},
		"a layer that never came":   {planned: []testImage{first}, unlinked: "layer", blobs: 1},
		"a layer twice":             {planned: []testImage{newImage("1", "layer", "layer")}, blobs: 2},
		"a non-distributable layer": {planned: []testImage{foreign}, blobs: 2},
		"a build cache":             {planned: []testImage{newIndexOf("cache", "application/vnd.oci.image.layer.v1.tar", layer)}, blobs: 1},
		"a platform that is also a blob": {
			planned: []testImage{newIndexOf("x", oci.TypeImage, first.Digest)},
			others:  []testImage{first}, linked: string(first.body), blobs: 3,
		},
		"a platform of both": {
			planned: []testImage{newIndexOf("x", oci.TypeImage, first.Digest), newIndexOf("y", oci.TypeImage, first.Digest)},
			others:  []testImage{first}, blobs: 2,
		},
	}, func(m *testMesh, r row) {
		m.place("a", slices.Concat(r.others, r.planned)...)
		for _, content := range []string{"1", "2", "layer", r.linked} {
			if content != r.unlinked {
				m.blobs.Store(digest.FromString(content), nil)
				m.must(m.cfg.Mesh.CopyBlob(m.t.Context(), "a", oci.Descriptor{Digest: digest.FromString(content), Size: layerSize}))
			}
		}
		var candidates []imageRef
		for _, image := range r.planned {
			candidates = append(candidates, imageRef{"a", image.Digest})
		}

		plan, err := m.planDeletionToFree(m.t.Context(), &ledger{}, candidates, 100*layerSize)

		m.must(err)
		if want := r.blobs * layerSize; plan.bytes != want {
			m.t.Errorf("the plan frees %d bytes, want %d", plan.bytes, want)
		}
	})
}

// overtakenManifests has lost each manifest to a client just after the plan has found it.
type overtakenManifests struct{ Catalog }

func (overtakenManifests) ManifestHere(string, digest.Digest) (metadata.Manifest, error) {
	return metadata.Manifest{}, oci.ErrManifestUnknown
}

func (overtakenManifests) DeleteTagged(context.Context, string, digest.Digest, []string) (bool, error) {
	return false, oci.ErrManifestUnknown
}

func TestAnImageThatAClientDeletesFirstStillLeavesTheLedger(t *testing.T) {
	runRows(t, map[string]string{"an expired image": "a:v=1; a:w=2 week"}, func(m *testMesh, script string) {
		m.applyInTurn(script)
		m.cfg.Catalog = overtakenManifests{m.catalog}

		err := m.deleteExpired(m.t.Context(), m.now())

		if dropped := m.cfg.Ledger.loadOrLast().Dropped; len(dropped) > 0 || err != nil {
			m.t.Errorf("the expiry gives %v, and leaves %v; want neither", err, dropped)
		}
	})
}

// faultyCatalog fails one call. It deletes nothing, so that the same deletion can be repeated.
type faultyCatalog struct {
	Catalog
	mu                 sync.Mutex
	calls, failingCall int
}

func (c *faultyCatalog) countCall() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls++
	if c.calls == c.failingCall {
		return oci.ErrUnavailable
	}
	return nil
}

func (c *faultyCatalog) ViewTags(fn func(*metadata.TagView) error) error {
	return cmp.Or(c.Catalog.ViewTags(fn), c.countCall())
}

func (c *faultyCatalog) ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error) {
	if err := c.countCall(); err != nil {
		return metadata.Manifest{}, err
	}
	return c.Catalog.ManifestHere(repo, d)
}

func (c *faultyCatalog) NamedBy(repo string, d digest.Digest) ([]digest.Digest, error) {
	if err := c.countCall(); err != nil {
		return nil, err
	}
	return c.Catalog.NamedBy(repo, d)
}

func (c *faultyCatalog) Linking(d digest.Digest, after string, n int) ([]string, error) {
	repos, err := c.Catalog.Linking(d, after, n) // a scan that fails late has results
	return repos, cmp.Or(err, c.countCall())
}

func (c *faultyCatalog) DeleteTag(context.Context, string, string) (bool, error) {
	return false, c.countCall()
}

func (c *faultyCatalog) DeleteTagged(context.Context, string, digest.Digest, []string) (bool, error) {
	return false, c.countCall()
}

func (c *faultyCatalog) UnlinkBlob(context.Context, string, digest.Digest) (bool, error) {
	return false, c.countCall()
}

func TestPruningStopsAtEachFailureOfTheCatalog(t *testing.T) {
	makeRoom := func(images int64) func(*testMesh) error {
		return func(m *testMesh) error { return m.MakeRoomForImport(m.t.Context(), images*layerSize, nil, false) }
	}
	runRows(t, map[string]func(*testMesh) error{
		"room from a grace period": makeRoom(2),
		"too little room":          makeRoom(100),
		"an expiry":                func(m *testMesh) error { return m.deleteExpired(m.t.Context(), m.now().Add(droppedTTL)) },
		"an unlisted tag": func(m *testMesh) error {
			return m.preparePass("a:v=4").removeAndRecord(m.t.Context(), []sitelist.Name{parseName("a:x")})
		},
	}, func(m *testMesh, prune func(*testMesh) error) {
		m.applyInTurn("a:y=2; a:x=1; a:v=3 grace; a:v=4 grace")
		for failingCall := 1; ; failingCall++ {
			before, err := m.cfg.Ledger.loadCopy(m.t.Context())
			m.must(err)
			catalog := &faultyCatalog{Catalog: m.catalog, failingCall: failingCall}
			m.cfg.Catalog = catalog
			m.cfg.Protection = deletion.NewSource(catalog, api.Settings(m.catalog), protectImmutable)

			err = prune(m)

			if catalog.calls < failingCall {
				m.must(err)
				return
			}
			if !errors.Is(err, oci.ErrUnavailable) {
				m.t.Errorf("the failure of call %d gives %v, want its error", failingCall, err)
			}
			m.must(m.cfg.Ledger.update(m.t.Context(), func(l *ledger) error {
				*l = *before
				return nil
			}))
		}
	})
}

func TestWhichPreviousImagesMayMakeRoom(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"a previous image":            {tags: "a:v=2,previous=1", want: "a"},
		"a waiting tag that has none": {tags: "a:v=1,wanted=2"},
	}, func(s *siteState) (repos []string) {
		for _, image := range s.ledger.listPrevious(roomOptions{mayDeletePrevious: true}) {
			repos = append(repos, image.Repo)
		}
		return repos
	})
}
