package node

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const pinOfStable = `{"site":"shop-*","repo":"pos/**","tag":"stable"}`

// newSender returns a mesh of its own whose bundles the receiver trusts.
func newSender(receiver *headOffice) *headOffice {
	sender := &headOffice{cluster: newSmallCluster(receiver.t, 1)}
	receiver.trustKeyOf(sender)
	return sender
}

// importFrom exports the repositories below pos at sender, and imports them.
func (h *headOffice) importFrom(sender *headOffice, opts admin.ImportOptions) admin.BundleImport {
	h.t.Helper()
	archive := string(sender.administer(http.MethodPost, "bundles/export", `{"repos":["pos/**"]}`))
	result, err := h.webhookClient(0).ImportBundle(h.t.Context(), strings.NewReader(archive), opts)
	if err != nil {
		h.t.Fatalf("importing a bundle: %v", err)
	}
	return result
}

func (c *cluster) expectTagHere(repo, tag string, want image) {
	c.t.Helper()
	if got, err := c.nodes[0].catalog.TagHere(repo, tag); err != nil || got.Digest != want.digest {
		c.t.Fatalf("%s:%s names %q (%v), want %q", repo, tag, got.Digest, err, want.digest)
	}
}

func TestEachSenderOfBundlesHasItsOwnSeries(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		office := &headOffice{cluster: newSmallCluster(t, 1)}
		a, b := newSender(office), newSender(office)
		logOfA, logOfB := newImage(100), newImage(100)
		a.push(0, "pos/a", "day1", logOfA)
		a.push(0, "pos/a", "day2", logOfA)
		b.push(0, "pos/b", "day1", logOfB)

		for i, sender := range []*headOffice{a, b, a, b} {
			if result := office.importFrom(sender, admin.ImportOptions{}); result.Held != "" || len(result.Removed) > 0 {
				t.Fatalf("import %d is held or removes tags: %+v", i, result)
			}
		}

		t.Log("a sender that is restored from its backup continues its series")
		restored := &headOffice{cluster: newSmallCluster(t, 1)}
		restored.operate(0, http.StatusOK, http.MethodPost, "restore", a.backup(0, "")...)
		restored.administer(http.MethodPost, "bundles/key?replace=true", "")
		office.trustKeyOf(restored)
		restored.do(0, http.StatusAccepted, http.MethodDelete, "/v2/pos/a/manifests/day1", nil)
		if result := office.importFrom(restored, admin.ImportOptions{}); result.Held == "" {
			t.Errorf("the first bundle after the restore is not held: %+v", result)
		}
		result := office.importFrom(restored, admin.ImportOptions{AllowOlder: true})
		if want := []string{"pos/a:day1"}; !slices.Equal(result.Removed, want) {
			t.Errorf("the released bundle removes %v, want %v", result.Removed, want)
		}
		office.pull(0, "pos/b", "day1", logOfB)
	})
}

func TestANeighboursBundleSuppliesBlobsButMovesNoPinnedTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newSmallHeadOffice(t)
		v1, v2, tool1, tool2 := newImage(100), newImage(100), newImage(100), newImage(100)
		h.publish("pos/till", "stable", v1)
		h.administer(http.MethodPost, "site-pins", pinOfStable)
		shop := &headOffice{cluster: h.newShop(1)}
		h.awaitShop(admin.SiteComplete, "", v1)

		neighbour := newSender(shop)
		neighbour.push(0, "pos/till", "stable", v2)
		neighbour.push(0, "pos/tool", "stable", tool1)
		for _, opts := range []admin.ImportOptions{{DryRun: true}, {}, {AllowOlder: true}} {
			result := shop.importFrom(neighbour, opts)
			isExplained := len(result.Incomplete) == 1 && strings.Contains(result.Incomplete[0].Reason, "only its centre")
			if !isExplained || result.Held != "" || slices.Contains(result.Switched, "pos/till:stable") {
				t.Fatalf("with %+v, the import reports %+v", opts, result)
			}
			shop.expectTagHere("pos/till", "stable", v1)
		}
		shop.expectTagHere("pos/tool", "stable", tool1)

		t.Log("the centre moves both tags without a hold, and the imported layer does not cross")
		h.publish("pos/till", "stable", v2)
		h.publish("pos/tool", "stable", tool2)
		h.awaitShop(admin.SiteComplete, "", tool2)
		shop.expectTagHere("pos/till", "stable", v2)
		if _, wasAsked := h.asked.Load(v2.layer().String()); wasAsked {
			t.Error("the site has downloaded a layer that the bundle had brought")
		}
	})
}

func TestSiteOfTwoNodesTakesReleasesWhileOneIsDown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newSmallHeadOffice(t)
		v1, v2, imported := newImage(100), newImage(100), newImage(100)
		h.publish("pos/till", "stable", v1)
		h.administer(http.MethodPost, "site-pins", pinOfStable)
		shop := &headOffice{cluster: h.newShop(2)}
		h.awaitShop(admin.SiteComplete, "", v1)
		sender := newSender(shop)
		sender.push(0, "pos/tool", "v1", imported)

		shop.nodes[1].crash()
		h.publish("pos/till", "stable", v2)
		h.awaitShop(admin.SiteComplete, "", v2)
		shop.await("the loss of the node", func() error {
			if alive := shop.nodes[0].members.Alive(); len(alive) > 1 {
				return fmt.Errorf("%v are up", alive)
			}
			return nil
		})
		shop.importFrom(sender, admin.ImportOptions{})
		h.expectLocalPull(shop.cluster, "pos/till", "stable", v2)
		h.expectLocalPull(shop.cluster, "pos/tool", "v1", imported)

		shop.restart(1)
		shop.awaitCopies(v2.layer(), 2)
		shop.awaitCopies(imported.layer(), 2)
	})
}

