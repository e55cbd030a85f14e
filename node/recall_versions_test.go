package node

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The tag is the same in all releases: docker-archive/classicswarm#2960, microsoft/mssql-rs#180.
func TestAListOfTagsWithDigestsReturnsToItsEarlierVersion(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		release := func(isListed bool) (till, pay image) {
			till = h.publishVersions("pos/till", "stable")["stable"]
			pay = h.publishVersions("pos/pay", "stable")["stable"]
			if isListed {
				const document = `sitePins: [{site: "*", list: pods, together: true, names: "pos/till:stable@%s\npos/pay:stable@%s"}]`
				h.applyDocument(fmt.Sprintf(document, till.digest, pay.digest))
			}
			return till, pay
		}
		till, pay := release(true)
		release(false)
		bad, _ := release(true)
		ship := h.addShip()
		h.carryBundleTo(ship)

		change, err := h.webhookClient(0).AddBlock(t.Context(), admin.NewBlock{Repository: "pos/till", Digest: bad.digest, Reason: "bad"})
		if err != nil || len(change.Tags) != 1 || change.Tags[0].Sites != "*" || len(change.Together) != 1 || len(change.Fallbacks) != 1 {
			t.Fatalf("%+v, %v", change, err)
		}
		move := admin.Rollback{Repository: "pos/till", Tag: "stable", From: bad.digest, To: change.Tags[0].LastComplete}
		if err := h.webhookClient(0).RollBack(t.Context(), move); err != nil {
			t.Fatal(err)
		}
		h.carryBundleTo(ship)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", till)
		for repo, want := range map[string]image{"pos/till": till, "pos/pay": pay} {
			h.expectLocalPull(shop, repo, "stable", want)
			ship.pull(0, repo, "stable", want)
		}
	})
}

func TestNoEarlierListIsStoredWhileOlderMembersRemain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t, func(cfg *Config) { cfg.FeatureLevel = metadata.LevelLifecycle })
		h.applyDocument(`sitePins: [{site: "*", list: pods, names: "pos/till:v1"}]`)
		h.applyDocument(`sitePins: [{site: "*", list: pods, names: "pos/till:v2"}]`)
		if err := h.noSettings(0, "site-pin-versions/"); err != nil {
			t.Error(err)
		}
	})
}

func TestASyncOfTheNewestPassesBlockedVersions(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newHeadOffice(t)
		upstream := c.outside(0, registrytest.Plain)
		repo := upstream.Host + "/db"
		images := map[string]digest.Digest{}
		for i, tag := range []string{"1.0", "2.0", "3.0", "4.0"} {
			images[tag] = upstream.Image("db", "amd64", []int{100 + i}, tag).Digest
		}
		blockImage := func(d digest.Digest) {
			c.administer(http.MethodPost, "blocks", fmt.Sprintf(`{"repository":%q,"digest":%q,"reason":"bad"}`, repo, d))
		}
		c.sync(0, Sync{Repo: repo, Newest: 1})
		c.synced(0, repo)
		blockImage(images["4.0"])
		blockImage(images["3.0"])
		c.sync(0, Sync{Repo: repo, Newest: 1, Prune: true})
		status := c.synced(0, repo)
		tags, err := c.nodes[0].catalog.Tags(t.Context(), repo, metadata.Page{N: 10})
		if status.State != admin.SyncCurrent || fmt.Sprint(tags.Items) != "[2.0 4.0]" {
			t.Fatalf("the mesh has %v (%v) after %+v", tags.Items, err, status)
		}

		t.Log("a blocked signature does not pass for a blocked version")
		blockImage(upstream.Image("db", "amd64", []int{50}, oci.ReferrersTag(images["2.0"])+".sig").Digest)
		c.sync(0, Sync{Repo: repo, Newest: 1})
		if status := c.synced(0, repo); status.Failed != 1 {
			t.Errorf("%+v", status)
		}
	})
}

func TestMirroredLayersOfAnEarlierListStayLinkedWhileItIsKept(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		upstream := h.outside(0, registrytest.Plain)
		repo := upstream.Host + "/db"
		h.applyDocument(`settings: {keepReleases: 1}`)
		var images []oci.Descriptor
		for i, tag := range []string{"v1", "v2", "v3"} {
			images = append(images, upstream.Image("db", "amd64", []int{100 + i}, tag))
			h.applyDocument(fmt.Sprintf(`sitePins: [{site: "*", list: pods, names: "%s:%s"}]`, repo, tag))
			h.await("the listed image", h.linksAre(true, repo, images[i]))
		}
		h.await("the release of the oldest", h.linksAre(false, repo, images[0]))
		h.await("the version for a recall", h.linksAre(true, repo, images[1]))
		h.applyDocument(`sitePins: []`)
		h.await("the release of all", h.linksAre(false, repo, images...))
	})
}
