package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestASiteConfirmsABlockOnlyForAllItsMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**"}`)
		bad := h.releaseSigned()
		shop := h.newShop(3)
		shop.awaitVoters(3)
		h.awaitShop(admin.SiteComplete, "", bad)
		h.blockTill(newImage(100).digest)
		h.awaitUnconfirmed()

		absent := 2
		if _, isPoller := shop.nodes[absent].site.LocalStatus(); isPoller {
			absent = 1
		}
		shop.nodes[absent].Stop()
		shop.awaitWritable(shop.others(absent)...)
		h.blockTill(bad.digest)
		h.await("a report that withholds the block", func() error {
			list, err := h.webhookClient(0).Blocks(t.Context())
			if err != nil || !strings.Contains(fmt.Sprint(list.Unconfirmed), "of 2; a member of the site") {
				return fmt.Errorf("%+v, %v", list, err)
			}
			return nil
		})
		shop.expectBlocked(bad.digest)
		h.awaitUnconfirmed("shop-1")
		h.noted(0, "may serve its image: 1", true)

		shop.restart(absent)
		h.awaitUnconfirmed()
		h.noted(0, "may serve its image", false)
	})
}

func TestAnInventoryConfirmsABlockOnlyForAllMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**"}`)
		h.administer(http.MethodPost, "sites", `{"name":"ship","allow":["pos/**"]}`)
		h.releaseSigned()
		h.blockTill(newImage(100).digest)
		ship := &headOffice{cluster: newCluster(t, 3)}
		ship.awaitVoters(3)
		ship.trustKeyOf(h)
		ship.nodes[2].Stop()
		ship.awaitWritable(0, 1)
		bundle := string(h.administer(http.MethodPost, "bundles/export", `{"site":"ship"}`))
		if _, err := ship.webhookClient(0).ImportBundle(t.Context(), strings.NewReader(bundle), admin.ImportOptions{}); err != nil {
			t.Fatal(err)
		}
		returnInventory := func() {
			inventory, err := ship.webhookClient(0).Inventory(t.Context(), "")
			if err == nil {
				_, err = h.webhookClient(0).RecordInventory(t.Context(), "ship", inventory)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		returnInventory()
		h.awaitUnconfirmed("ship")
		ship.restart(2)
		ship.noted(0, "have not confirmed", false)
		returnInventory()
		h.awaitUnconfirmed()
	})
}

func TestStatusNamesAMemberThatMissedTheRemovalOfATeamsRobot(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.awaitVoters(3)
		c.addAnnAndCI()
		if _, err := c.webhookClient(0).PutTeam(t.Context(), admin.TeamEntry{Name: "pos", Folder: "pos"}); err != nil {
			t.Fatal(err)
		}
		for range 2 { // the second removal stores the same value as the first
			c.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"name":"pos+ci","kind":"robot"}`)...)
			c.nodes[2].Stop()
			c.awaitWritable(0, 1)
			if _, err := c.webhookClient(0).RemoveAccount(t.Context(), "pos+ci", false); err != nil {
				t.Fatal(err)
			}
			c.noted(1, "may still let it pull: n2", true)
			c.restart(2)
			c.noted(1, "have not confirmed", false)
		}
	})
}
