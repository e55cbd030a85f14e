package node

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// recallImage is "flotilla block add --rollback". It fails if the dry run makes another plan.
func (c *cluster) recallImage(repo string, img image) admin.BlockChange {
	c.t.Helper()
	request := admin.NewBlock{Repository: repo, Digest: img.digest, Reason: blockReason, DryRun: true}
	preview, previewErr := c.webhookClient(0).AddBlock(c.t.Context(), request)
	request.DryRun = false
	done, err := c.webhookClient(0).AddBlock(c.t.Context(), request)
	if previewErr != nil || err != nil || !reflect.DeepEqual(preview.Tags, done.Tags) || !slices.Equal(preview.Together, done.Together) {
		c.t.Fatalf("the dry run says %+v, %v, and the block %+v, %v", preview, previewErr, done, err)
	}
	for _, b := range done.Tags {
		if !b.CanRollBack() {
			continue
		}
		move := admin.Rollback{Repository: b.Repository, Tag: b.Tag, From: b.Digest, To: b.LastComplete, Plan: b.Plan}
		if err := c.webhookClient(0).RollBack(c.t.Context(), move); err != nil {
			c.t.Fatal(err)
		}
	}
	return done
}

func TestRecallReturnsAWholeReleaseToAPausedShop(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable","together":true}`)
		shop := h.newShop(1)
		till := []image{newImage(100), newImage(100)}
		pay := []image{newImage(100), newImage(100)}
		for i := range till {
			h.publish("pos/till", "next", till[i])
			h.publish("pos/pay", "next", pay[i])
			h.administer(http.MethodPost, "tags/batch",
				`{"tags":[{"repository":"pos/till","image":"next","tag":"stable"},{"repository":"pos/pay","image":"next","tag":"stable"}]}`)
			h.awaitShop(admin.SiteComplete, "", till[i])
		}
		kept, err := h.nodes[0].retention.ExplainImage(t.Context(), "pos/pay", pay[0].digest)
		if !slices.Contains(kept.Reasons, "previous image of the pinned tag stable") {
			t.Errorf("inspect says %+v, %v", kept, err)
		}
		h.administer(http.MethodPost, "site-pause?site=shop-*", "")
		if done := h.recallImage("pos/till", till[1]); len(done.Together) != 1 {
			t.Errorf("only pos/pay:stable returns with it: %+v", done)
		}
		shop.await("the rollback", func() error { return shop.tryPull(0, "pos/till", "stable", till[0]) })
		shop.pull(0, "pos/pay", "stable", pay[0])
	})
}

func TestRecallReachesATagThatAShopHasOnlyCached(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, good, bad := newHeadOffice(t), newImage(100), newImage(100)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/pay"}`)
		h.publish("pos/pay", "stable", good)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", good)
		h.publish("pos/till", "latest", good)
		h.publish("pos/till", "latest", bad)
		shop.pull(0, "pos/till", "latest", bad)
		cached := time.Now()
		h.recallImage("pos/till", bad)
		shop.await("the rollback", func() error { return shop.tryPull(0, "pos/till", "latest", good) })
		if waited := time.Since(cached); waited > 15*time.Second {
			t.Errorf("the shop refused the tag for %v", waited)
		}
	})
}

func TestRecallOffersNoImageThatARuleRefuses(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		bad := newImage(100)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		h.publish("pos/till", "stable", newImage(100))
		h.publish("pos/till", "stable", bad)
		key, err := x509.MarshalPKIXPublicKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public())
		if err != nil {
			t.Fatal(err)
		}
		const document = `{signers: [{name: release, keys: %q}], require: [{repositories: ["pos/**"], tags: [stable], signedBy: release}]}`
		h.applyDocument(fmt.Sprintf(document, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: key})))
		tag := h.recallImage("pos/till", bad).Tags[0]
		if tag.CanRollBack() || !strings.Contains(tag.Remark, "needs a signature") || tag.Sites != "shop-*" {
			t.Errorf("the plan is %+v", tag)
		}
	})
}

func TestRecallHoldsMirroredTagsUntilTheUpstreamMoves(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const checkAfter = 2 * time.Second
		h := newHeadOffice(t)
		h.applyDocument(`anonymous: {pull: ["**"]}`)
		origin := h.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = checkAfter })
		all := origin.Host + "/**"
		h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-*","repo":%q,"tag":"1","together":true}`, all))
		awaitTag := func(name string, img image) {
			h.await("the tag of "+name, func() error {
				err := h.tryPull(0, origin.Host+"/"+name, "1", img)
				if stored, _ := h.nodes[0].catalog.TagHere(origin.Host+"/"+name, "1"); err == nil && stored.Digest != img.digest {
					err = fmt.Errorf("it names %s", stored.Digest)
				}
				return err
			})
		}
		release := func(name string) image {
			img := newImage(100)
			for _, blob := range img.blobs {
				origin.Blob(name, "application/octet-stream", blob)
			}
			origin.Manifest(name, oci.TypeImage, img.manifest, "1")
			awaitTag(name, img)
			return img
		}
		goodDB := release("db")
		goodCache := release("cache")
		newCache := release("cache")
		badDB := release("db")
		expectReturned := func() {
			t.Helper()
			h.pull(0, origin.Host+"/db", "1", goodDB)
			h.pull(0, origin.Host+"/cache", "1", goodCache)
		}
		h.recallImage(origin.Host+"/db", badDB)
		expectReturned()
		time.Sleep(2 * checkAfter)
		expectReturned()
		h.sync(0, admin.Sync{Repo: all})
		if status := h.synced(0, all); status.State != admin.SyncCurrent {
			t.Errorf("the sync is %+v", status)
		}
		expectReturned()

		release("db")
		h.administer(http.MethodDelete, "blocks?digest="+badDB.digest.String(), "")
		awaitTag("cache", newCache)
	})
}

