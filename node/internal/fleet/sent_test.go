package fleet

import (
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// newCompleteShop returns a site that has reported the image "good" as pos/till:stable, beside pos/menu:stable.
func newCompleteShop(t *testing.T) (*testMesh, *testSite) {
	m := newTestMesh(t, 0)
	m.release("good")
	m.push("pos/menu", "stable", "menu", "")
	shop := m.addSite("shop-1", "pos/**", "ring=1")
	m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
	shop.update()
	shop.reportComplete(0)
	return m, shop
}

func (m *testMesh) release(content string) digest.Digest {
	m.Helper()
	d := m.push("pos/till", "stable", content, "")
	_, err := m.nodes[0].syncEvaluation(m.Context())
	m.must(err)
	return d
}

// crash makes the nodes forget all that they have not stored.
func (m *testMesh) crash() {
	for _, n := range m.nodes {
		n.contactsMu.Lock()
		clear(n.contacts)
		n.contactsMu.Unlock()
		n.directory.mu.Lock()
		n.directory.records = newDirectory().records
		n.directory.markChanged(nil)
		n.directory.mu.Unlock()
	}
}

func (m *testMesh) wantCompleteAt(repo, ref string, sites int) admin.ImageAtSites {
	m.Helper()
	got, err := m.admin.WhereAtSites(m.Context(), repo, ref, admin.SiteSelector{Site: "*"})
	m.must(err)
	if got.Complete != sites {
		m.Fatalf("%+v, want it complete at %d", got, sites)
	}
	return got
}

func TestAnOldReportDoesNotConfirmARollback(t *testing.T) {
	t.Parallel()
	for way, send := range map[string]func(*testSite){
		"poll":        func(s *testSite) { s.update() },
		"lost answer": func(s *testSite) { s.m.want(s.poll(0, "0"), 200, "") },
		"bundle": func(s *testSite) {
			_, err := s.m.nodes[0].ListForSite(s.m.Context(), s.name)
			s.m.must(err)
		},
	} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m, shop := newCompleteShop(t)
				m.nodes[0].storeSummaries(t.Context(), 0)
				m.release("never sent")
				m.release("good")
				m.wantCompleteAt("pos/till", "stable", 1)

				m.release("bad")
				send(shop)
				shop.report(0, shop.wantState(admin.SiteCopying).Report) // it was in transit
				m.release("good")
				m.wantCompleteAt("pos/till", "stable", 0)
				m.wantCompleteAt("pos/menu", "stable", 1)
				m.crash()
				m.wantCompleteAt("pos/till", "stable", 0)

				shop.update()
				if site := shop.wantState(admin.SiteCopying); site.Complete || !site.Outdated {
					t.Errorf("before the new report: %+v", site.Site)
				}
				m.want(shop.poll(0, "5m"), 204, "") // the prompt for a report
				shop.reportComplete(1)
				m.wantCompleteAt("pos/till", "stable", 1)

				entries := m.entries.Load()
				m.want(shop.poll(0, "0"), 204, "")
				shop.list = sitelist.List{}
				shop.update()
				if m.entries.Load() != entries {
					t.Error("a poll for an unchanged list wrote to the log")
				}
			})
		})
	}
}

func TestWhereNamesTheSitesThatStillServeAnImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, silent := newCompleteShop(t)
		cut, healed, spared := m.addSite("cut", "**"), m.addSite("healed", "**"), m.addSite("spared", "**")
		follow := func(sites ...*testSite) {
			for _, s := range sites {
				s.update()
				s.reportComplete(1)
			}
		}
		follow(spared)
		bad := m.release("bad")
		wantLingering := func(want string) {
			t.Helper()
			var got []string
			for _, s := range m.wantCompleteAt("pos/till", bad.String(), 0).LingeringAt {
				got = append(got, fmt.Sprint(s.Name, " ", s.Served))
			}
			if strings.Join(got, ", ") != want {
				t.Fatalf("got %q, want %s", got, want)
			}
		}
		follow(cut, healed)
		silent.update()
		for i := range maxRecentLists + 1 {
			m.release(fmt.Sprint("fix ", i))
			healed.wantState(admin.SiteCopying)
		}
		follow(healed)
		wantLingering("cut true, shop-1 false")
		if got := cut.wantState(admin.SiteCopying).LastServed["pos/till:stable"]; got != bad {
			t.Errorf("last served: %s", got)
		}

		_, err := m.catalog.DeleteTagged(t.Context(), "pos/till", bad, nil)
		m.must(err)
		follow(silent)
		before := cut.list.Hash
		cut.update()
		cut.report(1, sitelist.Report{Complete: before, Current: cut.list.Hash, Incomplete: []sitelist.IncompleteImage{{Repo: "pos/till", Tag: "stable", Served: bad}}})
		wantLingering("cut true")
	})
}

