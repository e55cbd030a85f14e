package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

const farRoundTrip = 100 * time.Millisecond

// farUpstream starts a fake registry that is farRoundTrip away from node 0, and adds it as an upstream.
func (c *cluster) farUpstream(t *testing.T) *registrytest.Server {
	t.Helper()
	s, err := registrytest.StartOn(network.New(simnet.Of(t).Host("far")), registrytest.Plain, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	simnet.Of(t).Delay("n0", "far", farRoundTrip/2)
	c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL})
	return s
}

// addIndex adds an index of so many platforms, and returns their images.
func addIndex(s *registrytest.Server, name, tag string, platforms int) (images []oci.Descriptor) {
	for i := range platforms {
		images = append(images, s.Image(name, fmt.Sprint(tag, "-", i), nil))
	}
	s.Index(name, images, tag)
	return images
}

func TestSyncPaysNoRoundTripForEachItem(t *testing.T) {
	t.Parallel()
	const items = 30
	for name, fill := range map[string]func(s *registrytest.Server){
		"tags": func(s *registrytest.Server) {
			for i := range items {
				s.Image("app", "amd64", []int{i}, fmt.Sprint("v", i))
			}
		},
		"repositories": func(s *registrytest.Server) {
			for i := range items {
				s.Image(fmt.Sprint("app", i), "amd64", []int{i}, "v")
			}
		},
		"layers": func(s *registrytest.Server) { s.Image("app", "amd64", make([]int, 2*items), "v") },
		"signed platforms": func(s *registrytest.Server) {
			for _, image := range addIndex(s, "app", "v", 20) {
				s.Referrer("app", "application/signature", image)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newCluster(t, 1)
				s := c.farUpstream(t)
				fill(s)
				repo := s.Host + "/**"

				c.sync(0, admin.Sync{Repo: repo})
				first := c.synced(0, repo)
				once(t, s)
				next := c.again(0, repo)

				for _, run := range []admin.SyncStatus{first, next} {
					roundTrips := run.Ended.Sub(run.Began) / farRoundTrip
					if run.State != admin.SyncCurrent || roundTrips > 18 {
						t.Errorf("a run took %d round trips, want at most 18: %+v", roundTrips, run)
					}
				}
			})
		})
	}
}

func TestSyncAsksOnceForAnAbsentReferrersAPI(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		s.Break(registrytest.Fault{Status: http.StatusNotFound, WebPage: true, On: []string{"referrers"}})
		const tags = 10
		var image oci.Descriptor
		for i := range tags {
			image = s.Image("app", "amd64", []int{i}, fmt.Sprint("v", i))
		}
		repo := s.Host + "/app"
		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"v*"}})
		c.synced(0, repo)

		s.Reset()
		c.again(0, repo)
		if got := s.Counts().Requests; got["GET referrers"] != 1 || got["HEAD manifests"] != tags {
			t.Errorf("a run with nothing new sent %v, want one request for referrers and one HEAD for each tag", got)
		}

		signature := s.Referrer("app", "application/signature", image)
		c.again(0, repo)
		if _, err := c.nodes[0].catalog.ManifestHere(repo, signature.Digest); err != nil {
			t.Errorf("a later signature under the referrers tag was not copied: %v", err)
		}

		// Some registries have the API, and answer a registry's 404 for an image without referrers.
		s.Break(registrytest.Fault{Status: http.StatusNotFound, On: []string{"referrers"}})
		s.Reset()
		c.again(0, repo)
		if got := s.Counts().Requests["GET referrers"]; got < tags {
			t.Errorf("after a 404 for one image, %d of %d were asked for their referrers", got, tags)
		}
	})
}

