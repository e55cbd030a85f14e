package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// newLinuxIndex returns an index of images for linux/amd64 and linux/arm64.
func newLinuxIndex(amd, arm image) image {
	entry := func(img image, architecture string) string {
		return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":%q}}`, oci.TypeImage, img.digest, len(img.manifest), architecture)
	}
	body := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s,%s]}`, oci.TypeIndex, entry(amd, "amd64"), entry(arm, "arm64"))
	return image{manifest: body, digest: digest.FromBytes(body)}
}

func (h *headOffice) publishIndex(repo, tag string, index image) {
	h.t.Helper()
	h.do(0, http.StatusCreated, http.MethodPut, "/v2/"+repo+"/manifests/"+tag, index.manifest, "Authorization", ciLogin, "Content-Type", oci.TypeIndex)
}

func (img image) largestBlob() digest.Digest {
	return slices.MaxFunc(slices.Collect(maps.Keys(img.blobs)), func(a, b digest.Digest) int { return len(img.blobs[a]) - len(img.blobs[b]) })
}

func TestTagWaitsForTheSecondZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, steady, func(cfg *Config) { cfg.Zone = "a" })
		c.add(steady, func(cfg *Config) { cfg.Zone = "b" })
		c.awaitUp()
		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=zone")
		for name, setTag := range map[string]func(img image){
			"tag": func(image) { c.operate(0, http.StatusOK, http.MethodPut, "tags?repo=app&ref=next&tag=prod") },
			"batch": func(image) {
				c.operate(0, http.StatusOK, http.MethodPost, "tags/batch", []byte(`{"tags":[{"repository":"app","image":"next","tag":"prod"}]}`)...)
			},
			"site list": func(img image) {
				list := sitelist.List{Format: sitelist.Format, Centre: "centre/1", Index: 1, Images: []sitelist.Image{{Repo: "app", Tag: "listed", Digest: img.digest}}}
				list.Hash = list.ComputeHash()
				if result, err := c.nodes[0].siteLists.Apply(t.Context(), list, edge.ApplyOptions{Offline: true}); err != nil || len(result.Switched) != 1 {
					t.Fatalf("%+v, %v", result, err)
				}
			},
		} {
			img := newImage(1000)
			c.push(0, "app", "next", img)
			if err := os.Remove(c.blobFile(1, img.largestBlob())); err != nil {
				t.Fatal(err)
			}
			setTag(img)
			if !c.nodes[1].disk.Has(img.largestBlob()) {
				t.Errorf("%s: the tag was confirmed with a layer in one zone", name)
			}
		}
	})
}

func TestPinOfAnUncachedPlatformIsIncomplete(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		images := newLayeredImages(s, "app")
		amd, _ := images.put("amd64")
		arm, _ := images.put("arm64")
		index := s.Index("app", []oci.Descriptor{amd, arm})
		s.Tag("app", "v1", index.Digest)
		c.mustPull(s, "app", "v1", index.Digest)
		c.operate(0, http.StatusOK, http.MethodPut, "upstreams/offline?host="+s.Host)
		for platform, why := range map[string]string{"linux/arm64": "does not have the image for linux/arm64", "": "does not have the image for linux/arm64", "linux/s390x": "has no image for linux/s390x"} {
			pin := admin.Pin{Zone: defaultZone, Repo: s.Host + "/app", Tag: "v1", Platform: platform}
			c.pin(0, pin)
			c.awaitPinReason(why)
			c.unpin(0, pin)
		}
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: s.Host + "/app", Tag: "v1", Platform: "linux/amd64"})
		c.awaitPinComplete(3)
	})
}

func TestDeletedLayerShowsEverywhere(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		amd, arm := newImage(1000), newImage(1000)
		index := newLinuxIndex(amd, arm)
		signature := attachTo(index)
		for _, img := range []image{amd, arm, signature} {
			c.push(0, "app", img.digest.String(), img)
		}
		c.do(0, http.StatusCreated, http.MethodPut, "/v2/app/manifests/v1", index.manifest, "Content-Type", oci.TypeIndex)
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: "app", Tag: "v1"})
		for broken, img := range map[digest.Digest]image{index.digest: arm, signature.digest: signature} {
			c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/blobs/"+img.largestBlob().String(), nil)
			c.awaitPinReason("is missing the blob " + img.largestBlob().String())
			c.await("the warning", c.incompletePinIsReported(true))
			if list := c.operate(0, http.StatusOK, http.MethodGet, "broken").body; !bytes.Contains(list, []byte(broken)) {
				t.Errorf("the broken images are %s", list)
			}
			c.operate(0, http.StatusBadRequest, http.MethodPut, "tags?repo=app&tag=prod&ref="+broken.String())
			c.push(0, "app", img.digest.String(), img)
			c.awaitPinComplete(6)
		}
	})
}

func TestDeletedPartOfATaggedIndexIsNeverOK(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		amd, arm := newImage(1000), newImage(1000)
		index := newLinuxIndex(amd, arm)
		c.push(0, "app", amd.digest.String(), amd)
		c.push(0, "app", "1-arm64", arm)
		c.do(0, http.StatusCreated, http.MethodPut, "/v2/app/manifests/1", index.manifest, "Content-Type", oci.TypeIndex)
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: "app", Tag: "1"})
		wantDamage := func(isDamaged bool) {
			t.Helper()
			c.await("the health", func() error {
				s := c.nodes[0].Status(t.Context())
				hasWarning := slices.ContainsFunc(s.Warnings, func(w admin.Warning) bool { return w.Code == "images-broken" })
				if (s.Health != "ok") != isDamaged || s.IsMeshProblem != isDamaged || hasWarning != isDamaged {
					return fmt.Errorf("%s, with %+v", s.Health, s.Warnings)
				}
				return nil
			})
			if list := c.operate(0, http.StatusOK, http.MethodGet, "broken").body; bytes.Contains(list, []byte(index.digest)) != isDamaged {
				t.Errorf("the broken images are %s", list)
			}
		}

		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+arm.digest.String(), nil)
		wantDamage(true)
		c.awaitPinReason("does not have the image for linux/arm64")
		if tags := c.operate(0, http.StatusOK, http.MethodGet, "tags?repo=app").body; !bytes.Contains(tags, []byte(`"missingPlatforms":["linux/arm64"]`)) {
			t.Errorf("the tags are %s", tags)
		}
		c.push(0, "app", arm.digest.String(), arm)
		wantDamage(false)

		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/blobs/"+amd.largestBlob().String(), nil)
		wantDamage(true)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+index.digest.String(), nil)
		wantDamage(false)
		untagged := c.operate(0, http.StatusOK, http.MethodGet, "space/untagged?repo=app").body
		if !bytes.Contains(untagged, []byte(amd.digest)) || !bytes.Contains(untagged, []byte(arm.digest)) {
			t.Errorf("the platforms of the deleted index are not among %s", untagged)
		}
	})
}

func TestSyncIsBehindAfterALoss(t *testing.T) {
	t.Parallel()
	for _, witness := range []string{"scrub", "pull", "broken", "delete layer", "delete tag", "rm"} {
		t.Run(witness, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				testSyncAfterLoss(t, witness)
			})
		})
	}
}

func testSyncAfterLoss(t *testing.T, witness string) {
	c := newCluster(t, 1)
	s := c.outside(0, registrytest.Plain)
	img, _ := newLayeredImages(s, "app").put("amd64", "v1")
	repo := s.Host + "/app"
	c.sync(0, admin.Sync{Repo: repo})
	c.synced(0, repo)
	stored, _, err := metadata.NewLoader(c.nodes[0].catalog, repo, nil)(t.Context(), img.Digest)
	if err != nil {
		t.Fatal(err)
	}
	s.Break(registrytest.Fault{Down: true})
	c.nodes[0].Status(t.Context()) // makes the census check the new blobs now, while they exist
	layer := stored.Blobs[1].Digest
	switch {
	case witness == "scrub":
		c.corruptAndScrub(0, layer)
	case witness == "delete layer":
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/"+repo+"/blobs/"+layer.String(), nil)
	case witness == "delete tag":
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/"+repo+"/manifests/v1", nil)
	case witness == "rm":
		const request = `{"targets":[{"repository":%q,"tag":"v1"}],"plan":%q}`
		var preview admin.Deletion
		if err := json.Unmarshal(c.do(0, http.StatusOK, http.MethodPost, "/flotilla/v1/deletions", fmt.Appendf(nil, request, repo, "")).body, &preview); err != nil {
			t.Fatal(err)
		}
		if status := c.synced(0, repo); status.State != admin.SyncCurrent {
			t.Errorf("after a preview: %+v", status)
		}
		c.do(0, http.StatusOK, http.MethodPost, "/flotilla/v1/deletions", fmt.Appendf(nil, request, repo, preview.Plan))
	case os.Remove(c.blobFile(0, layer)) != nil:
		t.Fatal("the node has no file of the layer")
	case witness == "pull":
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/"+repo+"/blobs/"+layer.String(), nil)
	default:
		c.operate(0, http.StatusOK, http.MethodGet, "broken")
	}
	c.await("the sync to be behind", func() error {
		if status := c.synced(0, repo); status.State != admin.SyncBehind {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
	s.Break(registrytest.Fault{})
	if status := c.again(0, repo); status.State != admin.SyncCurrent || !c.nodes[0].disk.Has(layer) {
		t.Errorf("the layer was not copied again: %+v", status)
	}
}

// A zone that owns no blobs takes a link for a copy, unless it asks for a proof.
func TestSyncFromAZoneWithoutOwnersRepairsALoss(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, steady, func(cfg *Config) { cfg.Zone, cfg.NoOutside = "a", true })
		c.add(steady, func(cfg *Config) { cfg.Zone, cfg.Weight = "b", 0 })
		c.awaitUp()
		s := c.outside(0, registrytest.Plain)
		img, _ := newLayeredImages(s, "app").put("amd64", "v1")
		repo := s.Host + "/app"
		c.sync(0, admin.Sync{Repo: repo})
		c.synced(0, repo)
		stored, _, err := metadata.NewLoader(c.nodes[1].catalog, repo, nil)(t.Context(), img.Digest)
		if err != nil {
			t.Fatal(err)
		}
		layer := stored.Blobs[1].Digest
		for i, n := range c.nodes {
			if n.disk.Has(layer) {
				if err := os.Remove(c.blobFile(i, layer)); err != nil {
					t.Fatal(err)
				}
			}
		}
		if err := c.nodes[0].mirror.OnLoss(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		if status := c.again(0, repo); status.State == admin.SyncCurrent && !c.nodes[0].disk.Has(layer) {
			t.Errorf("the sync is current without the layer: %+v", status)
		}
		c.await("the layer to return", func() error {
			if !c.nodes[0].disk.Has(layer) {
				return errors.New("it is missing")
			}
			return nil
		})
	})
}

func TestSyncRunsAgainAfterALossDuringItsRun(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		newLayeredImages(s, "app").put("amd64", "v1")
		repo, release := s.Host+"/app", make(chan struct{})
		s.Break(registrytest.Fault{On: []string{"referrers"}, Hold: release})
		c.sync(0, admin.Sync{Repo: repo})
		var first admin.SyncStatus
		c.await("the run to begin", func() (err error) {
			if first, err = c.syncStatus(0, repo); err == nil && first.Began.IsZero() {
				err = fmt.Errorf("%+v", first)
			}
			return err
		})
		err := c.nodes[0].mirror.OnLoss(t.Context(), []string{repo})
		close(release)
		if err != nil {
			t.Fatal(err)
		}
		if status := c.synced(0, repo); status.State != admin.SyncCurrent || !status.Began.After(first.Began) {
			t.Errorf("the run that began at %v, before the loss, has the last word: %+v", first.Began, status)
		}
	})
}

func TestSiteReportsAndRepairsALostLayer(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, img := newHeadOffice(t), newImage(1000)
		h.publish("pos/till", "stable", img)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)
		h.corruptAndScrub(0, img.largestBlob()) // so that the shop cannot repair it yet
		shop.corruptAndScrub(0, img.largestBlob())
		h.awaitShop(admin.SiteFailing, sitelist.ReasonMissingAtCentre, img)
		h.publish("pos/till", "stable", img)
		h.awaitShop(admin.SiteComplete, "", img)
		h.expectLocalPull(shop, "pos/till", "stable", img)
	})
}

func TestSiteKeepsItsPlatform(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, amd, arm := newHeadOffice(t), newImage(1000), newImage(1000)
		index := newLinuxIndex(amd, arm)
		h.publish("pos/till", arm.digest.String(), arm)
		h.publishIndex("pos/till", "stable", index)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable","platforms":["linux/arm64"]}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", index)
		h.publish("pos/till", "stable", amd)
		h.awaitShop(admin.SiteFailing, sitelist.ReasonMissingAtCentre, amd)
		if status := shop.awaitEdgeState(0, admin.EdgeFailing); !strings.Contains(status.Problem, "linux/amd64 only") || shop.nodes[0].disk.Has(amd.largestBlob()) {
			t.Errorf("the layer was copied, or the cause is not named: %s", status.Problem)
		}
		h.expectLocalPull(shop, "pos/till", "stable", index)
	})
}

// withForeignLayer returns img with a non-distributable layer, and the same image without that layer's bytes.
func withForeignLayer(img image) (whole, withoutLayer image) {
	img.manifest = bytes.Replace(img.manifest, []byte(v1.MediaTypeImageLayerGzip+`"`),
		[]byte(`application/vnd.docker.image.rootfs.foreign.diff.tar.gzip","urls":["https://example.com/layer"]`), 1)
	img.digest = digest.FromBytes(img.manifest)
	withoutLayer = image{maps.Clone(img.blobs), img.manifest, img.digest}
	delete(withoutLayer.blobs, img.largestBlob())
	return img, withoutLayer
}

