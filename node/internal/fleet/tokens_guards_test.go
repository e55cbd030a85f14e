package fleet

import (
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func newTokenRequest(name string) admin.NewSiteToken {
	return admin.NewSiteToken{Name: name, Names: "shop-*", Uses: 1, SiteEdit: admin.SiteEdit{Allow: []string{"app"}}}
}

func TestEachFieldOfANewTokenIsChecked(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const tenYears = 3650 * 24 * time.Hour
		m := newTestMesh(t, 64)
		_, err := m.nodes[0].AddToken(t.Context(), "ann", newTokenRequest("taken"))
		m.must(err)

		for i, row := range []struct {
			name   string
			change func(*admin.NewSiteToken)
			want   error
		}{
			{"the most uses", func(r *admin.NewSiteToken) { r.Uses = 50_000 }, nil},
			{"more uses", func(r *admin.NewSiteToken) { r.Uses = 50_001 }, oci.ErrUnsupported},
			{"no use", func(r *admin.NewSiteToken) { r.Uses = 0 }, oci.ErrUnsupported},
			{"the longest time", func(r *admin.NewSiteToken) { r.ValidFor = tenYears }, nil},
			{"a longer time", func(r *admin.NewSiteToken) { r.ValidFor = tenYears + 1 }, oci.ErrUnsupported},
			{"a negative time", func(r *admin.NewSiteToken) { r.ValidFor = -1 }, oci.ErrUnsupported},
			{"an invalid name", func(r *admin.NewSiteToken) { r.Name = "Shops" }, oci.ErrUnsupported},
			{"a name that is taken", func(r *admin.NewSiteToken) { r.Name = "taken" }, oci.ErrConflict},
			{"an invalid pattern", func(r *admin.NewSiteToken) { r.Names = "Shop/*" }, oci.ErrUnsupported},
			{"an unknown time zone", func(r *admin.NewSiteToken) { r.TimeZone = new("Nowhere/City") }, oci.ErrUnsupported},
			{"a negative grace period", func(r *admin.NewSiteToken) { r.Grace = new(-time.Hour) }, oci.ErrUnsupported},
		} {
			request := newTokenRequest(fmt.Sprint("token-", i))
			row.change(&request)
			if _, err := m.nodes[0].AddToken(t.Context(), "ann", request); !errors.Is(err, row.want) {
				t.Errorf("a token with %s: got %v, want %v", row.name, err, row.want)
			}
		}
	})
}

func TestTokenStoresItsRightsUnderTheMeshsNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		centre := New()
		cfg := m.nodes[0].cfg
		cfg.PatternResolver = func(settings.Reader) (func(string) (string, bool), error) {
			return func(pattern string) (string, bool) { return "up.example/library/" + pattern, true }, nil
		}
		centre.Connect(cfg)
		_, err := centre.AddToken(t.Context(), "ann", newTokenRequest("shops"))
		m.must(err)

		list, err := m.nodes[1].ListTokens(t.Context())
		if err != nil || len(list.Tokens) != 1 || list.Tokens[0].Name != "shops" || !slices.Equal(list.Tokens[0].Allow, []string{"up.example/library/app"}) {
			t.Errorf("the tokens are %+v (%v), want shops with the resolved pattern", list.Tokens, err)
		}
	})
}

func TestLimitOfTokens(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		_, err := m.nodes[0].updateSiteRecords(t.Context(), "test", func(*records) (changes []metadata.SiteChange, _ error) {
			for i := range 255 {
				name := fmt.Sprint("token-", i)
				changes = append(changes, putRecord(tokenPrefix+name, tokenRecord{SiteToken: admin.SiteToken{Name: name}}, 0))
			}
			return changes, nil
		})
		m.must(err)

		_, err = m.nodes[0].AddToken(t.Context(), "ann", newTokenRequest("last"))
		m.must(err)
		if _, err := m.nodes[0].AddToken(t.Context(), "ann", newTokenRequest("excess")); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("the 257th token: got %v, want %v", err, oci.ErrDenied)
		}
	})
}

