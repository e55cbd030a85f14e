package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// TestPinFetchesOnlyItsTags: a request for the manifest of another tag downloads no layers. The
// pinned image's signatures are held, whether they are referrers or tags.
func TestPinFetchesOnlyItsTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo, path := s.Host+"/app", asNamed(s.Host, "app")
		pinned, nightly := s.Image("app", "amd64", []int{1000}, "v1"), s.Image("app", "amd64", []int{2000}, "nightly")
		signatureTag := dashed(pinned.Digest) + ".sig"
		referrer, signature := s.Referrer("app", "application/signature", pinned), s.Image("app", "amd64", []int{30}, signatureTag)
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: repo, Tag: "v1"})
		c.awaitPinComplete(5)
		for _, ref := range []string{"nightly", referrer.Digest.String(), signatureTag} {
			c.do(0, http.StatusOK, http.MethodGet, path("/manifests/"+ref), nil)
		}
		c.await("the signatures, which are queued after the other tag", c.linksAre(true, repo, referrer, signature))
		if err := c.linksAre(false, repo, nightly)(); err != nil {
			t.Error(err)
		}
		for _, b := range c.parts(0, path, nightly.Digest) {
			if s.Counts().Sent[b.Digest] > 0 {
				t.Errorf("%s was downloaded", b.Digest)
			}
		}
	})
}

// TestPinOfBareIndexIsIncomplete: an index without any of its images cannot be pulled offline.
func TestPinOfBareIndexIsIncomplete(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for _, tag := range []string{"v", "v*"} {
			c := newCluster(t, 1)
			s := c.outside(0, registrytest.Plain)
			image := s.Image("app", runtime.GOARCH, []int{1000})
			s.Index("app", []oci.Descriptor{image}, "v")
			c.do(0, http.StatusOK, http.MethodHead, asNamed(s.Host, "app")("/manifests/v"), nil)
			s.Break(registrytest.Fault{Status: http.StatusInternalServerError})
			c.pin(0, admin.Pin{Zone: defaultZone, Repo: s.Host + "/app", Tag: tag})
			if got := c.pinStatus(0); got.Holds || !strings.Contains(got.Why, "no image of the index") {
				t.Errorf("tag %s: %+v", tag, got)
			}
			s.Break(registrytest.Fault{})
			c.awaitPinComplete(2)
		}
	})
}

// TestPinOfBuildCache: the layers that an index lists are fetched and counted, and released with the pin.
func TestPinOfBuildCache(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		layer := s.Blob("cache", v1.MediaTypeImageLayerGzip, []byte("a build step"))
		index := v1.Index{MediaType: oci.TypeIndex, Manifests: []oci.Descriptor{layer}}
		index.SchemaVersion = 2
		body, err := json.Marshal(index)
		if err != nil {
			t.Fatal(err)
		}
		s.Manifest("cache", oci.TypeIndex, body, "v")
		pin := admin.Pin{Zone: defaultZone, Repo: s.Host + "/cache", Tag: "v"}
		c.pin(0, pin)
		c.awaitPinComplete(1)
		c.unpin(0, pin)
		c.await("no link", func() error {
			if _, err := c.nodes[0].catalog.BlobHere(pin.Repo, layer.Digest); err == nil {
				return fmt.Errorf("%s is linked", layer.Digest)
			}
			return nil
		})
	})
}

// TestPinIsNormalized: a short name of Docker Hub works, whether the pin or the upstream comes first.
func TestPinIsNormalized(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		short := admin.Pin{Zone: defaultZone, Repo: "docker.io/app", Tag: "3"}
		c.pin(0, short)
		hub := c.outside(0, registrytest.DockerHub)
		hub.Image("library/app", "amd64", []int{1000}, "3")
		c.awaitPinComplete(2)
		c.unpin(0, short)

		if warnings := c.pin(0, short); len(warnings) > 0 {
			t.Errorf("warnings %q", warnings)
		}
		if got := c.pinStatus(0); got.Repo != "docker.io/library/app" {
			t.Errorf("stored as %+v", got.Pin)
		}
		c.awaitPinComplete(2)
		c.unpin(0, short)
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: "docker.io/**"})
		if got := c.pinStatus(0); got.Repo != "docker.io/**" {
			t.Errorf("stored as %+v", got.Pin)
		}
	})
}

