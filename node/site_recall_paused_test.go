package node

import (
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// inviteSite returns the configuration with which a mesh follows h, which has no accounts yet, as shop-1.
func (h *headOffice) inviteSite() func(*Config) {
	h.addAnnAndCI()
	token := filepath.Join(h.dir, "token")
	h.issueToken(token, "sites", `{"name":"shop-1","allow":["pos/**"]}`)
	return func(cfg *Config) {
		cfg.EdgeOf = "http://" + h.nodes[0].Addr()
		cfg.EdgeTokenFile = token
	}
}

func (h *headOffice) recallMenu(bad image) {
	h.t.Helper()
	change, err := h.webhookClient(0).AddBlock(h.t.Context(), admin.NewBlock{Repository: "pos/menu", Digest: bad.digest, Reason: blockReason})
	if err != nil || len(change.Together) != 1 {
		h.t.Fatalf("%+v, %v", change, err)
	}
	if err := h.webhookClient(0).RollBack(h.t.Context(), change.Together[0]); err != nil {
		h.t.Fatal(err)
	}
}

func TestAPausedSiteThatMissedARollbackTakesOneLaterRelease(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable","together":true}`)
		h.releaseTogether("pos/till")
		bad := h.releaseTogether("pos/till", "pos/menu")[1]
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", bad)
		shop.nodes[0].Stop()
		h.administer(http.MethodPost, "site-pause?site=*", "")
		h.recallMenu(bad)
		later := h.releaseTogether("pos/till")[0]
		shop.restart(0)
		h.awaitShop(admin.SiteComplete, "", later)
		h.releaseTogether("pos/till", "pos/menu")
		shop.awaitEdgeState(0, admin.SiteStaged)
		shop.pull(0, "pos/till", "stable", later)
	})
}

func TestAPauseHoldsAfterTheRecallOfAListWithDigests(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		release := func(repos ...string) []image {
			images := h.releaseTogether(repos...)
			var lines []string
			for i, img := range images {
				lines = append(lines, fmt.Sprintf("%s:stable@%s", repos[i], img.digest))
			}
			pin := fmt.Sprintf(`{"site":"*","list":"l","together":true,"names":%q}`, strings.Join(lines, "\n"))
			h.administer(http.MethodPost, "site-pins", pin)
			return images
		}
		good := release("pos/till")[0]
		bad := release("pos/till", "pos/menu")[1]
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", bad)
		h.recallMenu(bad)
		shop.await("the rollback", func() error { return shop.tryPull(0, "pos/till", "stable", good) })
		h.awaitShop(admin.SiteComplete, "", good)
		shop.nodes[0].Stop()
		h.administer(http.MethodPost, "site-pause?site=*", "")
		next := release("pos/till", "pos/menu")[0]
		shop.restart(0)
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, next)
		shop.pull(0, "pos/till", "stable", good)
	})
}

func TestAPauseHoldsAfterTheBlockOfATagThatARollbackLeftBehind(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable","together":true}`)
		good := h.releaseTogether("pos/till")[0]
		bad := h.releaseTogether("pos/till", "pos/menu")
		request := admin.NewBlock{Repository: "pos/till", Digest: bad[0].digest, Reason: blockReason}
		change, err := h.webhookClient(0).AddBlock(t.Context(), request)
		if err != nil || len(change.Tags) != 2 { // next and stable
			t.Fatalf("%+v, %v", change, err)
		}
		move := admin.Rollback{Repository: "pos/till", Tag: "stable", From: bad[0].digest, To: good.digest, Plan: change.Tags[1].Plan}
		if err := h.webhookClient(0).RollBack(t.Context(), move); err != nil {
			t.Fatal(err)
		}
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", good)
		h.blockTill(bad[1].digest)
		h.administer(http.MethodPost, "site-pause?site=*", "")
		h.awaitUnconfirmed()
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, h.releaseTogether("pos/till", "pos/menu")[0])
		shop.pull(0, "pos/till", "stable", good)
	})
}

func TestAReturnedVersionIsNotTheNewestAtAMiddleSite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const pin = `{"site":"*","repo":"pos/**","newest":1}`
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", pin)
		v1 := newImage(100)
		v2 := newImage(100)
		h.publish("pos/till", "v1", v1)
		h.publish("pos/till", "v2", v2)
		region := &headOffice{cluster: h.newShop(1)}
		newCluster(t, 1, region.inviteSite())
		region.administer(http.MethodPost, "site-pins", pin)
		region.awaitShop(admin.SiteComplete, "", v2)
		time.Sleep(time.Second) // tags with equal times rank by name
		h.blockTill(v2.digest)
		region.awaitShop(admin.SiteComplete, "", v1)
		h.administer(http.MethodDelete, "blocks?digest="+v2.digest.String(), "")
		region.awaitBlockCount(0)
		region.awaitShop(admin.SiteComplete, "", v2)
	})
}

func (c *cluster) awaitBlockCount(want int) {
	c.t.Helper()
	c.await(fmt.Sprint(want, " blocks"), func() error {
		if n := c.nodes[0].blocks.CountBlocks(); n != want {
			return fmt.Errorf("the mesh has %d", n)
		}
		return nil
	})
}

func TestMeshesThatFollowEachOtherConfirmAndLiftBlocks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		a := newHeadOffice(t)
		b := &headOffice{cluster: a.newShop(1)}
		b.awaitEdgeState(0, admin.SiteComplete)
		b.inviteSite()(&a.cfgs[0])
		a.nodes[0].Stop()
		a.restart(0)
		a.target.Store(&url.URL{Scheme: "http", Host: a.nodes[0].Addr()})
		blocked := map[*headOffice]image{a: newImage(100), b: newImage(100)}
		for mesh, img := range blocked {
			mesh.blockTill(img.digest)
		}
		for mesh := range blocked {
			mesh.awaitUnconfirmed()
			mesh.awaitBlockCount(2)
		}
		for mesh, img := range blocked {
			mesh.administer(http.MethodDelete, "blocks?digest="+img.digest.String(), "")
		}
		a.awaitBlockCount(0)
		b.awaitBlockCount(0)
	})
}
