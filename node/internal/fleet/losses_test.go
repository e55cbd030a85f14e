package fleet

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func (s *testSite) reportLeaving(node int, tags ...sitelist.LeavingTag) {
	s.report(node, sitelist.Report{Complete: s.list.Hash, Current: s.list.Hash, Grace: &s.list.Grace.Period, Leaving: tags})
}

func TestEveryChangeNamesWhatSitesLose(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, _ := newCompleteShop(t) // shop-1 reports like an older site
		m.push("pos/till", "v2", "second", "")
		m.push("ring/one", "stable", "ring", "")
		m.pin(admin.SitePin{Site: "*", Labels: []string{"ring=1"}, Repo: "ring/one"})
		shop := m.addSite("shop-2", "**", "ring=1")
		shop.update()
		shop.reportLeaving(0)
		second := admin.SiteSelector{Site: "shop-2"}
		for want, proposal := range map[string]admin.SiteProposal{
			"[]": {AddPin: &admin.SitePin{Site: "*", Repo: "**"}},
			"[{1 [shop-1] 1 [pos/till:stable] 0s} {1 [shop-2] 1 [pos/till:stable] 168h0m0s}]": {AddPin: &admin.SitePin{Site: "*", Repo: "pos/**", Newest: 1}},
			"[{1 [shop-2] 1 [ring/one:stable] 168h0m0s}]":                                     {RemovePin: &admin.SitePin{Site: "*", Labels: []string{"ring=1"}, Repo: "ring/one"}},
			"[{1 [shop-2] 1 [ring/one:stable] 1h0m0s}]":                                       {Sites: second, Edit: &admin.SiteEdit{SetLabels: []string{"ring=2"}, Grace: new(time.Hour)}},
			"[{1 [shop-2] 1 [pos/menu:stable] 168h0m0s}]":                                     {Sites: second, Edit: &admin.SiteEdit{Allow: []string{"pos/till", "ring/*"}}},
			"[{1 [shop-1] 3 [pos/menu:stable pos/till:stable pos/till:v2] 0s}]":               {Pins: &[]admin.SitePin{{Site: "shop-2", Repo: "**"}}},
		} {
			if got, err := m.admin.PreviewSiteLosses(t.Context(), proposal); err != nil || fmt.Sprint(got.Groups) != want {
				t.Errorf("got %v, %v; want %s", got.Groups, err, want)
			}
		}
		got, err := m.nodes[0].PreviewLosses(t.Context(), admin.SiteProposal{}, []admin.DeletionResult{{Repository: "pos/till", Tags: []string{"v2"}}})
		if err != nil || fmt.Sprint(got) != "{2 [{2 [shop-1 shop-2] 1 [pos/till:v2] 0s}] 0 0 [] []}" {
			t.Errorf("a deletion: %v, %v", got, err)
		}
		shop.wantState(admin.SiteComplete)
		m.want(m.send(0, "POST", "/flotilla/v1/site-losses", shop.credentials(), "{}"), 403, "")
	})
}

func TestOnlyADeliberateDeletionWithdrawsALeavingTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, shop := newCompleteShop(t)
		var leaving []sitelist.LeavingTag
		for _, image := range shop.list.Images {
			leaving = append(leaving, sitelist.LeavingTag{Name: image.Name(), Digest: image.Digest})
		}
		_, err := m.admin.RemoveSitePin(t.Context(), admin.SitePin{Site: "*", Repo: "pos/**"})
		m.must(err)
		shop.update()
		shop.reportLeaving(1, leaving...)
		m.nodes[1].storeSummaries(t.Context(), 0)
		if found := m.wantCompleteAt("pos/till", "stable", 0); found.Lingering != 1 || !found.LingeringAt[0].Served {
			t.Errorf("where: %+v", found)
		}
		_, err = m.catalog.DeleteTag(metadata.WithActor(t.Context(), metadata.RetentionActor), "pos/menu", "stable")
		m.must(err)
		m.want(shop.poll(1, "0"), 204, "")
		_, err = m.catalog.DeleteTag(t.Context(), "pos/till", "stable")
		m.must(err)
		polled := shop.apply(shop.poll(1, "0"))
		m.want(shop.poll(1, "0"), 204, "")
		bundled, err := m.nodes[0].ListForSite(t.Context(), shop.name)
		m.must(err)
		if want := []string{"pos/till:stable"}; !slices.Equal(polled.Grace.Withdrawn, want) || !slices.Equal(bundled.Grace.Withdrawn, want) {
			t.Errorf("withdrawn: %v and %v", polled.Grace, bundled.Grace)
		}
	})
}

func TestOldVersionsThatArePushedAgainDoNotDisplaceTheHighest(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		for _, tag := range []string{"v1.9", "v1.10", "v2.0", "v1.10", "v1.10-rc1", "v1.9"} {
			m.push("pos/till", tag, tag, "")
		}
		m.pin(admin.SitePin{Site: "*", Repo: "pos/till", Newest: 2})
		if got := m.addSite("shop-1", "**").update(); got != "pos/till:v1.10-rc1 pos/till:v1.9 pos/till:v2.0" {
			t.Errorf("the newest are %s", got)
		}
	})
}

// Older sites know no lineage, and hold the lists of another Centre.
func TestASiteWithAForgottenListGetsABranchOfItsOwn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, shop := newCompleteShop(t)
		trunk := shop.list.Centre
		m.nodes[0].storeSummaries(t.Context(), 0)
		for i := range maxSentLists {
			m.release(fmt.Sprint("in a bundle that is lost ", i))
			_, err := m.nodes[0].ListForSite(t.Context(), shop.name)
			m.must(err)
		}
		shop.update()
		if shop.list.Centre != trunk {
			t.Fatalf("lost bundles have led to %s", shop.list.Centre)
		}
		pollAfterForgottenList := func(tag string) {
			shop.list.Hash = sitelist.HashImages([]sitelist.Image{{Tag: tag}})
			shop.update()
		}
		pollAfterForgottenList("first")
		entries := m.entries.Load()
		pollAfterForgottenList("second")
		if shop.list.Centre == trunk || m.entries.Load() != entries {
			t.Fatalf("the centre is %s, after %d further entries", shop.list.Centre, m.entries.Load()-entries)
		}
		other := m.addSite("shop-2", "**")
		_, err := m.admin.ResumeSites(t.Context(), admin.SiteSelector{Site: "*"})
		m.must(err)
		shop.update()
		other.update()
		if !shop.list.IsCentreResumed() || other.list.Centre != trunk {
			t.Errorf("after the resume: %+v and %+v", shop.list, other.list)
		}
	})
}

// Otherwise a return to a snapshot would undo directives, such as blocks, without a hold.
func TestTheLineageCoversChangesThatLeaveTheHashAsItIs(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, shop := newCompleteShop(t)
		before := shop.list
		m.pin(admin.SitePin{Site: "other", Repo: "**"})
		shop.list = sitelist.List{}
		shop.update()
		if shop.list.Hash != before.Hash || before.Lineage.DescendsFrom(shop.list.Lineage) || !shop.list.Lineage.DescendsFrom(before.Lineage) {
			t.Errorf("%+v follows %+v", shop.list, before)
		}
	})
}