// When an account is removed, its grants tell what it may still get in with.
func TestGrantsAreWhatStillOpensTheCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		centre := m.nodes[0]
		want := func(when string, grants ...admin.AuthoredGrant) {
			t.Helper()
			if got, err := centre.ListGrants(); err != nil || !slices.Equal(got, grants) {
				t.Errorf("%s, the grants are %v (%v), want %v", when, got, err, grants)
			}
		}

		token, err := centre.AddToken(t.Context(), "ann", newTokenRequest("shops"))
		m.must(err)
		_, err = centre.AddSite(t.Context(), "bob", admin.NewSite{Name: "ship", SiteEdit: admin.SiteEdit{Allow: []string{"app"}}})
		m.must(err)
		pending := admin.AuthoredGrant{Kind: admin.GrantPendingSite, Name: "ship", By: "bob"}
		want("at first", admin.AuthoredGrant{Kind: admin.GrantSiteToken, Name: "shops", By: "ann"}, pending)

		m.want(m.enrol(0, token.Token, "shop-1", sitelist.NewSecret()), 200, "shop-1")
		enrolled := admin.AuthoredGrant{Kind: admin.GrantSite, Name: "shop-1", By: "ann"}
		want("after the token's only use", pending, enrolled)

		_, err = centre.AddToken(t.Context(), "ann", newTokenRequest("unused"))
		m.must(err)
		m.skew.Store(int64(defaultTokenTTL))
		want("after a week", enrolled)
	})
}

func TestWhoCanClaimTheNameOfASite(t *testing.T) {
	t.Parallel()
	now := time.Now()
	hash := sitelist.HashSecret
	for name, row := range map[string]struct {
		token, secretHash string
		isClaim           bool
	}{
		"its token on another machine":     {"own", "other", true},
		"another token that covers it":     {"shops", "other", true},
		"a token that the centre lacks":    {"unknown", "other", false},
		"an unknown token with its secret": {"unknown", "secret", false},
		"another token with its secret":    {"shops", "secret", false},
	} {
		r := &records{
			sites:  map[string]*site{"shop-1": {name: "shop-1", siteRecord: siteRecord{TokenHash: hash("own"), SecretHash: "secret"}}},
			tokens: map[string]tokenRecord{"shops": {SiteToken: admin.SiteToken{Name: "shops", Names: "*", Uses: 9, Expires: now.Add(time.Hour)}, Hash: hash("shops")}},
		}
		plan := enrolmentPlan{records: r, now: now, sites: map[string]*site{}, tokens: map[string]tokenRecord{}}
		_, err := plan.enrol(sitelist.EnrolRequest{Token: row.token, Name: "shop-1", SecretHash: row.secretHash})

		after := plan.findSite("shop-1")
		if err == nil || after.SecretHash != "secret" || (after.Claimant == row.secretHash) != row.isClaim {
			t.Errorf("%s: got %v and the record %+v; want a refusal, and a claim: %t", name, err, after.siteRecord, row.isClaim)
		}
	}
}

func TestOnlyTheFirstMachineOfABatchGetsAName(t *testing.T) {
	t.Parallel()
	now := time.Now()
	hash := sitelist.HashSecret
	for _, token := range []string{"shops", "own"} {
		r := &records{
			tokens: map[string]tokenRecord{"shops": {SiteToken: admin.SiteToken{Name: "shops", Names: "*", Uses: 9, Expires: now.Add(time.Hour)}, Hash: hash("shops")}},
		}
		if token == "own" {
			r.sites = map[string]*site{"shop-1": {name: "shop-1", siteRecord: siteRecord{TokenHash: hash("own"), TokenExpires: now.Add(time.Hour)}}}
			r.siteByToken = map[string]string{hash("own"): "shop-1"}
		}
		plan := enrolmentPlan{records: r, now: now, sites: map[string]*site{}, tokens: map[string]tokenRecord{}}

		_, firstErr := plan.enrol(sitelist.EnrolRequest{Token: token, Name: "shop-1", SecretHash: "first"})
		_, secondErr := plan.enrol(sitelist.EnrolRequest{Token: token, Name: "shop-1", SecretHash: "second"})

		if firstErr != nil || !errors.Is(secondErr, oci.ErrConflict) {
			t.Fatalf("two machines with the token %s: got %v and %v, want no error and %v", token, firstErr, secondErr, oci.ErrConflict)
		}
		if got := plan.findSite("shop-1").SecretHash; got != "first" {
			t.Errorf("two machines with the token %s: the site has the secret of the %s, want that of the first", token, got)
		}
	}
}

