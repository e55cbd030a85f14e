package fleet

import (
	"fmt"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestListsTakeTagsThatAreNamedAfterDigests(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		signature := oci.ReferrersTag(m.push("app", "v1", "app", "")) + ".sig"
		m.push("sigs", signature, "signature", "")
		ofUntagged := oci.ReferrersTag(m.push("app", "", "untagged", "")) + ".sig"
		m.push("app", ofUntagged, "another signature", "")
		m.push("vendor", "v1", "release", "")
		ownDigest := oci.ReferrersTag(m.push("vendor", "", "copied by digest", ""))
		m.push("vendor", ownDigest, "copied by digest", "")
		m.push("vendor", ownDigest+".sig", "vendor's signature", "")
		vendor := "vendor:" + ownDigest + " vendor:" + ownDigest + ".sig vendor:v1"

		for i, tc := range []struct{ repo, tag, want string }{
			{"**", "", "app:v1 sigs:" + signature + " " + vendor},
			{"**", "v*", "app:v1 vendor:v1"},
			{"sigs", "sha256-*", "sigs:" + signature},
			{"app", "sha256-*", "app:" + ofUntagged},
		} {
			site := m.addSite(fmt.Sprint("shop-", i), "**")
			m.pin(admin.SitePin{Site: site.name, Repo: tc.repo, Tag: tc.tag})
			if got := site.update(); got != tc.want {
				t.Errorf("%s:%s: the site gets %s, want %s", tc.repo, tc.tag, got, tc.want)
			}
			bundled, err := m.nodes[0].ListForPins(t.Context(), []admin.SitePin{{Repo: tc.repo, Tag: tc.tag}})
			if err != nil || sitelist.HashImages(bundled.Images) != sitelist.HashImages(site.list.Images) {
				t.Errorf("%s:%s: a bundle gets %v, %v", tc.repo, tc.tag, bundled.Images, err)
			}
		}

		site := m.addSite("ship", "**")
		m.pin(admin.SitePin{Site: "ship", Repo: "vendor", Newest: 1, Together: true, Platforms: []string{"linux/arm64"}})
		if got := site.update(); got != vendor {
			t.Fatalf("with --newest 1, the site gets %s, want %s", got, vendor)
		}
		if image := site.list.Images[0]; image.Group == "" || len(image.Platforms) != 1 || image.Referrers == "" {
			t.Errorf("the image with its own digest as a tag is listed as an attachment: %+v", image)
		}
	})
}
