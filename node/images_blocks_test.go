package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// putIndexOf stores an index of one image in pos/till. Its digest depends on the tag.
func (c *cluster) putIndexOf(img image, tag string, status int, header ...string) digest.Digest {
	c.t.Helper()
	body := fmt.Appendf(nil, `{"schemaVersion":2,"annotations":{"tag":%q},"manifests":[{"mediaType":%q,"digest":%q,"size":%d}]}`, tag, v1.MediaTypeImageManifest, img.digest, len(img.manifest))
	c.do(0, status, http.MethodPut, "/v2/pos/till/manifests/"+tag, body, append(header, "Content-Type", v1.MediaTypeImageIndex)...)
	return digest.FromBytes(body)
}

func TestABlockReachesPausedAndClosedSitesAndShips(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, ship := newHeadOffice(t), &headOffice{cluster: newCluster(t, 1)}
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","together":true}`)
		h.administer(http.MethodPost, "sites", `{"name":"ship","allow":["pos/**"]}`)
		ship.trustKeyOf(h)
		export := func() string { return string(h.administer(http.MethodPost, "bundles/export", `{"site":"ship"}`)) }
		load := func(archive string, opts admin.ImportOptions) {
			if _, err := ship.webhookClient(0).ImportBundle(t.Context(), strings.NewReader(archive), opts); err != nil {
				t.Fatal(err)
			}
		}
		good, shop, platform := h.releaseSigned(), h.newShop(1), newImage(100)
		h.awaitShop(admin.SiteComplete, "", good)
		h.publish("pos/till", "v2", platform)
		bad := image{digest: h.putIndexOf(platform, "stable", http.StatusCreated, "Authorization", ciLogin)}
		h.awaitShop(admin.SiteComplete, "", bad)
		beforeBlock := export()
		load(beforeBlock, admin.ImportOptions{})
		h.closeWindow()
		h.administer(http.MethodPost, "site-pause?site=shop-*", "")

		done := h.blockTill(bad.digest)
		if !strings.Contains(fmt.Sprint(done.Warnings), "is paused, but switches") {
			t.Errorf("the block does not say what it does to the paused shop: %q", done.Warnings)
		}
		losses, err := h.webhookClient(0).PreviewSiteLosses(t.Context(), admin.SiteProposal{Pins: &[]admin.SitePin{}})
		if err != nil || losses.Delayed != 2 {
			t.Errorf("neither the paused shop nor the ship would lose a tag now: %+v, %v", losses, err)
		}
		h.awaitUnconfirmed("ship")
		shop.expectBlocked("stable", bad.digest, platform.digest)
		h.awaitWarning(0, "point to a blocked image: 2")
		h.awaitWarning(0, "may serve its image: 1")
		if metrics := h.do(0, http.StatusOK, http.MethodGet, "/metrics", nil, "Authorization", "Bearer "+h.token(time.Now())).body; !strings.Contains(string(metrics), "flotilla_block_unconfirmed_sites 1") {
			t.Error("the metrics do not count the ship")
		}
		shop.operate(0, http.StatusForbidden, http.MethodDelete, "blocks?digest="+bad.digest.String())

		t.Log("the ship confirms with its inventory, and an older bundle lifts nothing")
		withBlock := export()
		if !strings.Contains(withBlock, "pos/till:v2 is blocked") {
			t.Error("the export does not name the blocked tag")
		}
		if file := "blobs/sha256/" + platform.layer().Encoded(); strings.Contains(withBlock, file) || !strings.Contains(beforeBlock, file) {
			t.Error("only the export from before the block may carry its layer")
		}
		load(withBlock, admin.ImportOptions{})
		ship.expectBlocked("stable", "v2")
		inventory, err := ship.webhookClient(0).Inventory(t.Context(), "")
		if err == nil {
			_, err = h.webhookClient(0).RecordInventory(t.Context(), "ship", inventory)
		}
		if err != nil {
			t.Fatal(err)
		}
		h.awaitUnconfirmed()
		for _, allowOlder := range []bool{false, true, false} {
			load(beforeBlock, admin.ImportOptions{AllowOlder: allowOlder})
			ship.expectBlocked("stable", bad.digest, platform.digest)
		}

		t.Log("the rollback passes the pause, the window and the blocked tag v2 of its group")
		for _, tag := range done.Tags {
			if tag.CanRollBack() {
				move, _ := json.Marshal(admin.Rollback{Repository: tag.Repository, Tag: tag.Tag, From: tag.Digest, To: tag.LastComplete})
				h.administer(http.MethodPost, "broken/rollback", string(move))
			}
		}
		shop.await("the rollback", func() error { return shop.tryPull(0, "pos/till", "stable", good) })

		t.Log("a removal reaches the ship, but not the shop, which restarts without a link")
		shop.nodes[0].crash()
		h.administer(http.MethodDelete, "blocks?digest="+bad.digest.String(), "")
		load(export(), admin.ImportOptions{})
		ship.pull(0, "pos/till", "v2", platform)
		h.nodes[0].Stop()
		shop.restart(0)
		shop.expectBlocked("v2", bad.digest, platform.digest)
	})
}

