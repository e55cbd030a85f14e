package fleet

import (
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// TestSiteImages: the image that a site last reported stays after its tag has moved, also at a node that
// has forgotten the site's list.
func TestSiteImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		centre := m.nodes[0]
		wantKept := func(repo string, d digest.Digest, untaggedSince time.Time, want bool) {
			t.Helper()
			isAtSite, err := centre.SiteImages(t.Context())
			m.must(err)
			if isAtSite(repo, d, untaggedSince) != want {
				t.Fatalf("%s@%s is kept: %v", repo, d, !want)
			}
		}
		first := m.push("app", "latest", "first", "")
		m.pin(admin.SitePin{Site: "*", Repo: "app"})
		shop := m.addSite("shop", "**")
		shop.update()
		shop.reportComplete(0)
		second := m.push("app", "latest", "second", "")
		wantKept("app", first, time.Now(), true)
		shop.update()
		shop.reportComplete(0)
		wantKept("app", first, time.Now(), false)

		m.push("app", "latest", "third", "")
		_, err := centre.syncEvaluation(t.Context())
		m.must(err)
		stored, err := centre.findSite("shop")
		m.must(err)
		stored.lists.mu.Lock()
		stored.lists.recent = nil // as after a restart
		stored.lists.mu.Unlock()
		wantKept("app", second, time.Now(), true)
		wantKept("other", second, time.Now(), false)
		wantKept("app", first, time.Now().Add(-2*maxListLag), false)
	})
}

func TestPinsProtectTheTagsOfTheirLists(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		for _, repo := range []string{"pos", "menu", "base", "tools", "other"} {
			m.push(repo, "old", repo+" old", "")
			m.push(repo, "stable", repo+" stable", "")
		}
		for _, p := range []admin.SitePin{{Repo: "pos", Tag: "stable"}, {Repo: "menu", Newest: 1}, {Repo: "base"}, {Repo: "tools", Tag: "*"}} {
			p.Site = "shop-*"
			m.pin(p)
		}
		protection, err := offer.Protect(deletion.Protection{}, api.Settings(m.catalog))
		m.must(err)
		for ignoresRepositoryPins, want := range map[bool]string{
			false: "[pos:stable menu:stable base:old base:stable tools:old tools:stable]", true: "[pos:stable menu:stable]",
		} {
			var pinned []string
			m.must(m.catalog.ViewTags(func(view *metadata.TagView) error {
				for _, repo := range []string{"pos", "menu", "base", "tools", "other"} {
					keeper, err := protection.NewKeeper(view, repo)
					if err != nil {
						return err
					}
					for _, tag := range []string{"old", "stable"} {
						if keeper.FindTagReason(tag, deletion.Criteria{IgnoresRepositoryPins: ignoresRepositoryPins}).Reason == deletion.Pinned {
							pinned = append(pinned, repo+":"+tag)
						}
					}
				}
				return nil
			}))
			if fmt.Sprint(pinned) != want {
				t.Errorf("the pins protect %v, want %s", pinned, want)
			}
		}
	})
}

func TestASiteThatIsBehindMayServeAnyImageSinceItsEnrolment(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	now := time.Now()
	for name, row := range map[string]struct {
		report sitelist.Report
		age    time.Duration
	}{
		"complete":     {sitelist.Report{Complete: "b", Current: "b"}, 7 * day},
		"behind":       {sitelist.Report{Complete: "a", Current: "b"}, 101 * day},
		"after a loss": {sitelist.Report{Complete: "b", Current: "b", IncompleteCount: 1}, 101 * day},
	} {
		v := siteView{site: &site{}, known: observation{Report: row.report, Reported: now}}
		v.site.Enrolled = now.Add(-100 * day)
		v.site.Settings.Every = 3 * day
		if got := now.Sub(v.estimateListTime()); got != row.age {
			t.Errorf("%s: its list may be %s old, want %s", name, got, row.age)
		}
	}
}
