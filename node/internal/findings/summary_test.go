package findings

import (
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
)

func TestAnIndexHasTheWorstStateAndTheOldestTimesOfItsPlatforms(t *testing.T) {
	early, late := time.Unix(1, 0), time.Unix(2, 0)
	r := &result{summaries: map[digest.Digest]admin.FindingSummary{
		"new":    {State: admin.ScanComplete, Scanned: late, Database: late},
		"old":    {State: admin.ScanComplete, Scanned: early, Database: early},
		"empty":  {State: admin.ScanEmpty, Gap: "first"},
		"empty2": {State: admin.ScanEmpty, Gap: "second"},
		"failed": {State: admin.ScanFailed},
	}}
	for platforms, want := range map[string]admin.FindingSummary{
		"new old":          r.summaries["old"],
		"old new":          r.summaries["old"],
		"new empty empty2": {State: admin.ScanEmpty, Gap: "first", Scanned: late, Database: late},
		"empty failed":     {State: admin.ScanFailed},
		"failed empty":     {State: admin.ScanFailed},
		"failed unscanned": {State: admin.ScanMissing},
	} {
		var images []platformImage
		for name := range strings.FieldsSeq(platforms) {
			images = append(images, platformImage{digest: digest.Digest(name)})
		}
		if got := r.summarizePlatforms(images); got != want {
			t.Errorf("an index of %s has %+v; want %+v", platforms, got, want)
		}
	}
}

func TestAPlatformShowsOnlyWhatWasScannedInItsRepository(t *testing.T) {
	const secret = "cannot pull private"
	for name, row := range map[string]struct {
		scan     scanresult.Image
		presence presence
		want     admin.PlatformFindings
	}{
		"its own error":   {scan: scanresult.Image{Repositories: []string{"own"}, Error: secret}, want: admin.PlatformFindings{Error: secret}},
		"a shared error":  {scan: scanresult.Image{Repositories: []string{"own", "private"}, Error: secret}, want: admin.PlatformFindings{Error: "see the output of flotilla scan"}},
		"a shared scan":   {scan: scanresult.Image{Repositories: []string{"own", "private"}, OS: "alpine", Platform: "linux/arm"}, want: admin.PlatformFindings{OS: "alpine", Platform: "linux/arm"}},
		"only its digest": {scan: scanresult.Image{Repositories: []string{"private"}, OS: "alpine", Error: secret}, presence: absent},
	} {
		r := &result{Result: scanresult.Result{Images: map[digest.Digest]scanresult.Image{"image": row.scan}}}
		got := r.describePlatform("own", platformImage{digest: "image", presence: row.presence})
		if got.Digest != "image" || got.Error != row.want.Error || got.OS != row.want.OS || got.Platform != row.want.Platform {
			t.Errorf("%s: the platform is %+v; want %+v", name, got, row.want)
		}
	}
}
