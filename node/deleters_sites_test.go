package node

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestPruningAtACentreSparesPinsAndGivesGrace(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		upstream := h.outside(0, registrytest.Plain)
		repo := upstream.Host + "/app"
		pinned := upstream.Image("app", "amd64", []int{100}, "v1")
		pruned := upstream.Image("app", "amd64", []int{101}, "v2")
		upstream.Image("app", "amd64", []int{102}, "v3")
		h.sync(0, Sync{Repo: repo, Prune: true})
		h.synced(0, repo)
		h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-1","repo":%q}`, repo))
		shop := h.newShopForAllRepositories()
		h.awaitShop(admin.SiteComplete, "", image{digest: pruned.Digest})
		h.pin(0, Pin{Zone: defaultZone, Repo: repo, Tag: "v1"})

		upstream.Tag("app", "v1", "")
		upstream.Tag("app", "v2", "")
		want := []admin.SyncFailure{{Repo: repo, Tag: "v1", Why: "pinned for zone default"}}
		if status := h.again(0, repo); status.State != SyncCurrent || status.Pruned != 1 || !slices.Equal(status.Kept, want) {
			t.Fatalf("the sync's status is %+v", status)
		}
		shop.awaitLeaving("v2", func(tag sitelist.LeavingTag) bool { return tag.Until.After(time.Now()) })
		h.nodes[0].Stop()
		shop.mustPull(upstream, "app", "v1", pinned.Digest)
		shop.mustPull(upstream, "app", "v2", pruned.Digest)
	})
}

// awaitLeaving waits until the site's only leaving tag has this name, and isExpected holds for it.
func (c *cluster) awaitLeaving(name string, isExpected func(sitelist.LeavingTag) bool) {
	c.t.Helper()
	c.await("the leaving tag", func() error {
		status, err := c.nodes[0].site.EdgeStatus(c.t.Context())
		if leaving := status.Report.Leaving; len(leaving) != 1 || leaving[0].Tag != name || !isExpected(leaving[0]) {
			return fmt.Errorf("%+v, %v", status, err)
		}
		return nil
	})
}

func TestASitesOwnPinKeepsATagAndFollowsTheCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		first := newImage(100)
		for _, tag := range []string{"v1", "v2", "v3"} {
			h.publish("pos/till", tag, first)
			h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-1","repo":"pos/till","tag":%q}`, tag))
		}
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", first)
		shop.pin(0, Pin{Zone: defaultZone, Repo: "pos/till", Tag: "v1"})
		h.administer(http.MethodDelete, "site-pins?site=shop-1&repo=pos/till&tag=v1", "")
		shop.awaitLeaving("v1", func(tag sitelist.LeavingTag) bool { return !tag.Until.IsZero() })
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"grace":0}`)
		shop.awaitLeaving("v1", func(tag sitelist.LeavingTag) bool { return tag.Kept && tag.Until.IsZero() })
		if err := shop.tagged("pos/till", "v1", first.digest); err != nil {
			t.Fatal(err)
		}

		second := newImage(101)
		h.publish("pos/till", "v1", second)
		shop.nodes[0].Stop() // forgets when the tag was last checked
		shop.restart(0)
		shop.await("the tag to follow the centre", func() error {
			return errors.Join(shop.tryPull(0, "pos/till", "v1", second), shop.tagged("pos/till", "v1", second.digest))
		})
		h.nodes[0].Stop()
		shop.pull(0, "pos/till", "v1", second)
	})
}