func TestACentreWarnsOfBlocksThatItOnlyReceived(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, region, img := newHeadOffice(t), newHeadOffice(t), newImage(100)
		h.publish("pos/till", "stable", img)
		h.blockTill(img.digest)
		region.trustKeyOf(h)
		region.administer(http.MethodPost, "sites", `{"name":"ship","allow":["pos/**"]}`)
		archive := string(h.administer(http.MethodPost, "bundles/export", `{"repos":["pos/**"]}`))
		if _, err := region.webhookClient(0).ImportBundle(t.Context(), strings.NewReader(archive), admin.ImportOptions{}); err != nil {
			t.Fatal(err)
		}
		region.awaitWarning(0, "own sites do not get: 1")
		if list, err := region.webhookClient(0).Blocks(t.Context()); !strings.Contains(fmt.Sprint(list.Warnings), "own sites do not get: 1") {
			t.Errorf("the list of blocks does not warn: %+v, %v", list, err)
		}
		region.blockTill(img.digest)
		if lines := fmt.Sprint(region.nodes[0].blocks.Warnings()); strings.Contains(lines, "do not get") {
			t.Errorf("after the block was passed on: %s", lines)
		}
	})
}

func TestSitesKeepBlocksThatTheirCentreHasLost(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, snapshot, img, other := newHeadOffice(t), t.TempDir(), newImage(100), newImage(100)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**"}`)
		h.publish("pos/till", "stable", img)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)
		h.copyWhileStopped(snapshot, h.cfgs[0].Data)
		later := newImage(100) // a hold lasts only if the centre's list would change a tag
		h.publish("pos/till", "later", later)
		h.awaitShop(admin.SiteComplete, "", later)
		h.blockTill(img.digest)
		h.blockTill(other.digest)
		h.awaitUnconfirmed()
		h.copyWhileStopped(h.cfgs[0].Data, snapshot)
		h.awaitShop(admin.SiteHeld, sitelist.ReasonHeld, img)
		h.administer(http.MethodPost, "site-resume?site=*", "")
		h.awaitShop(admin.SiteFailing, sitelist.ReasonBlocked, img)
		shop.expectBlocked("stable", other.digest)
		h.awaitWarning(0, "it has lost the block: 2")
		list, err := h.webhookClient(0).Blocks(t.Context())
		if err != nil || len(list.Lost) != 2 || list.Lost[0].Digest != img.digest || list.Lost[0].Reason != blockReason || list.Lost[0].Sites != 1 {
			t.Fatalf("%+v, %v", list, err)
		}

		t.Log("one block is added again, and the other is removed")
		h.blockTill(other.digest)
		h.administer(http.MethodDelete, "blocks?digest="+img.digest.String(), "")
		h.noted(0, "has lost", false)
		h.awaitShop(admin.SiteComplete, "", img)
		shop.pull(0, "pos/till", "stable", img)
		shop.expectBlocked(other.digest)
	})
}

func TestAMirrorLearnsOfABlockThatNoTagNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, mirror, good, bad := newCluster(t, 1), newCluster(t, 2), newImage(100), newImage(100)
		mirror.mirrorMesh(head)
		head.push(0, "pos/till", "stable", bad)
		mirror.pull(0, "pos/till", "stable", bad)
		head.blockTill(bad.digest)
		head.push(0, "pos/till", "stable", good)
		mirror.await("the refusal", func() error { // a busy machine may miss the timeout of one check
			if a, err := mirror.try(1, http.MethodGet, "/v2/pos/till/manifests/"+bad.digest.String(), nil); a.status != http.StatusForbidden {
				return fmt.Errorf("%d %s %v", a.status, a.body, err)
			}
			return nil
		})
		mirror.await("the rollback", func() error { return mirror.tryPull(0, "pos/till", "stable", good) })
		head.nodes[0].Stop()
		mirror.expectBlocked(bad.digest)
		mirror.pull(0, "pos/till", good.digest.String(), good)
	})
}

