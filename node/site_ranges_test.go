package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// awaitTagList waits until every node lists these tags of repo, in one page and in pages of one tag.
func (c *cluster) awaitTagList(repo, want string) {
	c.t.Helper()
	c.await("the tags "+want+" of "+repo, func() error {
		for i := range c.nodes {
			for _, query := range []string{"", "?n=1"} {
				if got := c.readTagPages(i, "/v2/"+repo+"/tags/list"+query); got != want {
					return fmt.Errorf("node %d lists %q for the query %q", i, got, query)
				}
			}
		}
		return nil
	})
}

func (c *cluster) readTagPages(i int, path string) string {
	var all []string
	for path != "" {
		var page struct{ Tags []string }
		a, _ := c.try(i, http.MethodGet, path, nil)
		_ = json.Unmarshal(a.body, &page)
		if len(page.Tags) == 0 {
			break
		}

		all = append(all, page.Tags...)
		path, _, _ = strings.Cut(strings.TrimPrefix(a.header.Get("Link"), "<"), ">")
	}
	return strings.Join(all, " ")
}

func TestVersionRangesObeyRecallsAndPauses(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				h := newHeadOffice(t)
				h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"1.*","newest":3,"together":true}`)
				ship := h.addShip()
				h.publishVersions("pos/chart", "1.0.0", "1.1.0", "1.2.0")
				till := h.publishVersions("pos/till", "1.0.0", "1.1.0", "1.2.0")
				shop := h.newShop(nodes)
				h.awaitShop(admin.SiteComplete, "", till["1.2.0"])
				h.carryBundleTo(ship)

				h.blockTill(till["1.1.0"].digest)
				h.carryBundleTo(ship)
				shop.awaitTagList("pos/till", "1.0.0 1.2.0")
				ship.awaitTagList("pos/till", "1.0.0 1.2.0")
				if tags, err := h.nodes[0].catalog.TagHere("pos/till", "1.1.0"); err != nil || tags.Digest == "" || h.nodes[0].siteLists.IsTagOmitted(t.Context(), "pos/till", "1.1.0") {
					t.Errorf("the centre has the blocked tag as %+v, %v, want it kept and listed", tags, err)
				}

				wantText(t, h.administer(http.MethodPost, "site-pause?site=*", ""), `"holdsNewTags":true`)
				next := h.publishVersions("pos/till", "1.3.0")["1.3.0"]
				h.carryBundleTo(ship)
				shop.await("the new tag", func() error { return shop.tagged("pos/till", "1.3.0", next.digest) })
				for _, site := range []*cluster{shop, ship.cluster} {
					site.awaitTagList("pos/till", "1.0.0 1.2.0")
					site.pull(0, "pos/till", "1.3.0", next)
				}

				h.administer(http.MethodPost, "site-resume?site=*", "")
				h.carryBundleTo(ship)
				shop.awaitTagList("pos/till", "1.0.0 1.2.0 1.3.0")
				ship.awaitTagList("pos/till", "1.0.0 1.2.0 1.3.0")
			})
		})
	}
}

func TestARecallNamesWhatRangesStillSelect(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"1.*","newest":3,"together":true}`)
		var till, chart image
		for _, version := range []string{"1.0.0", "1.1.0"} {
			till = h.publishVersions("pos/till", version)[version]
			chart = h.publishVersions("pos/chart", version)[version]
		}
		h.newShop(1, func(cfg *Config) { cfg.Version = "v0.9.0" })
		h.awaitShop(admin.SiteComplete, "", till)

		for maySeeNames, want := range map[bool]string{true: "0.10.0: 1 (shop-1)", false: "0.10.0: 1"} {
			s := h.nodes[0].statusForClient(t.Context(), maySeeNames)
			hasNote := slices.ContainsFunc(s.Notes, func(note string) bool { return strings.HasSuffix(note, want) })
			if isNamed := strings.Contains(fmt.Sprint(s.Warnings), "shop-1"); !hasNote || isNamed != maySeeNames {
				t.Errorf("a client that may see names (%t) gets %q and %v, want a note that ends with %q", maySeeNames, s.Notes, s.Warnings, want)
			}
		}

		warnings := fmt.Sprint(h.recallImage("pos/till", till).Warnings)
		wantText(t, []byte(warnings), "still select pos/chart:1.1.0", "listing the blocked image; upgrade shop-1")
		if warnings = fmt.Sprint(h.recallImage("pos/chart", chart).Warnings); strings.Contains(warnings, "of the same release") {
			t.Errorf("the recall of the release's last image warns %s, want no further image", warnings)
		}
	})
}

func TestAPusherGetsAForecastWithoutNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-1","repo":"pos/**","tag":"stable"}`)
		images := h.publishVersions("pos/till", "stable", "v2")
		h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", images["stable"])

		const path = "/flotilla/v1/site-forecast?image=pos/till:v2"
		wantText(t, h.administer(http.MethodGet, strings.TrimPrefix(path, "/flotilla/v1/"), ""), "shop-1", "pos/till:stable")

		// The account ci may push, but not list.
		body := h.do(0, http.StatusOK, http.MethodGet, path, nil, "Authorization", ciLogin).body
		wantText(t, body, `"sites":1`, `"haveCount":1`)
		if strings.Contains(string(body), "shop") || strings.Contains(string(body), "stable") {
			t.Errorf("a pusher gets the forecast %s, want no site and no other tag", body)
		}

		h.do(0, http.StatusForbidden, http.MethodGet, path+"&image=hr/pay:v1", nil, "Authorization", ciLogin)
		h.do(0, http.StatusForbidden, http.MethodGet, path+"&image=hr/pay@"+images["v2"].digest.String(), nil, "Authorization", ciLogin)
		h.do(0, http.StatusForbidden, http.MethodGet, "/flotilla/v1/site-forecast", nil, "Authorization", ciLogin)
		h.do(0, http.StatusUnauthorized, http.MethodGet, path, nil)
	})
}

func TestWhoMaySearchSitesForAMirroredImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		upstream := &headOffice{cluster: newCluster(t, 1)}
		upstream.publishVersions("pos/redis", "8")
		h.administer(http.MethodPost, "upstreams", `{"host":"up.example","url":"http://`+upstream.nodes[0].Addr()+`"}`)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		h.newShop(1)
		h.do(0, http.StatusOK, http.MethodGet, "/v2/up.example/pos/redis/manifests/8", nil, "Authorization", annLogin)

		const mayPull = `{"who":["ci"],"repositories":["up.example/**"],"allow":["pull"]}`
		const mayPush = `{"who":["ci"],"repositories":["pos/**"],"allow":["pull","push"]}`
		for _, row := range []struct {
			rules, site string
			status      int
		}{
			{mayPull, "*", http.StatusOK},
			{mayPull, "shop-1", http.StatusOK},
			{mayPull, "shop-*", http.StatusOK},
			{mayPull, "s*", http.StatusForbidden},
			{mayPull, "x*", http.StatusForbidden},
			{mayPull + "," + mayPush, "s*", http.StatusOK},
			{mayPush, "*", http.StatusForbidden},
		} {
			h.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`{"rules":[`+row.rules+`]}`)...)
			h.do(0, row.status, http.MethodGet, "/flotilla/v1/site-where?repo=up.example/pos/redis&ref=8&site="+row.site, nil, "Authorization", ciLogin)
			h.do(0, row.status, http.MethodGet, "/flotilla/v1/site-forecast?image=up.example/pos/redis:8&site="+row.site, nil, "Authorization", ciLogin)
		}
	})
}
