package fleet

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

func TestEnrolment(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		ctx, rights := t.Context(), admin.SiteEdit{Allow: []string{"pos/**"}, SetLabels: []string{"ring=1"}}
		first, second := sitelist.NewSecret(), sitelist.NewSecret()

		token, err := m.admin.AddSite(ctx, admin.NewSite{Name: "ship", SiteEdit: rights})
		m.must(err)
		ship := &testSite{m: m, name: "ship", secret: first}
		ship.wantState(admin.SitePending)
		m.want(m.enrol(0, "mistyped", "ship", first), 403, "does not know this token")
		m.want(m.enrol(0, token.Token, "", first), 200, `"name":"ship"`)
		m.want(m.enrol(1, token.Token, "", first), 200, `"name":"ship"`) // the first answer was lost
		m.want(m.enrol(0, token.Token, "", second), 409, "--replace")
		ship.update()

		if _, err := m.admin.AddSite(ctx, admin.NewSite{Name: "ship", SiteEdit: rights}); client.StatusCode(err) != 409 {
			t.Errorf("adding a site twice: %v", err)
		}
		replacement, err := m.admin.AddSite(ctx, admin.NewSite{Name: "ship", Replace: true})
		m.must(err)
		m.want(ship.poll(0, "0"), 401, "revoked")
		m.want(m.enrol(0, token.Token, "ship", first), 403, "")
		m.want(m.enrol(0, replacement.Token, "", second), 200, `"allow":["pos/**"]`)

		window := "22:00-06:00"
		rights.Window = &window
		reusable, err := m.admin.AddSiteToken(ctx, admin.NewSiteToken{Name: "shops", Names: "sh*", Uses: 3, SiteEdit: rights})
		m.must(err)
		m.want(m.enrol(0, reusable.Token, "office", first), 403, "is for sites named sh*")
		m.want(m.enrol(0, reusable.Token, "Shop 1", first), 400, "invalid site name")
		m.want(m.enrol(0, reusable.Token, "ship", first), 409, "another machine")
		m.want(m.enrol(0, reusable.Token, "shop-1", first), 200, "")
		m.want(m.enrol(0, reusable.Token, "shop-2", first), 200, "")
		shop := &testSite{m: m, name: "shop-1", secret: first}
		shop.update()
		if shop.list.Settings.Window != window {
			t.Errorf("the settings are %+v", shop.list.Settings)
		}

		removed, err := m.admin.RemoveSite(ctx, "shop-2")
		m.must(err)
		if !strings.Contains(fmt.Sprint(removed.Warnings), "edge token remove shops") {
			t.Errorf("warnings: %v", removed.Warnings)
		}
		m.want(m.enrol(0, reusable.Token, "shop-2", first), 403, "was removed; to admit it again, give it a token from flotilla edge add shop-2 --allow")

		late, err := m.admin.AddSite(ctx, admin.NewSite{Name: "late", SiteEdit: rights})
		m.must(err)
		m.skew.Store(int64(defaultTokenTTL + time.Minute))
		m.want(m.enrol(0, late.Token, "", first), 403, "expired")
		m.want(m.enrol(0, reusable.Token, "shop-3", first), 403, "expired")
		_, err = m.admin.RemoveSiteToken(ctx, "shops")
		m.must(err)
		m.want(m.enrol(0, reusable.Token, "shop-1", first), 200, "")
		m.want(shop.poll(0, "0"), 204, "")

		badZone, slow := "Mars/Olympus", int64(1)
		for what, edit := range map[string]admin.SiteEdit{
			"time zone": {TimeZone: &badZone}, "daily time window": {Window: &badZone}, "rate": {Rate: &slow},
			"label": {SetLabels: []string{"ring"}}, "pattern": {Allow: []string{"POS"}},
		} {
			if _, err := m.admin.EditSites(ctx, admin.SiteSelector{Site: "*"}, edit); client.StatusCode(err) != 400 || !strings.Contains(err.Error(), what) {
				t.Errorf("an invalid %s: %v", what, err)
			}
		}
	})
}

