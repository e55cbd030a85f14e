package node

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestPinFollowsUpstream: without any pull, a pattern gets new tags, moved tags, all platforms, and
// early and late signatures in both forms. All of it is served after the link is cut and the node restarts.
func TestPinFollowsUpstream(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Millisecond })
		repo, path, images := s.Host+"/apps/till", asNamed(s.Host, "apps/till"), newLayeredImages(s, "apps/till")
		first, _ := images.put("amd64", "v1")
		images.put("amd64", "nightly")
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: s.Host + "/apps/**", Tag: "v*"})
		c.awaitPinComplete(3)

		arm, _ := images.put("arm64")
		mips, _ := images.put("mips")
		index := s.Index("apps/till", []oci.Descriptor{arm, mips})
		ofChild, _ := images.put("unknown", dashed(mips.Digest)+".sig")
		referrer := s.Referrer("apps/till", "application/sbom", index)
		s.Tag("apps/till", "v2", first.Digest)
		s.Tag("apps/till", "v1", index.Digest)
		c.await("the tag to move", func() error { return c.tagged(repo, "v1", index.Digest) })
		if err := c.linksAre(true, repo, arm, mips, ofChild, referrer)(); err != nil {
			t.Errorf("the tag has moved before its image was complete: %v", err)
		}
		late, _ := images.put("unknown", dashed(index.Digest)+".att")
		c.awaitPinComplete(12) // five images of two blobs each, their base layer, and the referrer's blob

		s.Break(registrytest.Fault{Down: true})
		c.nodes[0].crash()
		c.restart(0)
		c.await("a complete pin with a warning", func() error {
			if got := c.pinStatus(0); !got.Holds || !strings.Contains(got.Warning, s.Host) {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
		err := errors.Join(
			c.pullMirrored(0, path, "v1", index.Digest), c.pullMirrored(0, path, "v2", first.Digest),
			c.pullManifest(0, path, mips.Digest), c.pullManifest(0, path, referrer.Digest),
			c.pullMirrored(0, path, dashed(mips.Digest)+".sig", ofChild.Digest), c.pullMirrored(0, path, dashed(index.Digest)+".att", late.Digest),
		)
		if a := c.do(0, http.StatusOK, http.MethodGet, path("/referrers/"+index.Digest.String()), nil); err != nil || !strings.Contains(string(a.body), referrer.Digest.String()) {
			t.Errorf("%v; referrers: %s", err, a.body)
		}
	})
}

// TestIncompletePinIsReported: the pin gives the reason, and the status, the first page and a metric
// point to it.
func TestIncompletePinIsReported(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.DockerHub, func(u *admin.Upstream) { u.CheckAfter = time.Millisecond })
		repo := s.Host + "/library/app"
		s.Image("library/app", "amd64", []int{1000}, "v1")
		s.Image("library/tool", "arm64", []int{2000}, "v1")
		for _, row := range []struct {
			pin   admin.Pin
			fault registrytest.Fault
			why   string
		}{
			{admin.Pin{Repo: "own/**"}, registrytest.Fault{}, "no image matches"},
			{admin.Pin{Repo: repo, Tag: "v*"}, registrytest.Fault{Status: http.StatusForbidden, On: []string{"tags"}}, "cannot list the tags of " + repo + " at the upstream: " + s.Host},
			{admin.Pin{Repo: repo, Tag: "w*"}, registrytest.Fault{}, "no image matches, here or at the upstream"},
			{admin.Pin{Repo: s.Host + "/**"}, registrytest.Fault{}, "pin each repository by its name"},
			// A check that was running when its pin was removed may have fetched app:v1 by now.
			{admin.Pin{Repo: s.Host + "/library/tool", Tag: "v1"}, registrytest.Fault{Status: http.StatusNotFound, On: []string{"blobs"}}, "could not copy blobs"},
		} {
			s.Break(row.fault)
			row.pin.Zone = defaultZone
			c.pin(0, row.pin)
			c.awaitPinReason(row.why)
			c.await("the reports of "+row.why, c.incompletePinIsReported(true))
			c.unpin(0, row.pin)
		}
		s.Break(registrytest.Fault{})
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: repo})
		c.awaitPinComplete(2)
		c.await("no report", c.incompletePinIsReported(false))

		s.Break(registrytest.Fault{Status: http.StatusUnauthorized})
		c.awaitPinReason(s.Host)
	})
}

// incompletePinIsReported returns a check of whether node 0 reports one incomplete pin everywhere, or nowhere.
func (c *cluster) incompletePinIsReported(want bool) func() error {
	const line = "1 pin is incomplete in zone default; see flotilla pin status"
	return func() error {
		page := c.do(0, http.StatusOK, http.MethodGet, "/", nil, "Accept", "text/html").body
		metrics := c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body
		got := []bool{
			slices.Contains(c.nodes[0].Status(c.t.Context()).Notes, line),
			strings.Contains(string(page), "1 pin is incomplete"),
			strings.Contains(string(metrics), "\nflotilla_pins_incomplete 1\n"),
		}
		if slices.Contains(got, !want) {
			return fmt.Errorf("in the status, the page and the metrics: %v", got)
		}
		return nil
	}
}