// TestPinRetrySurvivesOtherSettings: a change of an unrelated setting does not cancel the retry of failed layers.
func TestPinRetrySurvivesOtherSettings(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		s.Image("app", "amd64", []int{1000}, "v")
		s.Break(registrytest.Fault{Status: http.StatusInternalServerError, On: []string{"blobs"}})
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: s.Host + "/app", Tag: "v"})
		awaitFailure := func() {
			c.await("failed requests for blobs", func() error {
				if n := s.Counts().Requests["GET blobs"]; n < 2 {
					return fmt.Errorf("%d", n)
				}
				return nil
			})
			s.Reset()
		}
		awaitFailure()
		c.addUpstream(0, admin.Upstream{Host: "other.example", Offline: true})
		awaitFailure()
		s.Break(registrytest.Fault{})
		c.awaitPinComplete(2)
	})
}

// TestReleaseSurvivesRestart: a pin that a document removes during an outage is released after a
// restart. The images of a removed sync keep their links.
func TestReleaseSurvivesRestart(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		pinned, synced := s.Image("app", "amd64", []int{1000}, "v"), s.Image("app", "amd64", []int{2000}, "synced")
		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"synced"}})
		c.synced(0, repo)
		c.operate(0, http.StatusOK, http.MethodPut, "policy", fmt.Appendf(nil, "syncs: []\npins: [{zone: %s, repo: %s, tag: v}]\n", defaultZone, repo)...)
		c.awaitPinComplete(2)

		s.Break(registrytest.Fault{Down: true})
		c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte("pins: []\n")...)
		c.nodes[0].crash()
		c.restart(0)
		if err := c.linksAre(true, repo, pinned)(); err != nil {
			t.Errorf("released while the upstream is down: %v", err)
		}
		s.Break(registrytest.Fault{})
		c.await("the release", c.linksAre(false, repo, pinned))
		if err := c.linksAre(true, repo, synced)(); err != nil {
			t.Error(err)
		}
	})
}

// TestMovedTagIsReleased: the old image of a pinned tag loses its links, except for the layers
// that the new image shares.
func TestMovedTagIsReleased(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Second })
		repo, images := s.Host+"/app", newLayeredImages(s, "app")
		old, oldBlobs := images.put("amd64", "v")
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: repo, Tag: "v"})
		c.awaitPinComplete(3)
		next, nextBlobs := images.put("amd64", "v")
		c.await("the tag to move", func() error {
			return errors.Join(c.pullMirrored(0, asNamed(s.Host, "app"), "v", next.Digest), c.tagged(repo, "v", next.Digest))
		})
		c.await("the release of "+old.Digest.String(), func() error {
			for _, d := range slices.Concat(oldBlobs, nextBlobs) {
				if _, err := c.nodes[0].catalog.BlobHere(repo, d); (err == nil) != slices.Contains(nextBlobs, d) {
					return fmt.Errorf("%s: linked is %v", d, err == nil)
				}
			}
			return nil
		})
		c.awaitPinComplete(3)
	})
}

// An image that a sync copied stays, also if a pinned tag is the last to leave it.
func TestOlderSyncedImageOutlivesPinnedTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Millisecond })
		repo, images := s.Host+"/app", newLayeredImages(s, "app")
		old, _ := images.put("amd64", "stable", "latest")
		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"stable"}})
		c.synced(0, repo)
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: repo, Tag: "latest"})
		c.awaitPinComplete(3)
		next, _ := images.put("amd64", "stable", "latest")
		for _, tag := range []string{"stable", "latest"} {
			c.await("the tag to move", func() error {
				return errors.Join(c.pullMirrored(0, asNamed(s.Host, "app"), tag, next.Digest), c.tagged(repo, tag, next.Digest))
			})
		}
		c.unpin(0, admin.Pin{Zone: defaultZone, Repo: repo, Tag: "latest"})
		if err := c.nodes[0].mirror.ReleaseUnrequired(t.Context(), repo); err != nil && !errors.Is(err, mirror.ErrReleaseNotDue) {
			t.Fatal(err)
		}
		if err := c.linksAre(true, repo, old, next)(); err != nil {
			t.Error(err)
		}
	})
}

