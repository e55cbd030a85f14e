package deletion

import (
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

func TestOnlyPinsForSitesOfANewMeshKeepAllReleasesByDefault(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		foundedAt     uint32
		isForSites    bool
		setting, want int
	}{
		"a new mesh":                   {state.LevelRecall, true, 0, admin.MaxKeepReleases},
		"an upgraded mesh":             {state.LevelRecall - 1, true, 0, 1},
		"an upgraded mesh with a rule": {state.LevelRecall - 1, true, 3, 3},
		"a new mesh with a rule":       {state.LevelRecall, true, 1, 1},
		"a pin for a zone":             {state.LevelRecall, false, 0, 1},
		"a pin for a zone with a rule": {state.LevelRecall, false, 3, 3},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f, _ := newFixtureWithClock(t, func(m *catalogtest.Mesh) { m.Self.Level = row.foundedAt })
				upgraded := f.Members()[0]
				upgraded.Level = metadata.FeatureLevel
				f.must(f.Join(t.Context(), upgraded))
				f.push("image", "v1")

				f.must(f.newSource(Protection{}.WithKeptReleases(row.setting)).askKeeper(f.repo, "", func(k *Keeper) error {
					got, err := k.countKeptReleases(Pin{IsForSites: row.isForSites})
					if got != row.want {
						t.Errorf("the pin keeps %d earlier releases, want %d", got, row.want)
					}
					return err
				}))
			})
		})
	}
}

func TestPinKeepsWhatARecallOfTheWholeReleaseNeeds(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		for _, release := range [][]string{{"web1", "db1"}, {"web2", "db2"}, {"db3"}} {
			advance(day)
			for _, name := range release {
				f.push(name, name[:len(name)-1])
			}
		}
		p := pinImage("db", "")
		f.wantText("alone", f.listKept(p, Criteria{}, Previous), "db2")

		p.SitePins = []recall.SitePin{{
			IsTogether:        true,
			SelectsRepository: func([]string) bool { return true },
			MatchesTag:        func(recall.Tag) bool { return true },
		}}
		f.wantText("together with web", f.listKept(p, Criteria{}, Previous), "db1 db2")
	})
}

func TestKeeperReadsThePreviousImagesOnce(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("earlier", "prod")
		f.push("current", "prod")

		f.must(f.newSource(Protection{}).askKeeper(f.repo, "", func(k *Keeper) error {
			_, err := k.loadPreviousImages(1)
			f.must(err)

			k.repo = "empty" // a second read would find nothing
			previous, err := k.loadPreviousImages(1)

			if len(previous) != 1 {
				t.Errorf("the second call gives %v, want the earlier image of the first", previous)
			}
			return err
		}))
	})
}

func TestPreviousImageIsToldFromOlderReleases(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		for _, name := range []string{"older", "previous", "current"} {
			f.push(name, "prod")
		}

		f.must(f.newSource(pinImage("prod", "").WithKeptReleases(2)).askKeeper(f.repo, "", func(k *Keeper) error {
			for name, want := range map[string]Reason{"older": OlderRelease, "previous": Previous} {
				found, err := k.ExplainReasons(digest.FromString(name), Criteria{})
				if len(found) != 1 || found[0].Reason != want || err != nil {
					t.Errorf("the %s image stays for %v, %v; want only %q", name, found, err, want)
				}
			}
			return nil
		}))
	})
}
