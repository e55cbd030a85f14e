package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// One refused tag must not fail the replication of the others: goharbor/harbor#7448.
func TestOneBlockedVersionHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"v*","together":true}`)
		v := h.publishVersions("pos/till", "v1.0", "v1.1", "v1.2")
		h.blockTill(v["v1.1"].digest)
		h.blockTill(h.attach("pos/till", v["v1.0"], 100).digest)
		h.blockTill(v["v1.2"].layer()) // refuses nothing
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", v["v1.2"])
		shop.do(0, http.StatusOK, http.MethodGet, "/readyz?site", nil)
		h.expectLocalPull(shop, "pos/till", "v1.0", v["v1.0"])
		h.expectLocalPull(shop, "pos/till", "v1.2", v["v1.2"])
		shop.expectBlocked("v1.1")
		h.awaitWarning(0, "point to a blocked image: 1")
		if list, err := h.webhookClient(0).Blocks(t.Context()); fmt.Sprint(list.PinnedTags) != "[pos/till:v1.1]" {
			t.Errorf("%+v, %v", list, err)
		}
		found, err := h.webhookClient(0).WhereAtSites(t.Context(), "pos/till", "v1.1", admin.SiteSelector{Site: "*"})
		if !found.Blocked || found.Complete > 0 {
			t.Errorf("%+v, %v", found, err)
		}
		ship := h.addShip()
		if result := h.carryBundleTo(ship); fmt.Sprint(result.Blocked) != "[pos/till:v1.1]" {
			t.Errorf("%+v", result)
		}

		t.Log("a deletion passes the blocked version")
		h.removeAsOperator(admin.DeletionTarget{Repository: "pos/till", Tag: "v1.0"})
		h.carryBundleTo(ship)
		h.awaitShop(admin.SiteComplete, "", v["v1.2"])
		for _, site := range []*cluster{shop, ship.cluster} {
			site.do(0, http.StatusNotFound, http.MethodGet, "/v2/pos/till/manifests/v1.0", nil)
		}

		t.Log("lifting the block brings the version")
		h.administer(http.MethodDelete, "blocks?digest="+v["v1.1"].digest.String(), "")
		h.awaitShop(admin.SiteComplete, "", v["v1.1"])
		h.expectLocalPull(shop, "pos/till", "v1.1", v["v1.1"])
		h.carryBundleTo(ship)
		ship.pull(0, "pos/till", "v1.1", v["v1.1"])
		h.noted(0, "point to a blocked image", false)
	})
}

func TestPinsSelectAroundBlockedImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.publishVersions("pos/pay", "v1.0", "v1.1", "v1.2")
		bad := h.publishVersions("pos/till", "v1.0", "v1.1", "v1.2")["v1.2"]
		h.blockTill(h.publishVersions("pos/typo", "v15.0", "v0.1", "v0.2")["v15.0"].digest)
		h.blockTill(h.publishVersions("pos/only", "v1")["v1"].digest)
		var entries []string
		platforms := h.publishVersions("pos/multi", "amd64", "arm64")
		for arch, img := range platforms {
			const format = `{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":%q}}`
			entries = append(entries, fmt.Sprintf(format, oci.TypeImage, img.digest, len(img.manifest), arch))
		}
		index := []byte(`{"schemaVersion":2,"manifests":[` + strings.Join(entries, ",") + `]}`)
		h.publishIndex("pos/multi", "both", image{manifest: index, digest: digest.FromBytes(index)})
		h.blockTill(platforms["arm64"].digest)
		h.blockTill(bad.digest)
		for name, row := range map[string]struct{ pin, want string }{
			"the newest is blocked (dagster-io/dagster#10607)":       {`{"repo":"pos/till","newest":1}`, "till:v1.1 !till:v1.2"},
			"the highest is a mistake (prefix-dev/pixi#5648)":        {`{"repo":"pos/typo","newest":1}`, "typo:v0.2 !typo:v15.0"},
			"all are blocked (GitoxideLabs/cargo-smart-release#127)": {`{"repo":"pos/only","newest":1}`, "!only:v1"},
			"separate repositories":                                  {`{"repo":"pos/*","tag":"v1.*","newest":1}`, "pay:v1.2 till:v1.1 !till:v1.2"},
			"a release":                                              {`{"repo":"pos/*","tag":"v1.*","newest":1,"together":true}`, "pay:v1.1 pay:v1.2 till:v1.1 !till:v1.2"},
			"all platforms":                                          {`{"repo":"pos/multi","tag":"both"}`, "!multi:both"},
			"the bad platform":                                       {`{"repo":"pos/multi","tag":"both","platforms":["linux/arm64"]}`, "!multi:both"},
			"the good platform":                                      {`{"repo":"pos/multi","tag":"both","platforms":["linux/amd64"]}`, "multi:both"},
			"a digest":                                               {fmt.Sprintf(`{"repo":"pos/till","tag":%q}`, bad.digest), "!till:" + sitelist.DigestTag(bad.digest)},
		} {
			var pin admin.SitePin
			if err := json.Unmarshal([]byte(row.pin), &pin); err != nil {
				t.Fatal(err)
			}
			list, err := h.nodes[0].fleet.ListForPins(t.Context(), []admin.SitePin{pin})
			var got []string
			for _, entry := range list.Images {
				text := strings.TrimPrefix(entry.Name().String(), "pos/")
				if entry.IsBlocked() {
					text = "!" + text
				}
				got = append(got, text)
			}
			if strings.Join(got, " ") != row.want {
				t.Errorf("%s: got %s, %v; want %s", name, got, err, row.want)
			}
		}
	})
}

