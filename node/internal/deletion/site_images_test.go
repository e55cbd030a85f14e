package deletion

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

func TestSitesNeedTheirCurrentImagesAndThoseOfOneRecall(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		for _, name := range []string{"1", "2", "3"} {
			advance(day)
			f.push(name, "prod")
		}
		f.push("other", "test")

		for name, row := range map[string]struct {
			protection Protection
			want       string
		}{
			"a tag":            {protection: pinImage("prod", "", forSites, withoutDigests), want: "2 3"},
			"a digest":         {protection: pinImage("", "1", forSites), want: "1"},
			"a pin for a zone": {protection: pinImage("prod", "")},
		} {
			row.protection.SitePins = []recall.SitePin{{}}

			images, err := f.newSource(row.protection).ListSiteImages()
			f.must(err)

			got := slices.DeleteFunc(slices.Clone(f.names), func(name string) bool {
				return !images[oci.ImageID{Repository: "app", Digest: digest.FromString(name)}]
			})
			f.wantText(name, strings.Join(got, " "), row.want)
		}
	})
}

func TestUnreadableImagesOfSitesAreNoEmptySet(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		f, _ := newFixtureWithClock(t, func(m *catalogtest.Mesh) { m.Config.Dir = dir })
		f.push("earlier", "prod")
		f.push("current", "prod")
		f.damageRecords(dir, "\x0c\x00sapp\x00")
		p := pinImage("prod", "", forSites)
		p.SitePins = []recall.SitePin{{}}
		broken := NewSource(f, api.Settings(f.Catalog), func(settings.Reader) (Protection, error) { return Protection{}, oci.ErrUnavailable })

		for name, source := range map[string]*Source{"a damaged history": f.newSource(p), "unreadable settings": broken} {
			if images, err := source.ListSiteImages(); err == nil {
				t.Errorf("listing beside %s gives %v, want an error", name, images)
			}
		}
	})
}
