package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// addDistantUpstream mirrors a registry as up.example, which is 50 ms from every node.
func (m distantMesh) addDistantUpstream() *registrytest.Server {
	upstream := m.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = "up.example" })
	for _, cfg := range m.cfgs {
		simnet.Of(m.t).Delay(cfg.Name, "", 25*time.Millisecond)
	}
	return upstream
}

// pollUntilNil is await for a job that may take longer than a test's usual patience.
func pollUntilNil(check func() error) error {
	deadline := time.Now().Add(10 * time.Minute)
	for {
		if err := check(); err == nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func layerSizes(count int) (sizes []int) {
	for i := range count {
		sizes = append(sizes, 1000+i)
	}
	return sizes
}

// expectOneDownloadEach fails the test if the upstream has sent a blob more than once.
func expectOneDownloadEach(t *testing.T, upstream *registrytest.Server) {
	t.Helper()
	for d, times := range upstream.Counts().Sent {
		if times > 1 {
			t.Errorf("the upstream has sent %s %v times; want once", d, times)
		}
	}
}

func TestImagesOfAPinnedListShareRoundTrips(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const repos = 12
		m := newDistantMesh(t)
		upstream := m.addDistantUpstream()
		images := map[string]oci.Descriptor{}
		var names []string
		for i := range repos {
			repo := fmt.Sprint("app", i)
			images["up.example/"+repo] = upstream.Image(repo, "amd64", layerSizes(1), "v1")
			names = append(names, "up.example/"+repo+":v1")
		}
		awaitLinks := func(isLinked bool) error {
			for repo, img := range images {
				if err := pollUntilNil(m.linksAre(isLinked, repo, img)); err != nil {
					return err
				}
			}
			return nil
		}

		pin := admin.Pin{Zone: "b", List: "shop", Names: admin.NameList(strings.Join(names, "\n"))}
		m.expectRoundTrips("a pin of a list", 40, func() error {
			m.pin(1, pin)
			return awaitLinks(true)
		})
		expectOneDownloadEach(t, upstream)

		time.Sleep(10 * time.Second) // the releases that the pin's own manifests have caused end
		m.expectRoundTrips("the release of its repositories", 25, func() error {
			if _, err := m.operator.RemovePin(t.Context(), pin); err != nil {
				return err
			}
			return awaitLinks(false)
		})
	})
}

// awaitInZone returns once zone has all blobs of the tag v1 of repo.
func (m distantMesh) awaitInZone(zone, repo string) error {
	return pollUntilNil(func() error {
		found, err := m.operator.Where(m.t.Context(), client.ImageQuery{Repo: repo, Ref: "v1"})
		if missing := found.MissingAt(zone); err == nil && len(missing) > 0 {
			return fmt.Errorf("zone %s lacks %d blobs", zone, len(missing))
		}
		return err
	})
}

// pullFirstLayer pulls the tag v1 of repo like a client that has all other layers, and waits until the mesh has those.
func (m distantMesh) pullFirstLayer(repo string) error {
	body := m.do(1, http.StatusOK, http.MethodGet, "/v2/"+repo+"/manifests/v1", nil).body
	manifest, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
	if err != nil {
		return err
	}

	m.do(1, http.StatusOK, http.MethodGet, "/v2/"+repo+"/blobs/"+manifest.Blobs[1].Digest.String(), nil)
	return pollUntilNil(func() error {
		for _, b := range manifest.Blobs {
			if len(m.holders(b.Digest, m.others())) == 0 {
				return fmt.Errorf("no node has %s", b.Digest)
			}
		}
		return nil
	})
}

func TestLayersOfAMirroredImageShareRoundTrips(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const repo = "up.example/app"
		m := newDistantMesh(t)
		upstream := m.addDistantUpstream()
		img := upstream.Image("app", "amd64", layerSizes(60), "v1")

		m.expectRoundTrips("the completion of a pulled image", 36, func() error { return m.pullFirstLayer(repo) })
		m.expectRoundTrips("its fetch into a zone", 24, func() error {
			if err := m.operator.Prefetch(t.Context(), client.ImageQuery{Repo: repo, Ref: "v1", Zone: "c"}); err != nil {
				return err
			}
			return m.awaitInZone("c", repo)
		})
		expectOneDownloadEach(t, upstream)

		m.expectRoundTrips("its take-over", 40, func() error {
			if _, err := m.operator.TakeOver(t.Context(), "up.example", true); err != nil {
				return err
			}
			return pollUntilNil(m.linksAre(true, repo, img))
		})
	})
}
