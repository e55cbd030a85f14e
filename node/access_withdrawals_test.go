package node

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestEveryWithdrawalNamesAMemberThatIsDown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.awaitVoters(3)
		c.addAnnAndCI()
		operator := c.webhookClient(0)
		if done := c.blockTill(newImage(100).digest); len(done.Unconfirmed) > 0 {
			t.Fatalf("all members are up: %+v", done)
		}
		c.nodes[2].Stop()
		c.awaitWritable(0, 1)
		c.noted(0, "have not confirmed", false)

		added := c.blockTill(newImage(100).digest)
		list, listErr := operator.Blocks(t.Context())
		removed, removeErr := operator.RemoveAccount(t.Context(), "ci", false)
		c.noted(1, "may still serve its image: n2", true)
		c.noted(1, "may still let it pull: n2", true)
		blocked, blockErr := operator.BlockName(t.Context(), admin.NewBlockedName{Name: "bob"}, false)
		got := fmt.Sprint(added.Unconfirmed, list.UnconfirmedMembers, removed.Unconfirmed, blocked.Unconfirmed)
		if got != "[n2] [n2] [n2] [n2]" || !strings.Contains(fmt.Sprint(added.Warnings), "image: n2") {
			t.Errorf("%s, %q, %v", got, added.Warnings, errors.Join(listErr, removeErr, blockErr))
		}
		c.restart(2)
		c.noted(1, "have not confirmed", false)
	})
}

// Webhooks and tokens outlive their makers unnoticed: traPtitech/traQ#2724, mattermost/docs#7192.
func TestAHandoverListsSiteTokensSitesAndWebhooks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		password := c.accounts()
		send := func(account, method, path, body string) (token admin.EnrolmentToken) {
			login := "Basic " + base64.StdEncoding.EncodeToString([]byte(account+":"+password))
			a, err := c.try(0, method, "/flotilla/v1/"+path, []byte(body), "Authorization", login)
			if err != nil || a.status >= 300 {
				t.Fatalf("%s %s: %d %s %v", method, path, a.status, a.body, err)
			}
			_ = json.Unmarshal(a.body, &token) // only some answers have one
			return token
		}
		addAdmin := func(by, name string) {
			send(by, http.MethodPost, "accounts", fmt.Sprintf(`{"name":%q,"kind":"user","admin":true,"password":%q}`, name, password))
		}
		addToken := func(by, name string) admin.EnrolmentToken {
			return send(by, http.MethodPost, "site-tokens", fmt.Sprintf(`{"name":%q,"names":"*","uses":1,"allow":["**"]}`, name))
		}
		receiver := simnet.Of(t).StartServer(http.NotFoundHandler())
		t.Cleanup(receiver.Close)
		addAdmin("ann", "bob")
		addAdmin("bob", "deputy")
		addToken("ann", "of-ann")
		addToken("bob", "golden")
		addToken("deputy", "indirect")
		request := sitelist.EnrolRequest{Token: addToken("bob", "used-up").Token, Name: "enrolled", SecretHash: sitelist.HashSecret("secret"), MeshID: "mesh"}
		if _, err := c.nodes[0].fleet.Enrol(t.Context(), request); err != nil {
			t.Fatal(err)
		}
		send("bob", http.MethodPost, "sites", `{"name":"pending","allow":["**"]}`)
		send("bob", http.MethodPost, "sites", `{"name":"expired","allow":["**"],"validFor":1}`)
		send("bob", http.MethodPost, "sites", `{"name":"replaced","allow":["**"]}`)
		send("ann", http.MethodPost, "sites", `{"name":"replaced","replace":true}`)
		for name, by := range map[string]string{"own": "bob", "redirected": "ann", "filtered": "ann"} {
			send(by, http.MethodPost, "webhooks", fmt.Sprintf(`{"name":%q,"url":"%s/first"}`, name, receiver.URL))
		}
		send("bob", http.MethodPatch, "webhooks?name=redirected", `{"url":"`+receiver.URL+`/second"}`)
		send("bob", http.MethodPatch, "webhooks?name=own", `{"url":"`+receiver.URL+`/second"}`)
		send("bob", http.MethodPatch, "webhooks?name=filtered", `{"tags":["v*"]}`)

		blocked, blockErr := c.webhookClient(0).BlockName(t.Context(), admin.NewBlockedName{Name: "Bob"}, false)
		removed, removeErr := c.webhookClient(0).RemoveAccount(t.Context(), "bob", false)
		const want = "[{siteToken golden bob} {siteToken indirect deputy} {site enrolled bob} {pendingSite pending bob} " +
			"{webhook own bob} {webhook redirected bob}]"
		for _, h := range []admin.Handover{blocked.Handover, removed.Handover} {
			if fmt.Sprint(h.Grants) != want || h.UnknownGrants != 0 {
				t.Errorf("%+v, %v", h, errors.Join(blockErr, removeErr))
			}
		}
	})
}

// A person's deletion must reach the replica (goharbor/harbor#11563), unlike that of retention (goharbor/harbor#10342), and the
// image must be able to return (goharbor/harbor#9168).
func TestSitesDropAPreviousImageThatAPersonHasDeleted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable"}`)
		shop, ship := h.newShop(1), h.addShip()
		release := func(repo string) image {
			img := h.publishVersions(repo, "stable")["stable"]
			h.awaitShop(admin.SiteComplete, "", img)
			h.carryBundleTo(ship)
			return img
		}
		expired := release("pos/pay")
		release("pos/pay")
		leaky := release("pos/till")
		fix := release("pos/till")
		h.expectLocalPull(shop, "pos/till", leaky.digest.String(), leaky)

		asRetention := metadata.WithActor(t.Context(), metadata.RetentionActor)
		if _, err := h.nodes[0].catalog.DeleteManifest(asRetention, "pos/pay", expired.digest); err != nil {
			t.Fatal(err)
		}
		preview := h.removeAsOperator(admin.DeletionTarget{Repository: "pos/till", Digest: leaky.digest.String()})
		if fmt.Sprint(preview.SiteLosses.Keepers) != "[ship shop-1]" {
			t.Errorf("rm names %+v", preview.SiteLosses)
		}
		for name, want := range map[string]bool{"shop-1": false, "ship": true} {
			h.await("the confirmation of "+name, func() error {
				if site, err := h.webhookClient(0).Site(t.Context(), name); err != nil || strings.Contains(site.Why, "may still keep: 1") != want {
					return fmt.Errorf("%q, %v", site.Why, err)
				}
				return nil
			})
		}
		h.carryBundleTo(ship)
		for _, site := range []*cluster{shop, ship.cluster} {
			site.await("the layer to go", func() error {
				if _, err := site.nodes[0].catalog.BlobHere("pos/till", leaky.layer()); !errors.Is(err, oci.ErrBlobUnknown) {
					return fmt.Errorf("it is linked: %v", err)
				}
				return nil
			})
			site.do(0, http.StatusNotFound, http.MethodGet, "/v2/pos/till/manifests/"+leaky.digest.String(), nil)
			h.expectLocalPull(site, "pos/till", "stable", fix)
			h.expectLocalPull(site, "pos/pay", expired.digest.String(), expired)
		}

		t.Log("a deleted image can be released again")
		h.publish("pos/till", "stable", leaky)
		h.awaitShop(admin.SiteComplete, "", leaky)
		h.expectLocalPull(shop, "pos/till", "stable", leaky)
	})
}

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
