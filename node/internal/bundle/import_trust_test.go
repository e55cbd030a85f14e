package bundle

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestOnlyTheCentresOwnKeyMayWidenRightsAndMoveTheCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre := newTestMesh(t, 0)
		site := newTestMesh(t, 0)
		site.cfg.CheckFromCentre = func(repo string) error { return map[string]error{"own": oci.ErrDenied, "pos/own": oci.ErrDenied}[repo] }
		site.must(site.TrustCentre(t.Context(), sitelist.EnrolResponse{Name: "ship-3", Allow: []string{"pos/**"}, SigningKeys: []string{centre.publicKey()}}))
		forSite := admin.BundleRequest{Site: "ship-3"}
		expect := func(repo string, request admin.BundleRequest, opts admin.ImportOptions, want string) {
			t.Helper()
			centre.setList(entry(repo+":v1", centre.push(repo, "image")))
			if got := site.importIdentity(centre, request, opts); got != want {
				t.Errorf("the site takes %q, want %q", got, want)
			}
		}
		expect("own", forSite, plainly, "refused")
		expect("new", admin.BundleRequest{Repos: []string{"new"}}, plainly, "refused")
		expect("new", forSite, plainly, "name url retirement")
		expect("pos/own", forSite, allowOlder, "name retirement")
		expect("pos/app", admin.BundleRequest{Repos: []string{"pos/app"}}, plainly, "")
		centre.list.Index -= 3
		expect("pos/old", forSite, plainly, "")

		t.Log("the site narrows the key")
		centre.list.Index += 3
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/*"}))
		expect("new", forSite, plainly, "refused")
		expect("pos/own", forSite, plainly, "name retirement")

		t.Log("another key is trusted by hand")
		centre.replaceKey()
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/**"}))
		expect("new", forSite, plainly, "refused")
		expect("pos/own", forSite, plainly, "name retirement")
	})
}

// importIdentity imports a bundle that renames and moves the centre and retires a trusted key. It returns which of these took effect.
func (m *testMesh) importIdentity(centre *testMesh, request admin.BundleRequest, opts admin.ImportOptions) string {
	retired := format.PublicKeyOf(newPrivateKey())
	id := retired.ID()
	m.must(m.Trust(m.t.Context(), "", retired.String(), []string{"**"}))
	centre.list.Directives = &sitelist.Directives{Hash: id, Identity: sitelist.Identity{
		Names: []string{id + ".name.example"}, URL: "https://" + id + ".url.example", RetiredKeys: []string{"unknown", id},
	}}
	var effects []string
	if _, err := m.Import(m.t.Context(), bytes.NewReader(centre.exportRequest(request)), "", opts); errors.Is(err, oci.ErrDenied) {
		effects = append(effects, "refused")
	} else {
		m.must(err)
	}
	records, err := m.cfg.Settings.List("edge-centre/")
	m.must(err)
	for _, part := range []string{"name", "url"} {
		if len(records) > 0 && strings.Contains(string(records[0].Value), id+"."+part) {
			effects = append(effects, part)
		}
	}
	if _, err := m.findAllowedPatterns(m.t.Context(), retired); err != nil {
		effects = append(effects, "retirement")
	}
	return strings.Join(effects, " ")
}

func TestBundlesReplaceEachOtherOnlyForTheSamePatterns(t *testing.T) {
	t.Parallel()
	key := joinPatterns(format.Scope{Repos: []string{"a", "b"}})
	for _, row := range []struct {
		repos, tags string
		isSame      bool
	}{{"b a b", "*", true}, {"a", "", false}, {"ab", "", false}, {"a b", "v1", false}} {
		if got := joinPatterns(format.Scope{Repos: strings.Fields(row.repos), Tags: strings.Fields(row.tags)}); (got == key) != row.isSame {
			t.Errorf("%+v: %q beside %q", row, got, key)
		}
	}
}

func TestASiteTakesAnotherNameOnlyWithAllowOlder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		image := centre.push("app", "image")
		centre.setList(entry("app:v1", image))
		archive := centre.exportRequest(admin.BundleRequest{Site: "ship-4"})
		if _, err := site.Import(t.Context(), bytes.NewReader(archive), "", plainly); !errors.Is(err, oci.ErrDenied) || site.ReadSiteName() != "ship-3" {
			t.Errorf("the site is %s: %v", site.ReadSiteName(), err)
		}
		site.importArchive(archive, allowOlder)
		site.expectTag("app:v1", image)
		if name := site.ReadSiteName(); name != "ship-4" {
			t.Errorf("the site is %s", name)
		}
	})
}

// frozenTrust refuses changes to the trusted keys.
type frozenTrust struct{ settings.Store }

func (s frozenTrust) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	for _, c := range changes {
		if strings.HasPrefix(c.Key, "bundle-trust/") {
			return false, oci.ErrDiskFull
		}
	}
	return s.Store.Change(ctx, actor, changes...)
}

func TestAnImportFailsIfARetiredKeyStaysTrusted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		retired := format.PublicKeyOf(newPrivateKey())
		site.must(site.Trust(t.Context(), "", retired.String(), []string{"**"}))
		site.cfg.Settings = frozenTrust{site.cfg.Settings}
		centre.setList(entry("app:v1", centre.push("app", "image")))
		centre.list.Directives = &sitelist.Directives{Hash: retired.ID(), Identity: sitelist.Identity{RetiredKeys: []string{retired.ID()}}}
		if _, err := site.Import(t.Context(), bytes.NewReader(centre.export(nil)), "", plainly); !errors.Is(err, oci.ErrDiskFull) {
			t.Errorf("the import returned %v", err)
		}
	})
}

func TestAMeshWithoutANameTakesThatOfItsFirstBundleForASite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newTestMesh(t, 0), newTestMesh(t, 0)
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"**"}))
		centre.setList(entry("app:v1", centre.push("app", "image")))

		site.importArchive(centre.export(nil), plainly)

		if name := site.ReadSiteName(); name != "ship-3" {
			t.Errorf("the site is %q; want ship-3", name)
		}
	})
}

func TestANarrowKeyReplacesTheListOfItsPatternsBesideTheSitesList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		centre.setList(entry("app:v1", centre.push("app", "image")))
		site.importArchive(centre.export(nil), plainly)
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/**"}))
		till := centre.push("pos/till", "till")
		centre.setList(entry("pos/till:v1", till))

		site.importArchive(centre.exportRequest(admin.BundleRequest{Repos: []string{"pos/**"}}), plainly)

		site.expectTag("pos/till:v1", till)
	})
}

func TestOnlyABundleForTheSiteRetiresKeys(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		retired := format.PublicKeyOf(newPrivateKey())
		centre.list.Directives = &sitelist.Directives{Hash: retired.ID(), Identity: sitelist.Identity{RetiredKeys: []string{retired.ID()}}}
		centre.setList(entry("app:v1", centre.push("app", "image")))
		site.importArchive(centre.export(nil), plainly)
		site.must(site.Trust(t.Context(), "", retired.String(), []string{"**"}))

		site.importArchive(centre.exportRequest(admin.BundleRequest{Repos: []string{"app"}}), plainly)

		if _, err := site.findAllowedPatterns(t.Context(), retired); err != nil {
			t.Errorf("after a bundle for patterns, the key gives %v; want it still trusted", err)
		}
	})
}

func TestWithoutACentreAKeyHasOnlyItsPatterns(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newTestMesh(t, 0), newTestMesh(t, 0)
		site.must(site.TrustCentre(t.Context(), sitelist.EnrolResponse{Name: "ship-3", Allow: []string{"pos/**"}, SigningKeys: []string{centre.publicKey()}}))
		centre.setList(entry("app:v1", centre.push("app", "image")))

		if _, err := site.Import(t.Context(), bytes.NewReader(centre.export(nil)), "", plainly); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("the import of another repository returns %v; want %v", err, oci.ErrDenied)
		}
	})
}

func TestABundleRetiresEachOfSeveralKeys(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		centre.list.Directives = &sitelist.Directives{Hash: "0123456789abcdef"}
		for range 2 {
			key := format.PublicKeyOf(newPrivateKey())
			site.must(site.Trust(t.Context(), "", key.String(), []string{"**"}))
			centre.list.Directives.Identity.RetiredKeys = append(centre.list.Directives.Identity.RetiredKeys, key.ID())
		}
		centre.setList(entry("app:v1", centre.push("app", "image")))

		site.importArchive(centre.export(nil), plainly)

		site.expectTrust(map[string][]string{centre.publicKey(): {"**"}})
	})
}

func TestAnOlderBundleStoresNoManifestOfItsOwn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		old := centre.pushWith("app", `,"annotations":{"version":"old"}`, "shared")
		centre.setList(entry("app:stable", old))
		older := centre.export(nil)
		centre.setList(entry("app:stable", centre.push("app", "shared")))
		site.importArchive(centre.export(nil), plainly)

		site.importArchive(older, plainly)

		if _, err := site.catalog.ManifestHere("app", old.Digest); !oci.IsManifestUnknown(err) {
			t.Errorf("reading the older image returns %v; want it unknown", err)
		}
	})
}

// The removal is that of the stored list, whose key was trusted for it.
func TestAnOlderBundleOfANarrowKeyCompletesARemovalElsewhere(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		till := centre.push("pos/till", "till")
		centre.list.Grace = &sitelist.Grace{Period: time.Hour}
		centre.setList(entry("pos/till:v0", till))
		older := centre.export(nil)
		centre.setList(entry("pos/till:v1", till), entry("app:v1", centre.push("app", "image")))
		site.importArchive(centre.export(nil), plainly)
		centre.setList(entry("pos/till:v1", till))
		site.importArchive(centre.export(nil), plainly)
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/**"}))
		site.elapsed = 2 * time.Hour

		site.importArchive(older, plainly)

		site.expectTag("app:v1", format.Manifest{})
	})
}
