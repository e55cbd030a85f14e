package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// airGap is a centre that mirrors the repository app of a vendor, and a site that gets it in bundles.
type airGap struct {
	t            *testing.T
	centre, site *cluster
	vendor       *registrytest.Server
	name, repo   string // of app at the vendor, and in the meshes
}

func newAirGap(t *testing.T, system registrytest.System) *airGap {
	g := &airGap{t: t, centre: newCluster(t, 1), site: newCluster(t, 1)}
	g.vendor = g.centre.outside(0, system, func(u *admin.Upstream) { u.CheckAfter = time.Hour }) // no cached answer expires
	g.name = g.vendor.Name("app")
	g.repo = strings.ReplaceAll(g.vendor.Host, ":", "_") + "/" + g.name

	key, err := g.centre.webhookClient(0).SigningKey(t.Context(), false)
	g.must(err)
	g.must(g.site.webhookClient(0).TrustKey(t.Context(), key.Key, []string{"**"}))
	return g
}

func (g *airGap) must(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

// listOf returns the request for a list with one image of app. reference is ":TAG" or "@DIGEST".
func (g *airGap) listOf(reference string) admin.BundleRequest {
	return admin.BundleRequest{List: "images", Names: admin.NameList(g.vendor.Host + "/" + g.name + reference)}
}

// signByTag replaces the .sig tag of image, as cosign does for each further signer.
func (g *airGap) signByTag(image oci.Descriptor, signer string) oci.Descriptor {
	payload := g.vendor.Blob(g.name, "application/vnd.dev.cosign.simplesigning.v1+json", []byte(signer+image.Digest.String()))
	return artifact(g.vendor, g.name, v1.MediaTypeImageConfig, payload, dashed(image.Digest)+".sig")
}

func (g *airGap) signByReferrer(image oci.Descriptor, signer string) oci.Descriptor {
	return g.vendor.Referrer(g.name, "application/signature+"+signer, image)
}

// carry imports a strict export at the site, which must then store the manifests with their blobs.
func (g *airGap) carry(what string, request admin.BundleRequest, manifests ...oci.Descriptor) {
	g.t.Helper()
	archive, err := g.centre.webhookClient(0).ExportBundle(g.t.Context(), request)
	if err != nil {
		g.t.Fatalf("%s: the export failed: %v", what, err)
	}
	defer archive.Close()

	_, err = g.site.webhookClient(0).ImportBundle(g.t.Context(), archive, admin.ImportOptions{AllowOlder: true})
	g.must(err)
	if err := g.site.linksAre(true, g.repo, manifests...)(); err != nil {
		g.t.Errorf("%s: the site lacks an image or a signature: %v", what, err)
	}
}

// pullTag caches a tag of app at the centre without its attachments, as a client does.
func (g *airGap) pullTag(tag string) {
	_, _, err := g.centre.nodes[0].mirror.Manifest(g.t.Context(), g.repo, oci.Reference{Tag: tag})
	g.must(err)
}

func (g *airGap) addShip() {
	g.centre.addAnnAndCI()
	ship := admin.NewSite{Name: "ship", SiteEdit: admin.SiteEdit{Allow: []string{"**"}}}
	_, err := g.centre.webhookClient(0).AddSite(g.t.Context(), ship)
	g.must(err)
}

func TestBundleOfAListHasSignaturesInEveryForm(t *testing.T) {
	t.Parallel()
	for form, system := range map[string]registrytest.System{
		"with the referrers API":    registrytest.Plain,
		"without the referrers API": registrytest.GitHub,
	} {
		t.Run(form, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				g := newAirGap(t, system)
				for i, row := range []struct{ isByDigest, isSigTag bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
					tag := fmt.Sprint("v", i)
					image := g.vendor.Image(g.name, "amd64", []int{100 + i}, tag)
					request := g.listOf(":" + tag)
					if row.isByDigest {
						request = g.listOf("@" + image.Digest.String())
					}
					sign := g.signByReferrer
					if row.isSigTag {
						sign = g.signByTag
					}

					for _, signer := range []string{"first", "second"} {
						signature := sign(image, signer)
						g.carry(fmt.Sprintf("%+v, %s export", row, signer), request, image, signature)
						if row.isSigTag {
							g.must(g.site.tagged(g.repo, dashed(image.Digest)+".sig", signature.Digest))
						}
					}
				}
			})
		})
	}
}

func TestBundleHasSignaturesHoweverItSelectsMirroredImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		g := newAirGap(t, registrytest.Plain)
		g.addShip()
		g.centre.applyDocument(`sitePins: [{site: ship, repo: "` + g.repo + `", tag: "pinned*"}]`)

		for tag, request := range map[string]admin.BundleRequest{
			"matched": {Repos: []string{g.repo}, Tags: []string{"match*"}},
			"pinned1": {Site: "ship"},
			"listed":  g.listOf(":listed"),
		} {
			amd := g.vendor.Image(g.name, "amd64", []int{100 + len(tag), int(tag[0])})
			index := g.vendor.Index(g.name, []oci.Descriptor{amd}, tag)
			sbom := g.vendor.Referrer(g.name, "application/spdx+json", amd)
			g.pullTag(tag)
			g.carry(tag, request, amd, sbom, g.signByTag(index, "a"), g.signByTag(amd, "a"), g.signByReferrer(sbom, "a"))
		}

		amd, arm := g.vendor.Image(g.name, "amd64", []int{400}), g.vendor.Image(g.name, "arm64", []int{400})
		index := g.vendor.Index(g.name, []oci.Descriptor{amd, arm}, "both")
		request := g.listOf(":both@" + index.Digest.String())
		request.Platforms = []string{"linux/arm64"}
		g.carry("one platform", request, arm, g.signByTag(index, "a"), g.signByReferrer(arm, "a"))

		image := g.vendor.Image(g.name, "amd64", []int{500}, "selected")
		sbom := g.vendor.Referrer(g.name, "application/spdx+json", image)
		request = g.listOf(":selected")
		request.Attachments = []string{admin.KindSignature}
		g.carry("only signatures", request, image, g.signByTag(image, "a"))
		if _, err := g.site.nodes[0].catalog.ManifestHere(g.repo, sbom.Digest); err == nil {
			t.Error("an export of signatures has carried an SBOM")
		}

		moved := g.vendor.Image(g.name, "amd64", []int{600}, "selected")
		g.carry("a tag that has moved", request, moved, g.signByTag(moved, "a"))
		g.must(g.site.tagged(g.repo, "selected", moved.Digest))
	})
}