func TestSyncAsksForReferrersWhileItResolvesAKnownTag(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.farUpstream(t)
		image := s.Image("app", "amd64", []int{1}, "v")
		repo := s.Host + "/app"
		c.sync(0, admin.Sync{Repo: repo})
		c.synced(0, repo)
		expectCopied := func(signature oci.Descriptor) {
			t.Helper()
			c.again(0, repo)
			if _, err := c.nodes[0].catalog.ManifestHere(repo, signature.Digest); err != nil {
				t.Errorf("a later signature was not copied: %v", err)
			}
		}

		c.again(0, repo) // opens the second connection
		s.Reset()
		run := c.again(0, repo)
		roundTrips := run.Ended.Sub(run.Began) / farRoundTrip
		if requests := s.Counts().Requests; roundTrips > 2 || requests["GET referrers"] != 1 {
			t.Errorf("a run with nothing new took %d round trips for %v, want 2, and one request for referrers", roundTrips, requests)
		}

		expectCopied(s.Referrer("app", "application/signature", image))

		// The early answer is about the tag's old image.
		next := s.Image("app", "amd64", []int{2}, "v")
		expectCopied(s.Referrer("app", "application/signature", next))
	})
}

func TestSyncSpendsAPullLimitOnWholeImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		hub := c.outside(0, registrytest.DockerHub)
		name := hub.Name("app")
		for i := range 40 {
			addIndex(hub, name, fmt.Sprint("v", i), 2)
		}
		hub.Pulls(40)

		c.sync(0, admin.Sync{Repo: "docker.io/app", Tags: []string{"v*"}})

		c.await("a sync that has copied several tags, and waits", func() error {
			got, err := c.syncStatus(0, hub.Host+"/"+name)
			if err == nil && (got.Moved < 6 || !strings.Contains(got.Why, "reserved for clients")) {
				err = fmt.Errorf("%+v", got)
			}
			return err
		})
		if n := len(hub.Counts().Pulls); n > 37 {
			t.Errorf("the sync has used %d of 40 pulls, want the last tenth left", n)
		}
	})
}

func TestSyncOutlastsABurstOfFailures(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.farUpstream(t)
		const tags = 15
		for i := range tags {
			s.Image("app", "amd64", []int{i}, fmt.Sprint("v", i))
		}
		s.Break(registrytest.Fault{Status: http.StatusServiceUnavailable, Times: tags - 5, On: []string{"manifests"}})
		repo := s.Host + "/app"

		c.sync(0, admin.Sync{Repo: repo})

		if got := c.synced(0, repo); got.State != admin.SyncCurrent || got.Moved != tags {
			t.Errorf("status %+v, want all tags copied in the same run", got)
		}
	})
}

func TestSyncKeepsPaceWithARateLimit(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.farUpstream(t)
		const tags = 20
		for i := range tags {
			s.Image("app", fmt.Sprint("arch", i), nil, fmt.Sprint("v", i))
		}
		s.LimitPullRate(5)
		repo := s.Host + "/app"

		c.sync(0, admin.Sync{Repo: repo})

		got := c.synced(0, repo)
		requests := s.Counts().Requests
		if got.State != admin.SyncCurrent || requests["GET manifests"] > 3*tags || got.Ended.Sub(got.Began) > time.Minute {
			t.Errorf("status %+v after the requests %v, want all tags within a minute, and few refusals", got, requests)
		}
	})
}

// TestSyncContinuesALongTagList: more lists are long than a run holds at once.
func TestSyncContinuesALongTagList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Harbor)
		const repositories = 3
		for i := range repositories {
			name := fmt.Sprint("library/app", i)
			image := s.Image(name, "amd64", nil, "z1")
			for j := range 2100 {
				s.Tag(name, fmt.Sprint("build-", j), image.Digest)
			}
		}
		user, password := s.Account()
		c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, Username: user, Password: password})
		repo := s.Host + "/**"

		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"z*"}})

		if got := c.synced(0, repo); got.State != admin.SyncCurrent || got.Moved != repositories {
			t.Errorf("status %+v, want the last tag of each list copied", got)
		}
	})
}
