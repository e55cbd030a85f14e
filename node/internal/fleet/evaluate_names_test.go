package fleet

import (
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

func TestSitesHoldImagesByDigestAndFromAList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 100)
		s := m.addSite("shop-1", "pos/**")
		old, pay := m.push("pos/till", "v1", "old", ""), m.push("pos/pay", "", "untagged", "")
		m.push("pos/pay", sitelist.DigestTag(pay), "imitation", "")
		m.pin(admin.SitePin{Site: "*", Repo: "pos/pay"})
		m.pin(admin.SitePin{Site: "*", Repo: "pos/pay", Tag: pay.String()})
		list := admin.SitePin{Site: "*", List: "pods.txt", Names: admin.NameList("pos/till:v1@" + old.String() + "\npos/tlil:v1")}
		if warnings := m.pin(list); !strings.Contains(fmt.Sprint(warnings), "does not have: pos/tlil:v1") {
			t.Errorf("warnings: %q", warnings)
		}
		pinned := "pos/pay:" + sitelist.DigestTag(pay) + " pos/till:" + sitelist.DigestTag(old)
		if got := s.update(); got != pinned+" pos/till:v1" || s.list.Images[0].Digest != pay {
			t.Fatalf("listed: %+v", s.list.Images)
		}
		unpinned := m.push("pos/till", "v1", "second", "")
		m.push("pos/till", "v1", "third", "")
		if got := s.update(); got != pinned {
			t.Fatalf("after two releases: %s", got)
		}
		s.reportComplete(0)
		if why := s.wantState(admin.SiteWaiting).Why; !strings.Contains(why, "pos/tlil:v1") {
			t.Errorf("the state hides the missing image: %q", why)
		}
		protection, err := offer.Protect(deletion.Protection{}, m.nodes[0].cfg.Settings)
		m.must(err)
		signature := m.push("pos/till", "", "signature", old)
		m.must(m.catalog.ViewTags(func(view *metadata.TagView) error {
			keeper, err := protection.NewKeeper(view, "pos/till")
			m.must(err)
			for d, isPinned := range map[digest.Digest]bool{old: true, signature: true, unpinned: false} {
				if reasons, err := keeper.FindReasons(d, deletion.Criteria{IgnoresRepositoryPins: true}); err != nil || isPinned != (len(reasons) > 0) {
					t.Errorf("%s stays because of %v (%v)", d, reasons, err)
				}
			}
			return nil
		}))
	})
}

// attachStatement attaches a Sigstore bundle, whose media type is the same for signatures and attestations.
func (m *testMesh) attachStatement(repo string, subject digest.Digest, predicateType, content string) digest.Digest {
	const bundleType = "application/vnd.dev.sigstore.bundle.v0.3+json"
	blob := oci.Descriptor{MediaType: bundleType, Digest: m.pushBlob(repo, content), Size: int64(len(content))}
	body := toJSON(map[string]any{
		"schemaVersion": 2, "mediaType": oci.TypeImage, "artifactType": bundleType, "config": blob, "layers": []any{blob},
		"subject":     oci.Descriptor{MediaType: oci.TypeImage, Digest: subject, Size: 1},
		"annotations": map[string]string{"dev.sigstore.bundle.predicateType": predicateType},
	})
	d := digest.FromString(body)
	m.want(m.send(0, "PUT", "/v2/"+repo+"/manifests/"+d.String(), basic("root", rootPassword), body, "Content-Type", oci.TypeImage), 201, "")
	return d
}

func TestScanReportsLeaveAListOfSignaturesUnchanged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 100)
		s, image := m.addSite("shop-1", "**"), m.push("app", "stable", "app", "")
		signature := m.attachStatement("app", image, "https://sigstore.dev/cosign/sign/v1", "signature")
		m.push("app", oci.ReferrersTag(image)+".sig", "older form", "")
		m.pin(admin.SitePin{Site: "*", Repo: "app", Attachments: []string{admin.KindSignature}})
		s.update()
		s.reportComplete(0)
		var report digest.Digest
		for i := range 5 {
			report = m.attachStatement("app", image, "https://cosign.sigstore.dev/attestation/vuln/v1", fmt.Sprint("report ", i))
		}
		sbom := m.attachStatement("app", image, "https://spdx.dev/Document", "packages")
		m.push("app", oci.ReferrersTag(image)+".att", "report", "")
		s.wantState(admin.SiteComplete)
		expect := func(entries int, hasSBOM, hasReport bool) {
			t.Helper()
			e, _ := s.list.Find(sitelist.Name{Repo: "app", Tag: "stable"})
			if len(s.list.Images) != entries || !e.SelectsReferrer(signature) || e.SelectsReferrer(sbom) != hasSBOM || e.SelectsReferrer(report) != hasReport {
				t.Fatalf("listed: %+v", s.list.Images)
			}
		}
		expect(2, false, false)
		m.pin(admin.SitePin{Site: "*", Repo: "app", Tag: "stable", Attachments: []string{admin.KindSBOM}})
		s.update()
		expect(2, true, false)
		m.pin(admin.SitePin{Site: "*", Repo: "**"})
		s.update()
		expect(3, true, true)
	})
}
