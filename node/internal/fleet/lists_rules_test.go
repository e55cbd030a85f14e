package fleet

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

func TestSitesShareAListOnlyIfItHasTheSameImages(t *testing.T) {
	t.Parallel()
	e := newEvaluation()
	addPin := func(site string, err error, repos ...string) {
		p := &offer.Result{Pin: offer.Pin{ID: site, SitePin: admin.SitePin{Site: site}}, Err: err}
		for _, repo := range repos {
			p.Repos = append(p.Repos, offer.Repository{Name: repo, Images: []sitelist.Image{{Repo: repo, Tag: "v1", Digest: digest.FromString(repo)}}})
		}
		e.pins = append(e.pins, p)
	}
	first, second := errors.New("first"), errors.New("second")
	addPin("shop", nil, "hr", "pos")
	addPin("kiosk", nil, "pos")
	addPin("ship", first)
	addPin("van", second)
	contentFor := func(name, right string) *content {
		s := newSiteWithRight(right)
		s.name = name
		return e.contentFor(s)
	}

	all, byRight, byPin := contentFor("shop", "**"), contentFor("shop", "pos"), contentFor("kiosk", "**")

	if len(all.images) != 2 || len(byRight.images) != 1 || byPin != byRight {
		t.Errorf("the lists are %v, %v and %v; want both images, and then one shared list with pos", all.images, byRight.images, byPin.images)
	}
	if ship, van := contentFor("ship", "**").err, contentFor("van", "**").err; !errors.Is(ship, first) || !errors.Is(van, second) {
		t.Errorf("two sites without a list have the errors %v and %v, want each its own", ship, van)
	}
}

func TestSitesWithTheSameImagesShareNoListIfOnlyOneNamesABlockedImage(t *testing.T) {
	t.Parallel()
	e := newEvaluation()
	images := []sitelist.Image{
		{Repo: "app", Tag: "v1", Digest: digest.FromString("good")},
		sitelist.Image{Repo: "app", Tag: "v2", Digest: digest.FromString("bad")}.MarkBlocked(),
	}
	for _, pin := range []admin.SitePin{{Site: "shop", Repo: "app"}, {Site: "ship", List: "pods", Names: "app:v1\napp:v2\n"}} {
		compiled, err := offer.Compile(pin)
		if err != nil {
			t.Fatal(err)
		}
		e.pins = append(e.pins, &offer.Result{Pin: compiled, Repos: []offer.Repository{{Name: "app", Images: images}}})
	}

	for name, want := range map[string]int{"shop": 0, "ship": 1} {
		s := newSiteWithRight("**")
		s.name = name
		if got := e.contentFor(s).unreplaced; len(got) != want {
			t.Errorf("%s lacks a replacement for %v, want %d such images", name, got, want)
		}
	}
}

// Members send the same list to a site, so the order of a map must not show.
func TestEachSiteGetsTheWithdrawalsOfItsOwnRightsInAFixedOrder(t *testing.T) {
	t.Parallel()
	for range 20 {
		w := followHistory(deleteImage("app", "1", "ann", "a", "b"))
		for _, row := range []struct {
			site *site
			want string
		}{
			{site: newSiteWithRight("app"), want: "[app:a app:b app@1]"},
			{site: &site{}, want: "[]"},
			{site: newSiteWithRight("**"), want: "[app:a app:b app@1]"},
		} {
			if got := fmt.Sprint(w.listInRights(row.site)); got != row.want {
				t.Fatalf("a site with the rights %q gets %s, want %s", row.site.Allow, got, row.want)
			}
		}
	}
}

func TestAListHasOnlyTheLatestWithdrawals(t *testing.T) {
	t.Parallel()
	var changes []metadata.NameChange
	for n := range sitelist.MaxWithdrawn + 1 {
		changes = append(changes, deleteImage("app", digest.Digest(fmt.Sprint(n)), "ann"))
	}

	got := followHistory(changes...).listInRights(newSiteWithRight("app"))

	if len(got) != sitelist.MaxWithdrawn || slices.Contains(got, "app@0") {
		t.Errorf("there are %d withdrawals, with the oldest: %t; want %d without it", len(got), slices.Contains(got, "app@0"), sitelist.MaxWithdrawn)
	}
}

func TestASiteConfirmsEvenASingleDeletion(t *testing.T) {
	t.Parallel()
	var grace sitelist.Grace

	followHistory(deleteImage("app", "1", "ann")).addDeletedImages(&grace, &sitelist.Report{}, nil, newContentOf("app"))

	if !slices.Equal(grace.Deleted, []string{"app@1"}) || grace.DeletedThrough != 1 {
		t.Errorf("the list has %+v, want app@1 and the number 1", grace)
	}
}

func TestTheSiteThatIsFurthestBehindDecidesWhichImagesStay(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const day = 24 * time.Hour
		m := newTestMesh(t, 0)
		start := time.Now()
		expect := func(when string, untaggedSince time.Time, want bool) {
			t.Helper()
			isAtSite, err := m.nodes[0].SiteImages(t.Context())
			m.must(err)
			if got := isAtSite("app", digest.FromString("old"), untaggedSince); got != want {
				t.Errorf("%s, an image that lost its tag %s after the start stays: %t, want %t", when, untaggedSince.Sub(start), got, want)
			}
		}
		m.push("app", "latest", "app", "")
		m.pin(admin.SitePin{Site: "*", Repo: "app"})
		expect("without sites", start, false)

		// The sites are visited by name, so the one that has reported first lies in the middle.
		a, b, c := m.addSite("a", "**"), m.addSite("b", "**"), m.addSite("c", "**")
		expect("before any report", start, false)
		unknown := sitelist.Report{Complete: sitelist.DivergedHash, Current: sitelist.DivergedHash}
		b.report(0, unknown)
		m.skew.Add(int64(10 * day))
		a.report(0, unknown)
		c.report(0, unknown)

		expect("with unknown lists", start, true)
		expect("with unknown lists", start.Add(-2*day), false)
	})
}