// A copy that the destination itself refuses must not stop the rest: goharbor/harbor#15283.
func TestAZonePinIsCompleteWithoutItsBlockedImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, mirror := newCluster(t, 1), newCluster(t, 1)
		mirror.mirrorMesh(head)
		var images []image
		for i := range 6 {
			images = append(images, newImage(100))
			head.push(0, "pos/till", fmt.Sprint("v", i), images[i])
		}
		mirror.pull(0, "pos/till", "v0", images[0])
		mirror.blockTill(images[0].digest)
		mirror.blockTill(images[1].digest)
		for _, img := range images[2:5] {
			head.blockTill(img.digest)
		}
		for c, want := range map[*cluster]int64{head: 3, mirror: 1} {
			c.pin(0, admin.Pin{Zone: "default", Repo: "pos/till", Tag: "v*"})
			c.await("a complete pin", func() error {
				if got := c.pinStatus(0); !got.Holds || got.Images != want || !strings.Contains(got.Warning, "is blocked") {
					return fmt.Errorf("%+v", got)
				}
				return nil
			})
		}
		for tag, want := range map[string]bool{"v2": true, "v5": false} {
			if head.readTagInfo(0, "pos/till", tag).Blocked != want || (head.where(0, "pos/till", tag).Blocked != "") != want {
				t.Errorf("tags and where must call %s blocked: %t", tag, want)
			}
		}
		head.nodes[0].Stop()
		mirror.pull(0, "pos/till", "v5", images[5])
	})
}

func TestOnlyABlockedTagStaysDeleted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, good, bad := newCluster(t, 1), newImage(100), newImage(100)
		c.push(0, "app", "v1", good)
		c.push(0, "app", "v2", bad)
		c.blockTill(bad.digest)
		c.deleteAsRm(admin.DeletionTarget{All: true})
		preview, err := c.webhookClient(0).PreviewUndelete(t.Context(), admin.UndeleteQuery{Repository: "app"})
		if len(preview.Refused) != 1 || preview.Refused[0].Name != "app:v2" || strings.Contains(fmt.Sprint(preview.Images), "v2") {
			t.Fatalf("%+v, %v", preview, err)
		}
		c.refusesUndelete(c.webhookClient(0), "", "could not be restored: 1, such as app:v2")
		c.pull(0, "app", "v1", good)
		c.do(0, http.StatusNotFound, http.MethodGet, "/v2/app/manifests/v2", nil)
		c.operate(0, http.StatusOK, http.MethodDelete, "blocks?digest="+bad.digest.String())
		c.mustUndelete(0, "v2")
		c.pull(0, "app", "v2", bad)
	})
}
