package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// hookedCatalog calls beforeChange ahead of each change of the sites.
type hookedCatalog struct {
	Catalog
	centre       *Centre
	beforeChange func(actor string)
}

func (c hookedCatalog) ChangeSites(ctx context.Context, actor string, changes ...metadata.SiteChange) (bool, error) {
	c.beforeChange(actor)
	defer c.centre.OnSites(nil)
	return c.Catalog.ChangeSites(ctx, actor, changes...)
}

// hookedSettings is hookedCatalog for the settings.
type hookedSettings struct {
	settings.Store
	beforeChange func(actor string)
}

func (s hookedSettings) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	s.beforeChange(actor)
	return s.Store.Change(ctx, actor, changes...)
}

// newHookedCentre returns a further Centre, which runs no goroutine, and calls beforeChange ahead of each write.
func (m *testMesh) newHookedCentre(beforeChange func(actor string)) *Centre {
	centre := New()
	cfg := m.nodes[0].cfg
	cfg.Catalog = hookedCatalog{Catalog: cfg.Catalog, centre: centre, beforeChange: beforeChange}
	cfg.Settings = hookedSettings{Store: cfg.Settings, beforeChange: beforeChange}
	centre.Connect(cfg)
	return centre
}

func (m *testMesh) hasTombstone(name string) (has bool) {
	m.must(m.nodes[0].directory.read(func(r *records) { has = r.tombstones[name] }))
	return has
}

func TestEachChangeOfAccessIsCommittedUnderItsAccount(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.addSite("shop", "**")
		var actors []string
		centre := m.newHookedCentre(func(actor string) { actors = append(actors, actor) })

		_, addErr := centre.AddToken(t.Context(), "ann", newTokenRequest("shops"))
		_, tokenErr := centre.RemoveToken(t.Context(), "bob", "shops")
		_, trustErr := centre.EditTrust(t.Context(), "cem", admin.SiteTrustEdit{})
		_, pauseErr := centre.PauseSites(t.Context(), "dee", admin.SiteSelector{Site: "shop"}, false)
		_, removeErr := centre.RemoveSite(t.Context(), "eve", "shop")

		m.must(cmp.Or(addErr, tokenErr, trustErr, pauseErr, removeErr))
		if want := []string{"ann", "bob", "cem", "dee", "eve"}; !slices.Equal(actors, want) {
			t.Errorf("the changes are by %q, want %q", actors, want)
		}
	})
}

func TestOnlyAnEnrolledSiteCanLogIn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.addSite("enrolled", "**")
		_, err := m.nodes[0].AddSite(t.Context(), "ann", admin.NewSite{Name: "pending", SiteEdit: admin.SiteEdit{Allow: []string{"**"}}})
		m.must(err)

		for name, want := range map[string]bool{"enrolled": true, "pending": false, "unknown": false} {
			if _, isFound, err := m.nodes[0].LookupSite(name); isFound != want || err != nil {
				t.Errorf("the site %s is found: %t, %v; want %t", name, isFound, err, want)
			}
		}
	})
}

func TestARemovalTakesCareOfTheTokensThatStillWork(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		centre := m.nodes[0]
		for name, row := range map[string]struct {
			uses                  int
			isExpired, isReplaced bool
			staysOut, isWarned    bool
		}{
			"usable":   {uses: 2, staysOut: true, isWarned: true},
			"used-up":  {uses: 1},
			"expired":  {uses: 2, isExpired: true},
			"replaced": {uses: 2, isReplaced: true, staysOut: true},
		} {
			site := name + ".1"
			request := newTokenRequest(name)
			request.Names = site
			request.Uses = row.uses
			token, err := centre.AddToken(t.Context(), "ann", request)
			m.must(err)
			m.want(m.enrol(0, token.Token, site, sitelist.NewSecret()), 200, site)
			if row.isExpired {
				m.skew.Add(int64(defaultTokenTTL))
			}
			if row.isReplaced {
				_, removeErr := centre.RemoveToken(t.Context(), "ann", name)
				_, addErr := centre.AddToken(t.Context(), "ann", request)
				m.must(cmp.Or(removeErr, addErr))
			}

			done, err := centre.RemoveSite(t.Context(), "ann", site)

			m.must(err)
			warnings := strings.Join(done.Warnings, "")
			isWarned := strings.Contains(warnings, "token remove "+name) && strings.Contains(warnings, token.Expires.Format(time.DateOnly))
			if done.Sites != 1 || isWarned != row.isWarned || (warnings != "") != isWarned || m.hasTombstone(site) != row.staysOut {
				t.Errorf("with a token that is %s, the removal gives %+v, and a tombstone: %t; want one site, a warning: %t, and %t",
					name, done, m.hasTombstone(site), row.isWarned, row.staysOut)
			}
		}
	})
}

func TestARemovalIsPlannedAgainIfTheSiteHasChanged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.addSite("shop", "**")
		centre := m.newHookedCentre(func(string) {
			_, err := m.nodes[0].RemoveSite(t.Context(), "bob", "shop")
			m.must(err)
		})

		if _, err := centre.RemoveSite(t.Context(), "ann", "shop"); !errors.Is(err, oci.ErrNotFound) {
			t.Errorf("the later of two removals gives %v, want %v", err, oci.ErrNotFound)
		}
	})
}

func TestATokenGoesWithAsManyTombstonesAsFitIntoItsEntry(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const batches, batchSize = 2, 2500
		m := newTestMesh(t, 0)
		centre := m.nodes[0]
		for _, name := range []string{"expired", "removed"} {
			m.skew.Add(int64(defaultTokenTTL))
			_, err := centre.AddToken(t.Context(), "ann", newTokenRequest(name))
			m.must(err)
		}
		for batch := range batches {
			var changes []metadata.SiteChange
			for i := range batchSize {
				changes = append(changes, putRecord(fmt.Sprint(tombstonePrefix, "shop-", batch, "-", i), time.Time{}, 0))
			}
			_, err := m.catalog.ChangeSites(t.Context(), "ann", changes...)
			m.must(err)
		}

		_, err := centre.RemoveToken(t.Context(), "ann", "removed")

		var left int
		m.must(centre.directory.read(func(r *records) { left = len(r.tombstones) }))
		if left >= batchSize || err != nil {
			t.Errorf("the removal gives %v, and leaves %d of %d tombstones; want most of them gone", err, left, batches*batchSize)
		}
	})
}
