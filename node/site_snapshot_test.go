package node

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// copyWhileStopped replaces one directory with a copy of another, between a stop and a start of the centre.
func (h *headOffice) copyWhileStopped(to, from string) {
	h.nodes[0].Stop()
	if err := errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from))); err != nil {
		h.t.Fatal(err)
	}
	h.restart(0)
	h.target.Store(&url.URL{Scheme: "http", Host: h.nodes[0].Addr()})
}

// The lost change is a rollback, so that the centre knows the hash of the shop's list, and only the lineage tells.
func TestACentreThatReturnsToASnapshotDowngradesNobody(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, snapshot := newHeadOffice(t), t.TempDir()
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop, ship := h.newShop(1), &headOffice{cluster: newCluster(t, 1)}
		ship.trustKeyOf(h)
		carryBundle := func() admin.BundleImport {
			archive := string(h.administer(http.MethodPost, "bundles/export", `{"repos":["pos/till"]}`))
			result, err := ship.webhookClient(0).ImportBundle(t.Context(), strings.NewReader(archive), admin.ImportOptions{})
			if err != nil {
				t.Fatal(err)
			}
			return result
		}
		release := func(img image) {
			h.publish("pos/till", "stable", img)
			h.awaitShop(admin.SiteComplete, "", img)
			if result := carryBundle(); len(result.Switched) != 1 {
				t.Fatalf("%+v", result)
			}
		}
		good, bad := newImage(100), newImage(100)
		release(good)
		h.administer(http.MethodPost, "site-resume?site=*", "") // it must not release the later hold
		h.awaitShop(admin.SiteComplete, "", good)
		release(bad)
		h.copyWhileStopped(snapshot, h.cfgs[0].Data)
		release(good)
		shop.nodes[0].Stop()
		lostIndex := h.nodes[0].catalog.Status().Applied
		h.copyWhileStopped(h.cfgs[0].Data, snapshot)
		for i := 0; h.nodes[0].catalog.Status().Applied <= lostIndex; i++ {
			h.publish("pos/other", fmt.Sprint(i), good)
		}

		if result := carryBundle(); result.Held == "" {
			t.Errorf("the bundle is not held: %+v", result)
		}
		h.expectLocalPull(ship.cluster, "pos/till", "stable", good)
		shop.restart(0)
		h.awaitShop(admin.SiteHeld, sitelist.ReasonHeld, bad)
		h.expectLocalPull(shop, "pos/till", "stable", good)
		preview, err := h.webhookClient(0).AddBlock(t.Context(), admin.NewBlock{Repository: "pos/till", Digest: good.digest, Reason: blockReason, DryRun: true})
		if !strings.Contains(fmt.Sprint(preview.Warnings), "held sites: 1; after a restore, connected ones that serve the image switch") {
			t.Errorf("a block does not say that it passes the hold: %q, %v", preview.Warnings, err)
		}
		h.administer(http.MethodPost, "site-resume?site=*", "")
		h.awaitShop(admin.SiteComplete, "", bad)
		h.expectLocalPull(shop, "pos/till", "stable", bad)
	})
}
