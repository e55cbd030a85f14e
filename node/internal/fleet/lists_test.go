package fleet

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestPollsFollowTheirOwnList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		root := basic("root", rootPassword)
		m.push("pos/till", "stable", "till 1", "")
		m.push("pos/menu", "stable", "menu 1", "")
		shop, twin, office := m.addSite("shop-1", "pos/**", "ring=1"), m.addSite("shop-2", "pos/**", "ring=1"), m.addSite("office", "hr/**", "ring=1")
		warnings := m.pin(admin.SitePin{Site: "*", Labels: []string{"ring=1"}, Repo: "pos/**", Tag: "stable", Together: true})
		if !strings.Contains(fmt.Sprint(warnings), "office may not pull pos/menu") {
			t.Errorf("warnings: %v", warnings)
		}
		if got := shop.update() + "|" + office.update(); got != "pos/menu:stable pos/till:stable|" {
			t.Fatalf("the lists are %s", got)
		}
		twin.update()
		if a, b := m.siteContent(shop), m.siteContent(twin); a != b {
			t.Error("equal sites do not share their list")
		}
		unconcerned := office.startPoll(1)
		change := func(do func()) sitelist.List {
			t.Helper()
			answer := shop.startPoll(1)
			do()
			return shop.apply(<-answer)
		}

		diff := change(func() {
			m.push("pos/till", "unpinned", "till 9", "")
			m.push("pos/till", "stable", "till 2", "")
		})
		if diff.Base == "" || len(diff.Images) != 1 || diff.Images[0].Group == "" || diff.Images[0].Referrers != "" {
			t.Fatalf("after a move: %+v", diff)
		}
		image := diff.Images[0].Digest
		if _, _, err := diff.FindManifest("pos/till", image); err != nil {
			t.Errorf("the new manifest does not come with the list: %v", err)
		}
		sbom := image
		signed := change(func() { sbom = m.push("pos/till", "", "sbom", image) })
		nested := change(func() { m.push("pos/till", "", "signature of the sbom", sbom) })
		if a, b := signed.Images[0].Referrers, nested.Images[0].Referrers; a == "" || a == b || len(signed.Manifests) > 0 {
			t.Errorf("hashes of referrers: %q, %q; manifests: %v", a, b, signed.Manifests)
		}
		signature := oci.ReferrersTag(image) + ".sig"
		diff = change(func() { m.push("pos/till", signature, "signature", "") })
		if len(diff.Images) != 2 || diff.Images[0].Tag != signature || diff.Images[0].Group != "" {
			t.Errorf("after a signature by tag: %+v", diff)
		}
		diff = change(func() { m.want(m.send(0, "DELETE", "/v2/pos/till/manifests/stable", root, ""), 202, "") })
		if len(diff.Removed) != 2 {
			t.Errorf("after a deletion: %+v", diff)
		}
		rate := int64(4096)
		edit := func(edit admin.SiteEdit) func() {
			return func() {
				_, err := m.admin.EditSites(t.Context(), admin.SiteSelector{Site: shop.name}, edit)
				m.must(err)
			}
		}
		diff = change(edit(admin.SiteEdit{Rate: &rate}))
		if len(diff.Images) != 0 || diff.Settings.Rate != rate {
			t.Errorf("after a new rate: %+v", diff)
		}
		change(edit(admin.SiteEdit{SetLabels: []string{"ring=2"}}))
		if len(shop.list.Images) != 0 {
			t.Errorf("after a new label: %+v", shop.list)
		}
		if got := twin.update(); got != "pos/menu:stable" {
			t.Errorf("a site that missed all changes has %s", got)
		}

		m.nodes[1].Stop(t.Context())
		if got := m.want(<-unconcerned, 204, ""); len(got.header) > 2 {
			t.Errorf("an empty answer has the headers %v", got.header)
		}
	})
}