func TestASiteThatWasCopyingAnImageMayServeIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, shop := newCompleteShop(t)
		good, before := m.release("good"), shop.list.Hash
		bad := m.release("bad")
		shop.update()
		m.release("good")
		for isPaused, want := range map[bool]int{false: 1, true: 0} {
			shop.report(0, sitelist.Report{
				Complete: before, Current: shop.list.Hash, Paused: isPaused,
				Incomplete: []sitelist.IncompleteImage{{Repo: "pos/till", Tag: "stable", Served: good}},
			})
			if got := m.wantCompleteAt("pos/till", bad.String(), 0); got.Lingering != want {
				t.Errorf("paused=%v: %+v", isPaused, got)
			}
		}
	})
}

func TestAWipedSiteIsNotComplete(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, _ := newCompleteShop(t)
		token, err := m.admin.AddSiteToken(t.Context(), admin.NewSiteToken{Name: "shops", Names: "*", Uses: 1, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}})
		m.must(err)
		box := &testSite{m: m, name: "box", secret: sitelist.NewSecret()}
		m.want(m.enrol(0, token.Token, box.name, box.secret), 200, "")
		box.update()
		box.reportComplete(0)
		m.nodes[0].storeSummaries(t.Context(), 0)
		m.want(m.enrol(1, sitelist.NewToken(), box.name, sitelist.NewSecret()), 403, "")
		m.wantCompleteAt("pos/till", "stable", 2)

		entries := m.entries.Load()
		for range 3 {
			m.want(m.enrol(1, token.Token, box.name, sitelist.NewSecret()), 403, "") // the token is used up
		}
		if n := m.entries.Load() - entries; n != 1 {
			t.Errorf("the refusals wrote %d entries", n)
		}
		m.crash()
		m.wantCompleteAt("pos/till", "stable", 1)
		if site := box.wantState(admin.SiteFailing); site.Complete || !strings.Contains(site.Why, "edge add box --replace") {
			t.Errorf("%+v", site.Site)
		}
		m.want(box.poll(0, "0"), 204, "") // the other machine only had the same host name
		box.wantState(admin.SiteComplete)
	})
}

func TestOnlyASiteThatObeysItsPauseIsStaged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, shop := newCompleteShop(t)
		old, other := m.addSite("old", "**", "ring=1"), m.addSite("other", "**", "ring=2")
		ring := admin.SiteSelector{Site: "*", Labels: []string{"ring=1"}}
		want := func(s *testSite, state, pause string) {
			t.Helper()
			if got := s.wantState(state).Pause; got != pause {
				t.Fatalf("the pause of %s is %q, want %q", s.name, got, pause)
			}
		}
		_, err := m.admin.PauseSites(t.Context(), ring)
		m.must(err)
		want(shop, admin.SiteCopying, admin.PauseRequested)
		other.update()
		want(other, admin.SiteUnknown, "")

		m.release("next")
		shop.update()
		shop.report(1, sitelist.Report{Current: shop.list.Hash, Paused: true, Reason: sitelist.ReasonStaged, IncompleteCount: 1})
		old.update()
		want(old, admin.SiteUnknown, admin.PauseRequested)
		old.reportComplete(0)
		want(shop, admin.SiteStaged, admin.PauseConfirmed)
		want(old, admin.SiteComplete, admin.PauseUnsupported)
		if found, warnings := m.wantCompleteAt("pos/till", "stable", 1), fmt.Sprint(m.nodes[0].Warnings()); found.Staged != 1 || !strings.Contains(warnings, "ignore their pause: 1") {
			t.Errorf("%+v; warnings: %s", found, warnings)
		}
		m.release("later")
		want(shop, admin.SiteCopying, admin.PauseConfirmed)

		m.release("next")
		_, err = m.admin.ResumeSites(t.Context(), ring)
		m.must(err)
		shop.update()
		want(shop, admin.SiteCopying, "")
		_, err = m.admin.PauseSites(t.Context(), ring)
		m.must(err)
		want(shop, admin.SiteCopying, admin.PauseRequested)
	})
}

// The site may have switched between a backup and its restore, so the report in the backup proves nothing.
func TestAReportToAnEarlierCentreIsNotComplete(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, shop := newCompleteShop(t)
		c := m.nodes[0]
		c.contactsMu.Lock()
		c.contacts[shop.name].Centre += "-before-the-restore"
		c.contactsMu.Unlock()
		c.storeSummaries(t.Context(), 0)
		m.crash()
		m.wantCompleteAt("pos/till", "stable", 0)
		shop.reportComplete(0)
		m.wantCompleteAt("pos/till", "stable", 1)
	})
}