// awaitIncomplete waits until the site has finished a pass that leaves a tag incomplete for the reason.
func (c *cluster) awaitIncomplete(repo string, reason sitelist.Reason) (found sitelist.IncompleteImage) {
	c.t.Helper()
	c.await(repo+" waits for "+string(reason), func() error {
		status, _ := c.nodes[0].site.EdgeStatus(c.t.Context())
		for _, found = range status.Report.Incomplete {
			if found.Repo == repo && found.Reason == reason && status.State == admin.EdgeWaiting {
				return nil
			}
		}
		return fmt.Errorf("%+v", status)
	})
	return found
}

func TestASmallFixPassesADownloadThatExceedsTheBudget(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const budget = 2 << 20
		h := newSmallHeadOffice(t)
		model, fix := newImage(2*budget), newImage(600)
		h.administer(http.MethodPost, "site-pins", pinOfStable)
		shop := h.newShop(1)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"budget":%d,"rate":%d}`, budget, 64<<10))

		h.publish("pos/model", "stable", model)
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonBudget, model)
		h.publish("pos/web", "stable", fix)
		shop.await("the fix", func() error { return shop.tagged("pos/web", "stable", fix.digest) })

		shop.awaitIncomplete("pos/model", sitelist.ReasonBudget)
		if used := shop.awaitEdgeState(0, admin.EdgeWaiting).Report.BytesToday; used < budget*9/10 || used > budget {
			t.Errorf("the site has used %d bytes, want nine tenths of %d", used, budget)
		}
		h.expectDeferred(shop, 0)
	})
}

func TestASmallDeltaOfALargeLayerPassesInTheLastTenthOfTheBudget(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // the rate makes it last minutes
		const budget = 4 << 20
		h := newSmallHeadOffice(t)
		old, fix := newUpgrade(1<<20, 2000)
		h.publish("pos/web", "stable", old)
		h.publish("pos/second", "stable", newImage(100))
		h.administer(http.MethodPost, "site-pins", pinOfStable)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", old)
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"monthlyBudget":%d,"rate":%d}`, budget, 32<<10))

		// The second model uses up its trial.
		for _, repo := range []string{"pos/model", "pos/second"} {
			h.publish(repo, "stable", newImage(budget))
			time.Sleep(2 * time.Minute)
			shop.awaitIncomplete(repo, sitelist.ReasonBudget)
		}
		h.publish("pos/web", "stable", fix)
		shop.await("the fix", func() error { return shop.tagged("pos/web", "stable", fix.digest) })

		time.Sleep(time.Minute)
		shop.awaitIncomplete("pos/second", sitelist.ReasonBudget)
		if used := shop.awaitEdgeState(0, admin.EdgeWaiting).Report.BytesThisMonth; used > budget*93/100 {
			t.Errorf("the site has used %d bytes of %d, want nine tenths and one trial", used, budget)
		}
		h.expectDeferred(shop, 1)
	})
}

func TestAPulledManifestDoesNotMakeAPinnedImageServed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newSmallHeadOffice(t)
		early, late := newImage(1000), newImage(1000)
		shop := h.newShop(1)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":1}`)
		h.publish("pos/early", "stable", early)
		h.publish("pos/late", "stable", late)
		shop.await("the budget", func() error {
			if !shop.nodes[0].site.IsMetered() {
				return fmt.Errorf("the site has no budget")
			}
			return nil
		})

		shop.do(0, http.StatusOK, http.MethodGet, "/v2/pos/early/manifests/stable", nil)
		h.administer(http.MethodPost, "site-pins", pinOfStable)
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonBudget, late)
		shop.do(0, http.StatusOK, http.MethodGet, "/v2/pos/late/manifests/stable", nil)

		shop.expectTagHere("pos/early", "stable", early)
		shop.expectTagHere("pos/late", "stable", image{})
		for _, repo := range []string{"pos/early", "pos/late"} {
			if served := shop.awaitIncomplete(repo, sitelist.ReasonBudget).Served; served != "" {
				t.Errorf("the site reports that it serves %s for %s, of which it has no layer", served, repo)
			}
		}
		reported := time.Now().Add(2 * time.Second)
		h.await("the logbook", func() error {
			if err := h.carryInventory(shop); err != nil {
				return err
			}
			query := admin.ImageAtTimeQuery{Repository: "pos/early", Reference: "stable", Time: reported}
			query.Site = "shop-1"
			found, err := h.webhookClient(0).WhereAtTime(t.Context(), query)
			if err == nil && found.Sites[0].Served != admin.LogbookNo {
				return fmt.Errorf("an image without layers has %+v", found.Sites[0])
			}
			return err
		})
		shop.pull(0, "pos/late", "stable", late)
	})
}