func TestRemovingABlockNamesTheTagsThatStay(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/till","tag":"stable"}`)
		bad := newImage(100)
		h.publish("pos/till", "stable", newImage(100))
		h.publish("pos/till", "stable", bad)
		h.recallImage("pos/till", bad)
		done, err := h.nodes[0].blocks.RemoveBlock(t.Context(), "root", bad.digest)
		if err != nil || !strings.Contains(fmt.Sprint(done.Warnings), "sites keep the earlier images of pos/till:stable") {
			t.Errorf("the warnings are %q: %v", done.Warnings, err)
		}
	})
}

func TestRecallAsksTheUpstreamForUncachedLayers(t *testing.T) {
	t.Parallel()
	for _, isDown := range []bool{false, true} {
		t.Run(fmt.Sprint("down ", isDown), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1)
				origin := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Nanosecond })
				repo := origin.Host + "/db"
				var current image
				for _, size := range []int{100, 200} {
					current.digest = origin.Image("db", "amd64", []int{size}, "1").Digest
					c.await("the move of the tag", func() error {
						_, err := c.nodes[0].mirror.FetchManifest(t.Context(), repo, oci.Reference{Tag: "1"})
						if stored, _ := c.nodes[0].catalog.TagHere(repo, "1"); stored.Digest != current.digest {
							return fmt.Errorf("it names %s: %v", stored.Digest, err)
						}
						return nil
					})
				}
				origin.Break(registrytest.Fault{Down: isDown})
				if tag := c.recallImage(repo, current).Tags[0]; tag.CanRollBack() == isDown {
					t.Errorf("the plan is %+v", tag)
				}
			})
		})
	}
}

// releaseTogether moves the tag stable of the repositories to new images in one step.
func (h *headOffice) releaseTogether(repos ...string) (images []image) {
	var moves []string
	for _, repo := range repos {
		img := newImage(100)
		h.publish(repo, "next", img)
		images = append(images, img)
		moves = append(moves, fmt.Sprintf(`{"repository":%q,"image":"next","tag":"stable"}`, repo))
	}
	h.administer(http.MethodPost, "tags/batch", `{"tags":[`+strings.Join(moves, ",")+`]}`)
	return images
}

func TestARecallReachesTheSitesOfASite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const pin = `{"site":"*","repo":"pos/**","tag":"stable","together":true}`
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", pin)
		good := h.releaseTogether("pos/till")[0]
		bad := h.releaseTogether("pos/till", "pos/menu")
		region := &headOffice{cluster: h.newShop(1)}
		shop := newCluster(t, 1, region.inviteSite())
		region.administer(http.MethodPost, "site-pins", pin)
		region.awaitShop(admin.SiteComplete, "", bad[1])
		for _, centre := range []*headOffice{h, region} {
			centre.closeWindow()
			centre.administer(http.MethodPost, "site-pause?site=*", "")
		}
		region.blockTill(newImage(100).digest)
		region.awaitUnconfirmed()
		shop.nodes[0].Stop()

		h.recallMenu(bad[1])
		h.awaitShop(admin.SiteComplete, "", good)
		h.awaitUnconfirmed("shop-1")
		region.awaitUnconfirmed("shop-1")
		shop.restart(0)
		h.awaitUnconfirmed()
		shop.do(0, http.StatusForbidden, http.MethodGet, "/v2/pos/menu/manifests/stable", nil)
		shop.await("the rollback", func() error { return shop.tryPull(0, "pos/till", "stable", good) })
		if list, err := region.webhookClient(0).Blocks(t.Context()); err != nil || len(list.Blocks) != 2 || list.Blocks[1].From != "centre" {
			t.Errorf("the region must list each block once: %+v, %v", list, err)
		}

		t.Log("only the top centre can lift its block, and the region's own stays")
		region.operate(0, http.StatusForbidden, http.MethodDelete, "blocks?digest="+bad[1].digest.String())
		h.administer(http.MethodDelete, "blocks?digest="+bad[1].digest.String(), "")
		shop.await("the lift", func() error { return shop.tryPull(0, "pos/menu", "stable", bad[1]) })
		if n := shop.nodes[0].blocks.CountBlocks(); n != 1 {
			t.Errorf("the shop has %d blocks", n)
		}
	})
}

func TestAnEarlierVersionCrossesOutsideTheWindow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","newest":1}`)
		good := newImage(300 << 10) // more than an attachment may have there
		bad := newImage(100)
		h.publish("pos/till", "v1", good)
		h.publish("pos/till", "v2", bad)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", bad)
		h.closeWindow()
		h.blockTill(bad.digest)
		h.awaitShop(admin.SiteComplete, "", good)
		if status := shop.awaitEdgeState(0, admin.SiteComplete); status.Report.BytesToday < 300<<10 {
			t.Errorf("the copy does not count against the budget: %+v", status)
		}
		h.nodes[0].Stop()
		shop.pull(0, "pos/till", "v1", good)
	})
}