func TestEnrolmentsShareEntriesAndNeverExceedTheUses(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const uses = 600
		m := newTestMesh(t, 0)
		token, err := m.admin.AddSiteToken(t.Context(), admin.NewSiteToken{Name: "all", Names: "*", Uses: uses, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}})
		m.must(err)
		var enrolled atomic.Int64
		var wg sync.WaitGroup
		for i := range uses + 50 {
			wg.Go(func() {
				time.Sleep(time.Duration(i/50) * time.Millisecond) // batches grow with the age of a burst, and commits take no simulated time
				request := sitelist.EnrolRequest{Token: token.Token, Name: fmt.Sprintf("s%03d", i), MeshID: "m", SecretHash: sitelist.HashSecret("secret")}
				if _, err := m.nodes[i%2].Enrol(t.Context(), request); err == nil {
					enrolled.Add(1)
				} else if !strings.Contains(err.Error(), "its limit") {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if enrolled.Load() != uses || m.nodes[0].CountSites() != uses || m.entries.Load() > uses/4 {
			t.Errorf("%d enrolled and %d stored, in %d entries", enrolled.Load(), m.nodes[0].CountSites(), m.entries.Load())
		}

		changed, err := m.admin.EditSites(t.Context(), admin.SiteSelector{Site: "s*"}, admin.SiteEdit{SetLabels: []string{"ring=2"}})
		m.must(err)
		listed := 0
		for query := (admin.SiteQuery{SiteSelector: admin.SiteSelector{Labels: []string{"ring=2"}}, Limit: 250}); ; {
			page, err := m.admin.Sites(t.Context(), query)
			m.must(err)
			listed, query.After = listed+len(page.Sites), page.Next
			if page.Next == "" {
				break
			}
		}
		if changed.Sites != uses || listed != uses {
			t.Errorf("%d changed, %d listed", changed.Sites, listed)
		}
	})
}

func TestABurstOfEnrolmentsAgesUntilItPauses(t *testing.T) {
	now := time.Now()
	b := burst{began: now.Add(-time.Minute), lastBatch: now}
	if none, running, ended := (burst{}).ageAt(now), b.ageAt(now.Add(time.Second)), b.ageAt(now.Add(burstGap)); none != 0 || running != 61*time.Second || ended != 0 {
		t.Errorf("the ages are %s, %s and %s", none, running, ended)
	}
	c := New()
	for range maxSitesPerEntry {
		c.enrolments <- &enrolment{}
	}
	if batch := c.collectBatch(t.Context(), &enrolment{}, time.Hour); len(batch) != maxSitesPerEntry { // a full batch does not wait
		t.Errorf("the batch has %d requests", len(batch))
	}
}

func TestBackupHasSitesAndResumeNamesTheCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.push("pos/till", "v1", "till", "")
		shop := m.addSite("shop-1", "pos/**")
		m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
		shop.update()
		shop.reportComplete(0)
		m.nodes[0].storeSummaries(t.Context(), 0)
		backup, err := m.catalog.Backup(t.Context())
		m.must(err)
		var stream bytes.Buffer
		_, err = stream.ReadFrom(backup)
		m.must(err)
		m.must(backup.Close())

		restored := newTestMesh(t, 0, func(c *catalogtest.Mesh) { c.Cluster.ID = "5f2e8d7b-9c30-4a1f-8ab4-6d8e0f203b45" })
		dropped := restored.addSite("other", "**")
		restored.must(restored.catalog.Restore(t.Context(), &stream, restored.catalog.LogTime()))
		restored.want(dropped.poll(0, "0"), 401, "")
		if m.nodes[0].CountUnheardSinceRestore() != 0 || restored.nodes[0].CountUnheardSinceRestore() != 1 {
			t.Error("only the restored centre must warn that a recall may not move the shop's tags")
		}
		shop.m, shop.list = restored, sitelist.List{}
		if got := shop.update(); got != "pos/till:v1" || shop.list.IsCentreResumed() {
			t.Errorf("the list is %+v", shop.list)
		}
		_, err = restored.admin.ResumeSites(t.Context(), admin.SiteSelector{Site: "*"})
		m.must(err)
		shop.update()
		if !shop.list.IsContentResumed() {
			t.Errorf("not resumed: %+v", shop.list)
		}
		restored.push("pos/till", "v2", "next", "")
		shop.update()
		if !shop.list.IsCentreResumed() || shop.list.IsContentResumed() {
			t.Errorf("after a further change: %+v", shop.list)
		}
	})
}

func TestARemovedSiteStaysOutWhileAnyTokenCoversItsName(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		secret := sitelist.NewSecret()
		addToken := func(name, names string, uses int) string {
			token, err := m.admin.AddSiteToken(t.Context(), admin.NewSiteToken{Name: name, Names: names, Uses: uses, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}})
			m.must(err)
			return token.Token
		}
		removeToken := func(name string) {
			_, err := m.admin.RemoveSiteToken(t.Context(), name)
			m.must(err)
		}
		first := addToken("first", "shop-*", 9)
		second := addToken("second", "shop-*", 9)
		addToken("unrelated", "ship-*", 9)
		single := addToken("single", "shop-*", 1)
		m.want(m.enrol(0, single, "shop-1", secret), 200, "")
		m.want(m.enrol(0, single, "shop-2", secret), 403, "its limit")
		m.want(m.enrol(0, "mistyped", "shop-1", secret), 403, "does not know this token")
		_, err := m.admin.RemoveSite(t.Context(), "shop-1")
		m.must(err)
		removeToken("first")
		m.want(m.enrol(0, first, "shop-2", secret), 403, "does not know this token")
		m.want(m.enrol(0, second, "shop-1", secret), 403, "was removed")
		removeToken("second")
		m.want(m.enrol(0, addToken("new", "shop-*", 9), "shop-1", secret), 200, "")
		if _, err := m.admin.RemoveSiteToken(t.Context(), "mistyped"); client.StatusCode(err) != 404 {
			t.Errorf("removing an unknown token: %v", err)
		}
		if _, err := m.admin.RemoveSite(t.Context(), "mistyped"); client.StatusCode(err) != 404 {
			t.Errorf("removing an unknown site: %v", err)
		}
	})
}

func TestRemovedAndEnrollingSitesCountAgainstTheLimit(t *testing.T) {
	t.Parallel()
	token := tokenRecord{SiteToken: admin.SiteToken{Name: "all", Names: "*", Uses: 9, Expires: time.Now()}, Hash: sitelist.HashSecret("token")}
	r := &records{sites: map[string]*site{"enrolled": {}}, tokens: map[string]tokenRecord{"all": token}, tombstones: map[string]bool{}}
	for i := range maxSites - 2 {
		r.tombstones[fmt.Sprint(i)] = true
	}
	plan := enrolmentPlan{records: r, sites: map[string]*site{}, tokens: map[string]tokenRecord{}}
	for _, name := range []string{"last", "excess"} {
		if _, err := plan.enrol(sitelist.EnrolRequest{Token: "token", Name: name}); (err == nil) != (name == "last") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
