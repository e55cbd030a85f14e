package node

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestSitePinFollowsMirroredTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		s := h.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Second })
		repo := strings.ReplaceAll(s.Host, ":", "_") + "/app"
		s.Image("app", "amd64", []int{1000}, "nightly")
		first := s.Image("app", "amd64", []int{1000}, "stable")
		shop := h.newShop(1)
		h.await("the enrolment", func() error {
			_, err := h.webhookClient(0).EditSites(t.Context(), admin.SiteSelector{Site: "shop-1"}, admin.SiteEdit{Allow: []string{repo}})
			return err
		})
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"`+repo+`","tag":"stable"}`)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"`+repo+`","tag":"night*"}`)
		h.awaitShop(admin.SiteComplete, "", image{digest: first.Digest})
		second := s.Image("app", "amd64", []int{2000}, "stable")
		h.awaitShop(admin.SiteComplete, "", image{digest: second.Digest})
		if err := shop.linksAre(true, repo, second)(); err != nil {
			t.Error(err)
		}

		site, err := h.webhookClient(0).Site(t.Context(), "shop-1")
		if err != nil || !strings.Contains(site.Why, "app:night* selects no tag") || strings.Contains(site.Why, "stable") {
			t.Errorf("why: %q, %v", site.Why, err)
		}
		status, err := h.webhookClient(0).Status(t.Context())
		if err != nil || !strings.Contains(strings.Join(status.Notes, "\n"), "pins for sites that select no tag: 1;") {
			t.Errorf("status: %q, %v", status.Notes, err)
		}
	})
}