func TestManifestsInADifferenceAreLimited(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		var children []string
		for _, arch := range []string{"amd64", "arm64"} {
			children = append(children, fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%%d,"platform":{"os":"linux","architecture":%q}}`,
				oci.TypeImage, m.push("pos/till", arch, arch, ""), arch))
		}
		size := len(m.send(0, "GET", "/v2/pos/till/manifests/amd64", basic("root", rootPassword), "").body)
		collect := func(padding int, repo string, settings sitelist.Settings, platforms ...string) int {
			index := fmt.Sprintf(`{"schemaVersion":2,"manifests":[`+strings.Join(children, ",")+`]}`, size, size) + strings.Repeat(" ", padding)
			m.want(m.send(0, "PUT", "/v2/pos/till/manifests/stable", basic("root", rootPassword), index, "Content-Type", oci.TypeIndex), 201, "")
			diff := sitelist.List{Settings: settings, Images: []sitelist.Image{{Repo: repo, Tag: "stable", Digest: digest.FromString(index), Platforms: platforms}}}
			return len(m.nodes[0].collectManifests(t.Context(), diff, &content{}))
		}
		got := []int{
			collect(0, "pos/till", sitelist.Settings{}),
			collect(0, "pos/till", sitelist.Settings{}, "linux/arm64"),
			collect(sitelist.MaxManifestBytes, "pos/till", sitelist.Settings{}),
			collect(0, "pos/menu", sitelist.Settings{}),
			collect(0, "pos/till", sitelist.Settings{Budget: 1 << 30}),
			collect(0, "pos/till", sitelist.Settings{Window: "01:00-02:00"}),
		}
		if want := []int{3, 2, 0, 0, 0, 0}; !slices.Equal(got, want) {
			t.Errorf("got %v manifests, want %v", got, want)
		}
	})
}

func (m *testMesh) siteContent(s *testSite) *content {
	record, err := m.nodes[0].findSite(s.name)
	m.must(err)
	return m.nodes[0].published.Load().evaluation.listFor(record).content
}

func TestPinsSelectAndMerge(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		for _, tag := range []string{"v3", "v1", "v2", "stable"} {
			m.push("pos/till", tag, tag, "")
		}
		m.push("pos/menu", "stable", "menu", "")
		shop := m.addSite("shop-1", "**")
		m.pin(admin.SitePin{Site: "shop-*", Repo: "pos/till", Tag: "v*", Newest: 2, Platforms: []string{"linux/arm64"}, Together: true})
		m.pin(admin.SitePin{Site: "ship-*", Repo: "**"})
		if got := shop.update(); got != "pos/till:v1 pos/till:v2" {
			t.Fatalf("the newest are %s", got)
		}
		m.pin(admin.SitePin{Site: "*", Repo: "pos/*", Tag: "*2", Platforms: []string{"linux/amd64"}, Together: true})
		m.pin(admin.SitePin{Site: "*", Repo: "pos/*", Tag: "stable"})
		shop.update()
		v1, v2, stable := shop.list.Images[2], shop.list.Images[3], shop.list.Images[0]
		if v1.Group == "" || v1.Group != v2.Group || stable.Group != "" || !slices.Equal(v2.Platforms, []string{"linux/amd64", "linux/arm64"}) {
			t.Errorf("merged: %+v", shop.list.Images)
		}
		_, err := m.admin.RemoveSitePin(t.Context(), admin.SitePin{Site: "shop-*", Repo: "pos/till", Tag: "v*"})
		m.must(err)
		if got := shop.update(); got != "pos/menu:stable pos/till:stable pos/till:v2" {
			t.Errorf("after removing a pin: %s", got)
		}

		byName, err := m.nodes[1].ListForSite(t.Context(), shop.name)
		m.must(err)
		byPatterns, err := m.nodes[1].ListForPins(t.Context(), []admin.SitePin{{Repo: "pos/**", Tag: "v1"}, {Repo: "pos/**", Tag: "v3"}})
		m.must(err)
		m.must(byPatterns.Check())
		if byName.Hash != shop.list.Hash || len(byPatterns.Images) != 2 {
			t.Errorf("%+v and %+v", byName, byPatterns)
		}

		// A group that outgrows its limit gives an error, never a shorter list.
		body := m.send(0, "GET", "/v2/pos/till/manifests/v1", basic("root", rootPassword), "").body
		for i := 0; i <= sitelist.MaxGroupSize; i += 10 {
			path := "/v2/pos/till/manifests/" + v1.Digest.String() + "?"
			for j := range 10 {
				path += fmt.Sprintf("tag=build%d.2&", i+j)
			}
			m.want(m.send(0, "PUT", path, basic("root", rootPassword), body, "Content-Type", oci.TypeImage), 201, "")
		}
		shop.list = sitelist.List{}
		m.want(shop.poll(0, "0"), 503, "too many for --together")
		shop.wantState(admin.SiteFailing)
		if _, err := m.admin.AddSitePin(t.Context(), admin.SitePin{Site: "*", Repo: "**", Together: true}); err == nil {
			t.Error("a pin that is too large was accepted")
		}
	})
}

func TestAPinWarnsOfPlatformsThatAnImageLacks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.addSite("shop-1", "**")
		m.push("pos/menu", "stable", "an image without an index", "")
		index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":"arm64"}}]}`,
			oci.TypeIndex, oci.TypeImage, m.push("pos/till", "", "till", ""))
		m.want(m.send(0, "PUT", "/v2/pos/till/manifests/stable", basic("root", rootPassword), index, "Content-Type", oci.TypeIndex), 201, "")

		if warnings := m.pin(admin.SitePin{Site: "*", Repo: "pos/*", Platforms: []string{"linux/arm64", "linux/amd64"}}); len(warnings) > 0 {
			t.Errorf("a pin with one platform that exists: %q", warnings)
		}
		warnings := m.pin(admin.SitePin{Site: "*", Repo: "pos/*", Platforms: []string{"linux/amr64"}})
		if len(warnings) != 1 || !strings.HasPrefix(warnings[0], "pos/till:stable has no image for linux/amr64") {
			t.Errorf("a pin with a mistyped platform: %q", warnings)
		}
	})
}