func TestWhenASiteHasConfirmedTheCentre(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for name, row := range map[string]struct {
		change func(*siteView)
		want   string
	}{
		"a current report":         {func(*siteView) {}, admin.TrustConfirmed},
		"no enrolment":             {func(v *siteView) { v.site.SecretHash = "" }, admin.TrustRequested},
		"another machine":          {func(v *siteView) { v.site.Claimed = now }, admin.TrustRequested},
		"no report":                {func(v *siteView) { v.known = observation{} }, admin.TrustRequested},
		"an earlier version":       {func(v *siteView) { v.known.Report.Directives = "" }, admin.TrustUnsupported},
		"an earlier identity":      {func(v *siteView) { v.identityHash = "next" }, admin.TrustRequested},
		"no identity on each side": {func(v *siteView) { v.identityHash, v.known.Report.Identity = "", "" }, admin.TrustRequested},
		"a problem":                {func(v *siteView) { v.known.Report.IdentityProblem = "refused" }, admin.TrustFailing},
		"an inventory": {func(v *siteView) {
			v.site.SecretHash = ""
			v.known.Report.Directives = ""
			v.known.Inventory.Created = now
		}, admin.TrustConfirmed},
	} {
		v := siteView{
			site: &site{siteRecord: siteRecord{SecretHash: "secret"}}, at: now, identityHash: "current",
			known: observation{Reported: now, Report: sitelist.Report{Directives: "hash", Identity: "current"}},
		}
		row.change(&v)
		if got, why := v.trust(); got != row.want || (why == "") != (got == admin.TrustConfirmed) {
			t.Errorf("a site with %s is %s (%s), want %s", name, got, why, row.want)
		}
	}
}

// Views come from an evaluation, which may be older than the bundle key.
func TestOnlyAReportOfTheCurrentKeyConfirmsIt(t *testing.T) {
	t.Parallel()
	now := time.Now()
	former := sitelist.Identity{BundleKeys: []string{"former"}}
	current := sitelist.Identity{BundleKeys: []string{"current"}}
	viewOf := func(name string, reported sitelist.Identity) siteView {
		return siteView{
			site: &site{name: name, siteRecord: siteRecord{SecretHash: "secret"}}, at: now, identityHash: former.Hash(),
			known: observation{Reported: now, Report: sitelist.Report{Directives: "hash", Identity: reported.Hash()}},
		}
	}
	views := []siteView{viewOf("behind", former), viewOf("current", current)}

	var readErr error
	centre := New()
	centre.cfg.Directives = []DirectiveSource{func(_ settings.Reader, into *sitelist.Directives) error {
		into.Identity = current
		return readErr
	}}

	reasons, err := centre.explainTrust(views)
	if err != nil || reasons["behind"] == "" || reasons["current"] != "" {
		t.Errorf("after a change of the key, the reasons are %q, %v; want one only for the site behind", reasons, err)
	}

	readErr = oci.ErrUnavailable
	if _, err := centre.explainTrust(views); !errors.Is(err, readErr) {
		t.Errorf("with an unreadable key: got %v, want %v", err, readErr)
	}
}

func TestEditOfWhatSitesTrust(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		m.addSite("shop-1", "app")
		centre := m.nodes[0]
		ca := idptest.New(t, nil).CA
		key := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("secret")}))

		var want sitelist.Identity
		for _, row := range []struct {
			name     string
			edit     admin.SiteTrustEdit
			change   func() // nil if the edit is refused
			warnings int
		}{
			{"names", admin.SiteTrustEdit{Names: []string{"r.example"}}, func() { want.Names = []string{"r.example"} }, 0},
			{"plain HTTP", admin.SiteTrustEdit{URL: new("http://r.example")}, func() { want.URL = "http://r.example" }, 1},
			{"a URL", admin.SiteTrustEdit{URL: new("https://r.example/")}, func() { want.URL = "https://r.example" }, 0},
			{"an authority with its key", admin.SiteTrustEdit{CA: new(key + ca)}, func() { want.CA = ca }, 0},
			{"nothing", admin.SiteTrustEdit{}, func() {}, 0},
			{"only a key", admin.SiteTrustEdit{CA: &key}, nil, 0},
			{"a URL with a password", admin.SiteTrustEdit{URL: new("https://a:b@r.example")}, nil, 0},
			{"no authority", admin.SiteTrustEdit{CA: new("")}, func() { want.CA = "" }, 0},
		} {
			done, err := centre.EditTrust(t.Context(), "ann", row.edit)
			if row.change != nil {
				row.change()
				want.Revision++
			}
			if (err == nil) != (row.change != nil) || (err == nil && (len(done.Warnings) != row.warnings || done.Sites != 1 || !done.Everywhere)) {
				t.Errorf("an edit with %s: got %+v and %v", row.name, done, err)
			}

			got, err := loadStoredIdentity(centre.cfg.Settings)
			if err != nil || toJSON(got) != toJSON(want) || strings.Contains(got.CA, "PRIVATE") {
				t.Errorf("after an edit with %s, sites get %+v (%v), want %+v", row.name, got, err, want)
			}
		}
	})
}
