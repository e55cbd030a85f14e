package node

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// No site ever pulls these images, so only the pins can bring their layers.
func TestCentreHoldsWhatItPinsForAShip(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		c.addAnnAndCI()
		c.applyDocument(`{anonymous: {pull: ["**"]}, settings: {keepReleases: 1}}`)
		operator := c.webhookClient(0)
		rights := admin.SiteEdit{Allow: []string{s.Host + "/db", s.Host + "/app", s.Host + "/tool"}}
		if _, err := operator.AddSite(t.Context(), admin.NewSite{Name: "ship", SiteEdit: rights}); err != nil {
			t.Fatal(err)
		}
		cacheManifest := func(name, tag string) {
			c.do(0, http.StatusOK, http.MethodGet, asNamed(s.Host, name)("/manifests/"+tag), nil)
			time.Sleep(time.Second) // orders the tags
		}
		listed := s.Image("db", "amd64", []int{100}, "1")
		byDigest := s.Image("db", "amd64", []int{101})
		older := s.Image("app", "amd64", []int{102}, "v1")
		platforms := []oci.Descriptor{s.Image("app", "amd64", []int{103}), s.Image("app", "arm64", []int{104})}
		index := s.Index("app", platforms, "v2")
		allowed := s.Image("tool", "amd64", []int{105}, "stable")
		denied := s.Image("other", "amd64", []int{106}, "stable")
		cacheManifest("app", "v1")
		cacheManifest("tool", "stable")
		cacheManifest("other", "stable")
		c.applyDocument(fmt.Sprintf(`sitePins: [{site: ship, list: pods, names: "%[1]s/db:1\n%[1]s/db@%[2]s"},
  {site: ship, repo: %[1]s/app, newest: 1}, {site: ship, repo: "**", tag: stable}]`, s.Host, byDigest.Digest))
		c.await("the list", c.linksAre(true, s.Host+"/db", listed, byDigest))
		c.await("the newest tag", c.linksAre(true, s.Host+"/app", older))
		c.await("the pattern", c.linksAre(true, s.Host+"/tool", allowed))
		between := s.Image("app", "amd64", []int{107}, "v1b")
		cacheManifest("app", "v1b")
		c.await("the tag in between", c.linksAre(true, s.Host+"/app", between))
		cacheManifest("app", "v2")
		c.await("all platforms of the next tag", c.linksAre(true, s.Host+"/app", platforms...))
		c.await("the release of the older tag", c.linksAre(false, s.Host+"/app", older))
		c.await("the version for a recall", c.linksAre(true, s.Host+"/app", between))
		c.await("what the ship may not pull", c.linksAre(false, s.Host+"/other", denied))

		s.Break(registrytest.Fault{Down: true})
		_, err := operator.ExportBundle(t.Context(), admin.BundleRequest{Site: "ship"})
		if text := fmt.Sprint(err); strings.Count(text, "may lack signatures") != 2 || strings.Contains(text, "/db") {
			t.Errorf("got %v, want a refusal only for the two images of patterns, whose signatures no pin fetches", err)
		}

		archive, err := operator.ExportBundle(t.Context(), admin.BundleRequest{Site: "ship", AllowIncomplete: true})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, archive); errors.Join(err, archive.Close()) != nil {
			t.Fatal("the export without the upstream:", err)
		}
		restored := newCluster(t, 1)
		restored.restore(c.backup(0, "?blobs"))
		restored.expectMirrored(0, s, "db", "1", listed)
		restored.expectMirrored(0, s, "db", byDigest.Digest.String(), byDigest)
		restored.expectMirrored(0, s, "app", "v2", index)

		t.Log("a tag that the upstream deletes stays, a blocked one gives way, and a removed pin releases its images")
		s.Break(registrytest.Fault{})
		s.Tag("db", "1", "")
		time.Sleep(5 * time.Second) // several checks of the pin
		c.expectMirrored(0, s, "db", "1", listed)
		for _, bad := range []oci.Descriptor{index, between} {
			if _, err := operator.AddBlock(t.Context(), admin.NewBlock{Repository: s.Host + "/app", Digest: bad.Digest, Reason: "x"}); err != nil {
				t.Fatal(err)
			}
		}
		c.await("the newest tag that is not blocked", c.linksAre(true, s.Host+"/app", older))
		c.applyDocument(`sitePins: []`)
		c.await("the release", c.linksAre(false, s.Host+"/app", older))
	})
}

func TestStatusNamesWhatTheCentreLacksForSites(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // the pins are scanned for lost layers every ten minutes
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		db := s.Image("db", "amd64", []int{100}, "1")
		c.do(0, http.StatusOK, http.MethodGet, asNamed(s.Host, "db")("/manifests/1"), nil)
		s.Break(registrytest.Fault{Down: true})
		c.applyDocument(fmt.Sprintf(`sitePins: [{site: ship, repo: %s/db, tag: "1"}]`, s.Host))
		const warning = "1 mirrored image is pinned for sites, but incomplete at the centre"
		c.noted(0, warning, true)
		c.await("the image and the cause", func() error {
			status, err := c.webhookClient(0).PinStatus(t.Context())
			if len(status.Unheld) != 1 || status.Unheld[0].Digest != db.Digest || !strings.Contains(status.Unheld[0].Why, s.Host) {
				return fmt.Errorf("%+v, %v", status, err)
			}
			return nil
		})
		if page := c.readPage(http.StatusOK, "/pins"); !strings.Contains(page, "db:1 is incomplete at the centre") {
			t.Error(page)
		}
		s.Break(registrytest.Fault{})
		c.noted(0, warning, false)

		t.Log("a lost layer is named, and fetched again")
		s.Break(registrytest.Fault{Down: true})
		stored, _ := c.nodes[0].catalog.ManifestHere(s.Host+"/db", db.Digest)
		manifest, err := oci.ParseManifest(stored.MediaType, db.Digest, stored.Body)
		if err != nil {
			t.Fatal(err)
		}
		layer := manifest.Blobs[1].Digest
		c.corruptAndScrub(0, layer)
		c.heal("flotilla broken", []int{0}, func() error {
			if list := c.operate(0, http.StatusOK, http.MethodGet, "broken").body; !bytes.Contains(list, []byte(db.Digest)) {
				return errors.New(string(list))
			}
			return nil
		})
		s.Break(registrytest.Fault{})
		c.heal("the layer", []int{0}, func() error {
			if !c.nodes[0].disk.Has(layer) {
				return errors.New("it is missing")
			}
			return nil
		})
	})
}