func TestABlockInOneMeshAndItsBackup(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, good, bad := newCluster(t, 1), newImage(100), newImage(100)
		c.push(0, "pos/till", "stable", good)
		c.push(0, "pos/till", "stable", bad)
		c.push(0, "copy", "v1", bad)
		index, document := c.putIndexOf(bad, "stable", http.StatusCreated), c.getDocument("")
		c.putIndexOf(bad, "sibling", http.StatusCreated)
		done, targets := c.blockTill(index), map[string]digest.Digest{}
		for _, tag := range done.Tags {
			targets[tag.Tag] = tag.LastComplete
		}
		if fmt.Sprint(targets) != "map[sibling: stable:"+good.digest.String()+" v1:]" || !c.blockTill(index).Block.Added.Equal(done.Block.Added) {
			t.Fatalf("%+v", done)
		}
		c.applyDocument(document)
		c.expectBlocked("stable", index, bad.digest)
		c.do(0, http.StatusForbidden, http.MethodGet, "/v2/copy/manifests/v1", nil)
		c.do(0, http.StatusOK, http.MethodGet, "/v2/copy/blobs/"+bad.layer().String(), nil)
		c.do(0, http.StatusNotFound, http.MethodHead, "/v2/copy/manifests/v1", nil, "Accept", v1.MediaTypeImageManifest+", */*")
		c.push(0, "copy", "v1", good)
		c.putIndexOf(bad, "wrapped", http.StatusForbidden)
		c.operate(0, http.StatusForbidden, http.MethodGet, "where?repo=pos/till&ref=stable&zone=default")
		c.operate(0, http.StatusCreated, http.MethodPost, "pins", []byte(`{"zone":"default","repo":"pos/till","tag":"stable"}`)...)
		if status := string(c.do(0, http.StatusOK, http.MethodGet, "/flotilla/v1/pins/status", nil).body); !strings.Contains(status, "is blocked") {
			t.Errorf("the pin does not name the block: %s", status)
		}
		for _, page := range []string{"/blocks", "/images/pos/till:stable"} {
			if !strings.Contains(c.readPage(http.StatusOK, page), "corrupts &lt;receipts&gt;") {
				t.Errorf("%s lacks the reason", page)
			}
		}
		for _, reason := range []string{"", "two\nlines", strings.Repeat("x", 201)} {
			c.operate(0, http.StatusBadRequest, http.MethodPost, "blocks", fmt.Appendf(nil, `{"repository":"copy","digest":%q,"reason":%q}`, good.digest, reason)...)
		}
		restored := newCluster(t, 1)
		restored.restore(c.backup(0, "?blobs=true"))
		restored.expectBlocked("stable", index, bad.digest)

		c.operate(0, http.StatusOK, http.MethodDelete, "blocks?digest="+index.String())
		c.pull(0, "pos/till", bad.digest.String(), bad)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/pos/till/manifests/"+index.String(), nil)
		c.blockTill(index)
		c.expectBlocked(index, bad.digest)
	})
}

func TestAMirrorObeysItsOwnBlocksAndThoseOfItsUpstream(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, mirror, first, second := newCluster(t, 1), newCluster(t, 1), newImage(100), newImage(100)
		mirror.mirrorMesh(head)
		head.push(0, "pos/till", "stable", first)
		mirror.pull(0, "pos/till", "stable", first)
		mirror.blockTill(second.digest)
		head.push(0, "pos/till", "stable", second)
		mirror.pull(0, "pos/till", "stable", first)
		mirror.expectBlocked(second.digest)
		mirror.sync(0, admin.Sync{Repo: "pos/till"})
		mirror.await("the sync to name the block", func() error {
			if status, err := mirror.syncStatus(0, "pos/till"); !strings.Contains(fmt.Sprint(status), blockReason) {
				return fmt.Errorf("%+v, %v", status, err)
			}
			return nil
		})
		if _, err := mirror.nodes[0].catalog.ManifestHere("pos/till", second.digest); err == nil {
			t.Error("the mirror has fetched the blocked image")
		}

		index := head.putIndexOf(first, "v1", http.StatusCreated)
		awaitStatus := func(want int) {
			mirror.await("the answer for v1", func() error {
				if a, err := mirror.try(0, http.MethodGet, "/v2/pos/till/manifests/v1", nil); a.status != want {
					return fmt.Errorf("%d %s %v", a.status, a.body, err)
				}
				return nil
			})
		}
		awaitStatus(http.StatusOK)
		head.blockTill(index)
		awaitStatus(http.StatusForbidden)
		head.operate(0, http.StatusOK, http.MethodDelete, "blocks?digest="+index.String())
		awaitStatus(http.StatusOK)
		head.blockTill(index)
		awaitStatus(http.StatusForbidden)
		head.nodes[0].Stop()
		mirror.nodes[0].crash()
		mirror.restart(0)
		mirror.expectBlocked("v1", index, first.digest)
	})
}
