package node

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// awaitWithoutImage waits until each node has the warning site-without-image, or none has.
func (c *cluster) awaitWithoutImage(want bool) {
	c.t.Helper()
	for _, n := range c.nodes {
		c.await(fmt.Sprint("the warning site-without-image is ", want), func() error {
			warnings := n.Status(c.t.Context()).Warnings
			isWarning := func(w admin.Warning) bool {
				return w.Code == "site-without-image" && w.Severity == admin.SeverityWarning
			}
			if slices.ContainsFunc(warnings, isWarning) != want {
				return fmt.Errorf("%+v", warnings)
			}
			return nil
		})
	}
}

func TestShopWithoutItsImageIsAWarning(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		operator := h.webhookClient(0)
		block := func(repo string, img image) {
			t.Helper()
			if _, err := operator.AddBlock(t.Context(), admin.NewBlock{Repository: repo, Digest: img.digest, Reason: blockReason}); err != nil {
				t.Fatal(err)
			}
		}
		for _, pin := range []string{`"pos/till","tag":"stable"`, `"pos/till","tag":"canary"`, `"pos/pay","tag":"v*"`} {
			h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":`+pin+`}`)
		}
		versions := h.publishVersions("pos/pay", "v1", "v2")
		stable := newImage(100)
		h.publish("pos/till", "canary", newImage(100))
		h.publish("pos/till", "stable", stable)
		shop := h.newShop(2)
		h.awaitShop(admin.SiteComplete, "", stable)
		awaitBoth := func(want bool) {
			t.Helper()
			h.awaitWithoutImage(want)
			shop.awaitWithoutImage(want)
		}

		t.Log("one blocked version among good ones is only information")
		block("pos/pay", versions["v2"])
		shop.awaitBlockCount(1)
		h.awaitWarning(0, "point to a blocked image: 1")
		h.awaitShop(admin.SiteComplete, "", stable)
		awaitBoth(false)

		t.Log("a tag that a pin names has no substitute, although its repository has a good one")
		block("pos/till", stable)
		awaitBoth(true)
		const want = "pos/till:stable cannot be pulled, because its image is blocked"
		if got := shop.awaitEdgeState(1, admin.EdgeComplete).WithoutImage.Describe(); got != want {
			t.Errorf("the shop says %q", got)
		}
		if site, err := operator.Site(t.Context(), "shop-1"); err != nil || site.WithoutImage.Describe() != want || !strings.HasPrefix(site.Why, want) {
			t.Errorf("the centre says %+v, %v", site.Site, err)
		}
		wantText(t, []byte(shop.readPage(http.StatusOK, "/")), "<h1>The site shop-1 is complete, but 1 pinned tag cannot be pulled.</h1>")

		t.Log("a fix ends the warning")
		fix := newImage(100)
		h.publish("pos/till", "stable", fix)
		h.awaitShop(admin.SiteComplete, "", fix)
		awaitBoth(false)

		t.Log("a paused shop still serves its good image")
		h.administer(http.MethodPost, "site-pause?site=shop-*", "")
		staged := newImage(100)
		h.publish("pos/till", "stable", staged)
		shop.awaitEdgeState(0, admin.EdgeStaged)
		page := shop.readPage(http.StatusOK, "/")
		if !strings.Contains(page, "is staged and paused") || !strings.Contains(page, h.proxy.URL) || strings.Contains(page, "docker push") {
			t.Errorf("the first page of the shop:\n%s", page)
		}
		block("pos/till", staged)
		shop.awaitBlockCount(3)
		shop.awaitWithoutImage(false)
		h.expectLocalPull(shop, "pos/till", "stable", fix)
		h.publish("pos/till", "stable", fix)
		awaitBoth(false)

		t.Log("the last version of a pattern")
		block("pos/pay", versions["v1"])
		awaitBoth(true)
		h.publishVersions("pos/pay", "v3")
		awaitBoth(false)

		t.Log("a pin for this shop that its rights do not allow; each of its nodes can ask the centre")
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-1","repo":"web/kiosk","tag":"stable"}`)
		h.awaitWithoutImage(true)
		for _, n := range shop.nodes {
			for repo, want := range map[string]string{"web/kiosk": admin.AccessDenied, "pos/other": admin.AccessAllowed} {
				if got := n.site.CheckCentreAccess(t.Context(), repo); got == nil || got.Result != want {
					t.Errorf("%s: got %+v, want %s", repo, got, want)
				}
			}
		}
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"allow":["pos/**","web/**"]}`)
		h.awaitWithoutImage(false)

		audit := h.do(0, http.StatusOK, http.MethodGet, "/audit", nil, "Authorization", annLogin, "Accept", "text/html").body
		wantText(t, audit, "<strong>site/shop-1</strong> was paused")
	})
}

func TestShopThatBlocksItsOwnImageWarns(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		img := newImage(100)
		h.publish("pos/till", "stable", img)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)
		if _, err := shop.webhookClient(0).AddBlock(t.Context(), admin.NewBlock{Repository: "pos/till", Digest: img.digest, Reason: blockReason}); err != nil {
			t.Fatal(err)
		}
		shop.awaitWithoutImage(true)
		h.publish("pos/till", "stable", newImage(100))
		shop.awaitWithoutImage(false)
	})
}
