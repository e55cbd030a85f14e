package imagecmd

import (
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func wantTexts(t *testing.T, got string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(got, text) {
			t.Errorf("the output lacks %q:\n%s", text, got)
		}
	}
}

func TestRetentionStatusNamesTheUntaggedImagesThatGo(t *testing.T) {
	image := admin.ExpiringImage{Repository: "app", Digest: digest.FromString("old"), Goes: time.Date(2030, 1, 15, 12, 0, 0, 0, time.UTC)}
	status := admin.RetentionStatus{KeepUntagged: "1d", Expiring: 3, ExpiringImages: []admin.ExpiringImage{image}}

	var out strings.Builder
	if err := printRetentionStatus(retentionStatusCommand(), &out, status); err != nil {
		t.Fatal(err)
	}
	wantTexts(t, out.String(), "deleted after 1d", "app@"+admin.ShortDigest(image.Digest), "2030-01-1", "and 2 more")
}

func TestVulnerabilitiesGivesNoAllClearForHiddenImages(t *testing.T) {
	var out strings.Builder
	answer := admin.Vulnerabilities{Unknown: admin.ScanUnknowns{ImagesHidden: true}}
	if err := printVulnerabilities(&out, answer, "CVE-1", time.Now()); err != nil {
		t.Fatal(err)
	}
	wantTexts(t, out.String(), "no scanned image that you may pull has", "unknown: images hidden from your account")
}