// The part of a pinned tag's new image that has arrived stays linked while the rest is retried, and
// goes when the upstream names another image.
func TestStuckTagMoveKeepsItsLinks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Millisecond })
		repo, images := s.Host+"/app", newLayeredImages(s, "app")
		old, _ := images.put("amd64", "v")
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: repo, Tag: "v"})
		c.awaitPinComplete(3)
		config := s.Blob("app", v1.MediaTypeImageConfig, []byte(`{"os":"linux","architecture":"amd64"}`))
		absent := oci.Descriptor{MediaType: v1.MediaTypeImageLayerGzip, Digest: digest.FromString("absent"), Size: 6}
		broken := v1.Manifest{MediaType: oci.TypeImage, Config: config, Layers: []oci.Descriptor{absent}}
		broken.SchemaVersion = 2
		body, _ := json.Marshal(broken)
		s.Manifest("app", oci.TypeImage, body, "v")
		awaitLink := func(want bool) {
			c.await(fmt.Sprint("the new image's config to have a link: ", want), func() error {
				c.do(0, http.StatusOK, http.MethodHead, asNamed(s.Host, "app")("/manifests/v"), nil)
				if _, err := c.nodes[0].catalog.BlobHere(repo, config.Digest); (err == nil) != want {
					return fmt.Errorf("linked is %v", !want)
				}
				return nil
			})
		}
		awaitLink(true)
		if err := c.nodes[0].mirror.ReleaseUnrequired(t.Context(), repo); !errors.Is(err, mirror.ErrReleaseNotDue) {
			t.Errorf("release during the move: %v", err)
		}
		if _, err := c.nodes[0].catalog.BlobHere(repo, config.Digest); err != nil {
			t.Error(err)
		}
		s.Tag("app", "v", old.Digest)
		awaitLink(false)
		c.awaitPinComplete(3)
	})
}

// An image that the upstream has deleted outlives its pin, because the mesh has the last copy.
func TestReleaseKeepsWhatUpstreamLacks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		pin := admin.Pin{Zone: defaultZone, Repo: s.Host + "/app", Tag: "v"}
		image, blobs := newLayeredImages(s, "app").put("amd64", "v")
		c.pin(0, pin)
		c.awaitPinComplete(3)
		s.Break(registrytest.Fault{Status: http.StatusNotFound, On: []string{"blobs"}})
		c.unpin(0, pin)
		c.await("permanent links", func() error {
			for _, d := range blobs {
				if kind, err := c.nodes[0].catalog.LinkKind(pin.Repo, d); kind != metadata.LinkPermanent {
					return fmt.Errorf("%s: kind %d, %v", d, kind, err)
				}
			}
			return c.linksAre(true, pin.Repo, image)()
		})
	})
}

// Links from before an upgrade stay until their pin is removed. Those of a removed sync stay even then.
func TestLinksFromBeforeUpgrade(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, atLevel(6))
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		pinned, synced := s.Image("app", "amd64", []int{1000}, "v"), s.Image("app", "amd64", []int{2000}, "synced")
		later := s.Image("app", "amd64", []int{3000}, "later")
		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"synced"}})
		c.synced(0, repo)
		c.operate(0, http.StatusOK, http.MethodPut, "policy", fmt.Appendf(nil, "syncs: []\npins: [{zone: %s, repo: %s, tag: v}]\n", defaultZone, repo)...)
		c.awaitPinComplete(2)
		c.upgradeAll()

		for _, step := range []struct {
			tag      string
			released oci.Descriptor
			kept     []oci.Descriptor
		}{{"later", later, []oci.Descriptor{pinned, synced}}, {"v", pinned, []oci.Descriptor{synced}}} {
			pin := admin.Pin{Zone: defaultZone, Repo: repo, Tag: step.tag}
			c.pin(0, pin)
			c.await("the links of "+step.tag, c.linksAre(true, repo, step.released))
			c.unpin(0, pin)
			c.await("the release of "+step.tag, c.linksAre(false, repo, step.released))
			if err := c.linksAre(true, repo, step.kept...)(); err != nil {
				t.Error(err)
			}
		}
	})
}

// layeredImages makes images in one repository of an upstream. All share a base layer.
type layeredImages struct {
	upstream *registrytest.Server
	name     string
	count    int
}

func newLayeredImages(s *registrytest.Server, name string) *layeredImages {
	return &layeredImages{upstream: s, name: name}
}

// put adds a new image, and returns it with its config, base layer and own layer.
func (l *layeredImages) put(architecture string, tags ...string) (image oci.Descriptor, blobs []digest.Digest) {
	l.count++
	m := v1.Manifest{
		MediaType: oci.TypeImage,
		Config:    l.upstream.Blob(l.name, v1.MediaTypeImageConfig, fmt.Appendf(nil, `{"os":"linux","architecture":%q,"author":"%s %d"}`, architecture, l.name, l.count)),
		Layers: []oci.Descriptor{
			l.upstream.Blob(l.name, v1.MediaTypeImageLayerGzip, []byte("base")),
			l.upstream.Blob(l.name, v1.MediaTypeImageLayerGzip, fmt.Appendf(nil, "%s %d", l.name, l.count)),
		},
	}
	m.SchemaVersion = 2
	body, _ := json.Marshal(m)
	image = l.upstream.Manifest(l.name, oci.TypeImage, body, tags...)
	image.Platform = &v1.Platform{OS: "linux", Architecture: architecture}
	return image, []digest.Digest{m.Config.Digest, m.Layers[0].Digest, m.Layers[1].Digest}
}