func TestSiteHoldsAllThatItsCentreHas(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		windows, _ := withForeignLayer(newImage(1000))
		amd, arm := newImage(1000), newImage(1000)
		h.publish("pos/multi", amd.digest.String(), amd)
		h.publishIndex("pos/multi", "stable", newLinuxIndex(amd, arm))
		late, early := withForeignLayer(newImage(1000))
		h.publish("pos/windows", "stable", windows)
		h.publish("pos/late", "stable", early)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", windows)
		h.expectLocalPull(shop, "pos/windows", "stable", windows)
		if details := h.administer(http.MethodGet, "sites/shop-1", ""); !bytes.Contains(details, []byte(`"sparse":[{"repo":"pos/multi","tag":"stable"}]`)) {
			t.Errorf("the absent platform does not show: %s", details)
		}
		for repo, isSparse := range map[string]bool{"pos/multi": true, "pos/windows": false} {
			if found := h.administer(http.MethodGet, "site-where?site=*&ref=stable&repo="+repo, ""); bytes.Contains(found, []byte(`"sparse":true`)) != isSparse {
				t.Errorf("%s: sparse should be %v: %s", repo, isSparse, found)
			}
		}

		h.publish("pos/multi", arm.digest.String(), arm)
		h.publish("pos/late", "stable", late)
		h.awaitShop(admin.SiteComplete, "", late)
		h.expectLocalPull(shop, "pos/multi", arm.digest.String(), arm)
		h.expectLocalPull(shop, "pos/late", "stable", late)
	})
}

func TestListsUnderstandShortNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, img := newCluster(t, 1), newImage(1000)
		c.outside(0, registrytest.DockerHub, func(u *admin.Upstream) { u.Offline = true })
		c.push(0, "docker.io/alpine", "3", img)
		c.corruptAndScrub(0, img.largestBlob())
		for _, list := range []string{"images", "history", "space", "broken"} {
			if body := c.operate(0, http.StatusOK, http.MethodGet, list+"?repo=docker.io/alpine").body; !bytes.Contains(body, []byte("docker.io/library/alpine")) {
				t.Errorf("%s: %s", list, body)
			}
		}
	})
}