func TestExportAsksTheUpstreamAgain(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		g := newAirGap(t, registrytest.Plain)
		mirror := g.centre.nodes[0].mirror
		image := g.vendor.Image(g.name, "amd64", []int{100}, "v1")

		// A client that verifies signatures leaves a 404 and two lists in the caches.
		g.pullTag("v1")
		if _, _, err := mirror.Attachment(t.Context(), g.repo, dashed(image.Digest)+".sig"); !oci.IsManifestUnknown(err) {
			t.Fatalf("the lookup of an absent signature gives %v, want that it is unknown", err)
		}
		_, _, err := mirror.Tags(t.Context(), g.repo)
		g.must(err)
		_, _, err = mirror.Referrers(t.Context(), g.repo, image.Digest)
		g.must(err)
		g.carry("a .sig tag after a pull", g.listOf(":v1"), g.signByTag(image, "a"))
		g.carry("a referrer after a pull", g.listOf(":v1"), g.signByReferrer(image, "a"))

		t.Log("the lookups of pins still use the caches")
		g.vendor.Reset()
		_, err = mirror.UpstreamTags(t.Context(), g.repo)
		g.must(err)
		_, err = mirror.UpstreamReferrers(t.Context(), g.repo, image.Digest)
		g.must(err)
		_, err = mirror.FetchManifest(t.Context(), g.repo, oci.Reference{Tag: "v1"})
		g.must(err)
		if requests := g.vendor.Counts().Requests; len(requests) > 0 {
			t.Errorf("the lookups have cost %v, want no request", requests)
		}

		t.Log("one export lists the tags of a repository once")
		var names string
		for i := range 40 {
			g.vendor.Image(g.name, "amd64", []int{300 + i}, fmt.Sprint("many", i))
			names += string(g.listOf(fmt.Sprint(":many", i)).Names) + "\n"
		}
		g.vendor.Reset()
		g.carry("many images", admin.BundleRequest{List: "images", Names: admin.NameList(names)})
		if requests := g.vendor.Counts().Requests; requests["GET tags"] != 1 {
			t.Errorf("the export has cost %v, want one list of tags", requests)
		}

		_, err = g.centre.webhookClient(0).ExportBundle(t.Context(), g.listOf(":late"))
		checkErrorText(t, "the export of an absent tag", err, "would be empty")
		g.carry("a tag that was absent", g.listOf(":late"), g.vendor.Image(g.name, "amd64", []int{400}, "late"))
	})
}

func TestExportSaysThatASilentUpstreamMayHaveSignatures(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		g := newAirGap(t, registrytest.Plain)
		operator := g.centre.webhookClient(0)
		for i, tag := range []string{"cached", "pinned", "synced"} {
			g.signByTag(g.vendor.Image(g.name, "amd64", []int{100 + i}, tag), "a")
		}
		g.carry("a first export", g.listOf(":cached"))

		_, err := operator.AddPin(t.Context(), admin.Pin{Zone: defaultZone, Repo: g.repo, Tag: "pinned"})
		g.must(err)
		g.centre.awaitPinComplete(4)
		g.centre.applyDocument(`syncs: [{repo: "` + g.repo + `", tags: [synced]}]`)
		g.centre.await("the sync", func() error {
			if last, _ := g.centre.nodes[0].mirror.CoveringSync(g.repo, "synced", nil); last.Succeeded.IsZero() {
				return fmt.Errorf("its status is %+v", last)
			}
			return nil
		})

		const warning = "app:cached may lack signatures"
		for _, fault := range []registrytest.Fault{{On: []string{"referrers"}, Status: http.StatusBadGateway}, {Down: true}} {
			g.vendor.Break(fault)
			request := g.listOf(":cached")
			_, err := operator.ExportBundle(t.Context(), request)
			checkErrorText(t, "a strict export", err, warning)

			request.AllowIncomplete = true
			if got := g.centre.exportOmissions(request); len(got) != 1 || !strings.Contains(got[0], warning) {
				t.Errorf("with %+v, the export warns of %q, want %q", fault, got, warning)
			}

			request = g.listOf(":cached")
			request.Attachments = []string{"none"}
			g.carry("without attachments", request)
			g.carry("a pinned image", g.listOf(":pinned"))
			g.carry("a synced image", g.listOf(":synced"))
		}

		_, err = operator.SetUpstreamOffline(t.Context(), g.vendor.Host, true)
		g.must(err)
		g.carry("an upstream that is set offline", g.listOf(":cached"))
	})
}