func TestCentreEvictsLastWhatASiteStillServes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		s := h.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Second })
		repo := strings.ReplaceAll(s.Host, ":", "_") + "/app"
		h.applyDocument(`settings: {keepReleases: 1}`)
		served := s.Image("app", "amd64", []int{1000}, "stable")
		shop := h.newShop(1)
		h.await("the enrolment", func() error {
			_, err := h.webhookClient(0).EditSites(t.Context(), admin.SiteSelector{Site: "shop-1"}, admin.SiteEdit{Allow: []string{repo}})
			return err
		})
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"`+repo+`","tag":"stable"}`)
		h.awaitShop(admin.SiteComplete, "", image{digest: served.Digest})
		shop.nodes[0].Stop()
		for _, size := range []int{2000, 3000} { // after one move, the image would also stay as the previous one
			next := s.Image("app", "amd64", []int{size}, "stable")
			h.await("the move of the tag", func() error { return h.tagged(repo, "stable", next.Digest) })
		}

		stored, err := h.nodes[0].catalog.ManifestHere(repo, served.Digest)
		if err != nil {
			t.Fatal(err)
		}
		manifest, err := oci.ParseManifest(stored.MediaType, served.Digest, stored.Body)
		if err != nil {
			t.Fatal(err)
		}
		awaitRank := func(want mesh.EvictionRank) {
			t.Helper()
			h.await("the eviction rank", func() error {
				if got, err := h.nodes[0].mirror.EvictionRanks([]digest.Digest{manifest.Blobs[1].Digest}); err != nil || got[0] != want {
					return fmt.Errorf("%v, want %v: %w", got, want, err)
				}
				return nil
			})
		}
		awaitRank(mesh.RankIrreplaceable)
		h.administer(http.MethodDelete, "sites/shop-1", "")
		awaitRank(mesh.RankUntagged)
	})
}

func TestExportNamesWhatItOmits(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		operator, ctx := c.webhookClient(0), t.Context()
		c.push(0, "pos/till", "stable", newImage(100))
		s := c.outside(0, registrytest.Plain)
		repo, path := strings.ReplaceAll(s.Host, ":", "_")+"/app", asNamed(s.Host, "app")
		amd := s.Image("app", "amd64", []int{100})
		s.Index("app", []oci.Descriptor{amd, s.Image("app", "arm64", []int{200})}, "v1")
		c.do(0, http.StatusOK, http.MethodGet, path("/manifests/v1"), nil)
		pullErr := c.pullManifest(0, path, amd.Digest)
		_, offlineErr := operator.SetUpstreamOffline(ctx, s.Host, true)
		c.addAnnAndCI()
		_, siteErr := operator.AddSite(ctx, admin.NewSite{Name: "ship", SiteEdit: admin.SiteEdit{Allow: []string{"**"}}})
		if err := errors.Join(pullErr, offlineErr, siteErr); err != nil {
			t.Fatal(err)
		}
		c.applyDocument(`sitePins: [{site: ship, repo: "pos/**"}, {site: ship, repo: "mneu/**"}, {site: shop, repo: other}]`)

		for _, tc := range []struct {
			request admin.BundleRequest
			want    string
		}{
			{admin.BundleRequest{Repos: []string{"pos/**", "mneu/**"}}, "pattern mneu/** selects no tag"},
			{admin.BundleRequest{Repos: []string{"pos/**"}, Tags: []string{"stable", "stabel"}}, "pattern stabel selects no tag"},
			{admin.BundleRequest{Site: "ship"}, "mneu/** selects no tag"},
			{admin.BundleRequest{Repos: []string{repo}}, `app:v1 is exported without "linux/arm64"`},
			{admin.BundleRequest{Repos: []string{"pos/**", repo}, Tags: []string{"stable", "v1"}, Platforms: []string{"linux/amd64"}}, ""},
		} {
			if tc.want != "" {
				_, err := operator.ExportBundle(ctx, tc.request)
				checkErrorText(t, "an incomplete export", err, tc.want)
				tc.request.AllowIncomplete = true
			}
			got := c.exportOmissions(tc.request)
			if len(got) != min(len(tc.want), 1) || !strings.Contains(strings.Join(got, ""), tc.want) {
				t.Errorf("%+v: %q, want %q", tc.request, got, tc.want)
			}
		}
	})
}

func (c *cluster) exportOmissions(request admin.BundleRequest) []string {
	c.t.Helper()
	request.OmitBlobs = true
	body, err := c.webhookClient(0).ExportBundle(c.t.Context(), request)
	if err != nil {
		c.t.Fatal(err)
	}
	defer body.Close()
	archive, err := bundle.OpenStream(body)
	if err != nil {
		c.t.Fatal(err)
	}
	b, err := bundle.Read(archive, nil)
	if err != nil {
		c.t.Fatal(err)
	}
	return b.Omissions
}

func TestMirroredDigestsReachZonesSitesAndBundles(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		s := h.outside(0, registrytest.Plain)
		repo := strings.ReplaceAll(s.Host, ":", "_") + "/app"
		forZone, forShop, forBundle := s.Image("app", "amd64", []int{1000}), s.Image("app", "amd64", []int{2000}, "v1"), s.Image("app", "amd64", []int{3000})
		signature, sbom := s.Referrer("app", "application/signature", forShop), s.Referrer("app", "application/spdx+json", forShop)
		nameOf := func(image oci.Descriptor) admin.NameList {
			return admin.NameList(s.Host + "/app:v1@" + image.Digest.String())
		}
		shop, operator := h.newShop(1), h.webhookClient(0)
		h.await("the enrolment", func() error {
			_, err := operator.EditSites(t.Context(), admin.SiteSelector{Site: "shop-1"}, admin.SiteEdit{Allow: []string{repo}})
			return err
		})
		_, zoneErr := operator.AddPin(t.Context(), admin.Pin{Zone: defaultZone, List: "pods", Names: nameOf(forZone)})
		_, siteErr := operator.AddSitePin(t.Context(), admin.SitePin{Site: "*", List: "pods", Names: nameOf(forShop), Attachments: []string{admin.KindSignature}})
		if err := errors.Join(zoneErr, siteErr); err != nil {
			t.Fatal(err)
		}
		h.awaitPinComplete(2)
		h.await("the image and its signature", shop.linksAre(true, repo, forShop, signature))
		h.await("the tag", func() error { return shop.tagged(repo, "v1", forShop.Digest) })
		if _, err := shop.nodes[0].catalog.ManifestHere(repo, sbom.Digest); err == nil {
			t.Error("the SBOM has crossed the link")
		}
		if err := errors.Join(h.nodes[0].mirror.ReleaseUnrequired(t.Context(), repo), h.linksAre(true, repo, forZone)()); err != nil {
			t.Error(err)
		}
		if omitted := h.exportOmissions(admin.BundleRequest{List: "pods", Names: nameOf(forBundle)}); omitted != nil {
			t.Error(omitted)
		}
	})
}