// TestSiteOfTwoSurvivesOne: with two copies, each machine of a site has the pinned images and their
// signatures, and serves them alone. An image that is only fetched comes with its signature too.
func TestSiteOfTwoSurvivesOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone, cfg.Replicas = "a", 1 })
		for range 2 {
			c.add(func(cfg *Config) { cfg.Zone, cfg.Weight, cfg.CacheSize = "b", 0, "0" })
		}
		pinned, fetched := map[string]image{}, newImage(1000)
		c.push(0, "tool", "v1", fetched)
		c.push(0, "tool", dashed(fetched.digest)+".sig", newImage(100))
		c.await("the fetched image and its signature in the zone", func() error {
			_, err := c.try(0, http.MethodPost, "/flotilla/v1/where?repo=tool&ref=v1&zone=b", nil)
			if zones := c.where(0, "tool", "v1&zone=b").Zones; err != nil || len(zones) != 2 || zones[1].Blobs != 4 || zones[1].Of != 4 {
				return fmt.Errorf("%+v, %v", zones, err)
			}
			return nil
		})

		c.pin(0, admin.Pin{Zone: "b", Repo: "app", Tag: "v*", Copies: 3})
		c.awaitPinReason("3 copies need as many members in zone b, but it has 2")
		c.pin(0, admin.Pin{Zone: "b", Repo: "app", Tag: "v*", Copies: 2})
		for _, tag := range []string{"v1", "v2"} {
			img := newImage(1000)
			for _, ref := range []string{tag, dashed(img.digest) + ".sig"} {
				c.push(0, "app", ref, img)
				pinned[ref], img = img, newImage(100)
			}
		}
		c.awaitPinComplete(8)
		for ref, img := range pinned {
			for d := range img.blobs {
				if at := c.holders(d, []int{1, 2}); len(at) != 2 {
					t.Errorf("a blob of %s is at %v", ref, at)
				}
			}
		}
		c.await("the last tag at the survivor", func() error { return c.nodes[2].catalog.Sync(t.Context()) })
		c.nodes[0].crash()
		c.nodes[1].crash()
		signatureTag := dashed(pinned["v2"].digest) + ".sig"
		c.pull(2, "app", signatureTag, pinned[signatureTag])
	})
}

// TestWhereAsksUpstream: a zone holds a mirrored image only with the signatures and the image that the
// upstream has now, and a fetch brings them. Without the upstream, that stays unconfirmed.
func TestWhereAsksUpstream(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Millisecond })
		repo, path, images := s.Host+"/app", asNamed(s.Host, "app"), newLayeredImages(s, "app")
		old, _ := images.put("amd64", "v")
		if err := c.pullMirrored(0, path, "v", old.Digest); err != nil {
			t.Fatal(err)
		}
		s.Referrer("app", "application/signature", old)
		c.await("the referrer to be missing", func() error {
			if z := c.where(0, repo, "v&zone=default").Zones[0]; z.Blobs != 3 || z.Of != 4 {
				return fmt.Errorf("%+v", z)
			}
			return nil
		})

		arm, _ := images.put("arm64")
		mips, _ := images.put("mips")
		index := s.Index("app", []oci.Descriptor{arm, mips}, "v")
		signature, _ := images.put("unknown", dashed(arm.Digest)+".sig")
		c.await("the moved tag to be unconfirmed", func() error {
			c.do(0, http.StatusAccepted, http.MethodPost, "/flotilla/v1/where?ref="+old.Digest.String()+"&zone=default&repo="+repo, nil)
			if w := c.where(0, repo, "v&zone=default"); w.Digest != old.Digest || !strings.Contains(w.Unconfirmed, "has moved") {
				return fmt.Errorf("%+v", w)
			}
			return nil
		})
		c.await("the new index, both platforms and the signature", func() error {
			c.do(0, http.StatusAccepted, http.MethodPost, "/flotilla/v1/where?ref=v&zone=default&repo="+repo, nil)
			if w := c.where(0, repo, "v&zone=default"); w.Digest != index.Digest || w.Zones[0].Blobs != 7 || w.Zones[0].Of != 7 || w.Unconfirmed != "" {
				return fmt.Errorf("%+v", w)
			}
			return nil
		})
		s.Break(registrytest.Fault{Down: true})
		if err := errors.Join(c.pullManifest(0, path, mips.Digest), c.pullMirrored(0, path, dashed(arm.Digest)+".sig", signature.Digest)); err != nil {
			t.Error(err)
		}
		c.await("no confirmation", func() error {
			if w := c.where(0, repo, "v&zone=default"); !strings.Contains(w.Unconfirmed, s.Host) {
				return fmt.Errorf("%+v", w)
			}
			return nil
		})
	})
}

// TestPinLeavesPullsToClients: a pin with more images than the upstream's pull limit stops before it is spent.
func TestPinLeavesPullsToClients(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.DockerHub)
		images := newLayeredImages(s, "library/app")
		for i := range 11 {
			images.put("amd64", fmt.Sprint("v", i))
		}
		other := s.Image("library/other", "amd64", []int{1000}, "v")
		s.Pulls(11)
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: s.Host + "/library/app"})
		c.awaitPinReason("the last tenth is reserved for clients")
		c.mustPull(s, "library/other", "v", other.Digest)
	})
}
