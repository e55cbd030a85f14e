package findings

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func (f *fixture) readWarnings() string { return strings.Join(f.ResultWarnings(f.Context()), "\n") }

func TestUnusableResultScansNothing(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		image := f.pushImage("app:1", "1")
		good := f.buildResult(findingsByImage{image: {inMusl}})
		for problem, cause := range map[string]func(manifest digest.Digest){
			"no scan result":      func(manifest digest.Digest) { f.deleteManifests("scans", manifest) },
			"another account":     func(digest.Digest) { f.pushResult("ci", good) },
			"invalid scan result": func(digest.Digest) { f.pushResultLayer(robot, []byte("damaged"), 7) },
			"larger than":         func(digest.Digest) { f.pushResultLayer(robot, []byte("large"), scanresult.MaxSize+1) },
			"another kind":        func(digest.Digest) { f.putManifest(robot, "scans:latest", oci.TypeIndex, `"manifests":[]`) },
		} {
			manifest := f.pushResult(robot, good)
			f.want(f.summarize("app", image)+f.readWarnings(), "scanned 1 1")
			cause(manifest)
			f.wantPart(f.readWarnings(), problem)
			f.wantPart(f.search("musl").Scan.Problem, problem)
			f.want(f.summarize("app", image), "not scanned 0 0")
		}
	})
}

func TestTrustOutlastsTheHistory(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.scan(findingsByImage{f.pushImage("app:1", "1"): {inMusl}})
		f.skew.Store(int64(40 * day))
		name := "busy:"
		for i := range 100 {
			name += fmt.Sprint(" v", i)
		}
		for i := range 55 {
			f.pushImage(name, fmt.Sprint("busy", i))
		}
		changes, err := f.catalog.HistoryHere(f.Context(), 1, func(repo string, _ []string) bool { return repo == "scans" })
		if err != nil || len(changes) > 0 {
			f.Fatalf("the history has %v, %v", changes, err)
		}
		f.want(formatImages(f.search("musl")), "app:1")
	})
}

func TestOldResultOrDatabaseWarns(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		image := f.pushImage("app:1", "1")
		r := f.buildResult(nil)
		editImage(r, image, func(i *scanresult.Image) { i.DatabaseAt = time.Now().Add(-1000 * day) })
		f.pushResult(robot, r)
		f.wantPart(f.readWarnings(), "the database is 1000 days old")
		r.Images[image] = scanresult.Image{Error: "timeout"}
		f.pushResult(robot, r)
		f.wantPart(f.readWarnings(), "every image has failed")
		old := f.buildResult(nil)
		old.UpdatedAt = time.Now().Add(-4 * day)
		f.pushResult(robot, old)
		f.want(fmt.Sprint(f.search("").Scan.Old), "true")
		f.scan(nil)
		f.want(f.readWarnings(), "")
		f.skew.Store(int64(4 * day))
		f.wantPart(f.readWarnings(), "the scan result is old")
		f.must(f.apply("scanning: {robot: scanner, warnAfter: 30d}"))
		f.want(f.readWarnings(), "")
	})
}

func TestCallersShareOneLoadThatOutlivesThem(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.latency = 3 * time.Second
		r := f.buildResult(findingsByImage{f.pushImage("app:1", "1"): {inMusl}})
		f.pushResult(robot, r)
		f.blobs.Clear()
		f.wantPart(f.readWarnings(), "still being loaded")
		f.wantPart(f.search("").Scan.Problem, "cannot be read")
		f.pushResult(robot, r)
		time.Sleep(loadRetryDelay)
		var callers sync.WaitGroup
		for range 10 {
			callers.Go(func() { f.want(formatImages(f.search("musl")), "app:1") })
		}
		callers.Wait()
		f.want(fmt.Sprint(f.opened.Load()), "2")
	})
}

func TestSitesHearNothingOfAScan(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		image := f.pushImage("app:1", "1")
		f.must(f.addSite("shop"))
		f.pinAtSites(admin.SitePin{Site: "*", Repo: "**"})
		report := f.buildReport("shop")
		f.must(f.centre.RecordReport("shop", report))
		var polling sync.WaitGroup
		polling.Go(func() {
			if answer, err := f.centre.AwaitListOrDirectives(f.Context(), "shop", report.Current, "", "", 20*time.Second); len(answer) > 0 || err != nil {
				f.Errorf("the poll got %d bytes, %v", len(answer), err)
			}
		})
		previous := f.scan(nil)
		f.scan(findingsByImage{image: {inMusl}})
		f.deleteManifests("scans", previous)
		polling.Wait()
		f.want(f.buildReport("shop").Current, report.Current)
		f.wantPart(fmt.Sprint(f.AccessWarnings()), "1 site may pull")
	})
}

func TestSetting(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.pushImage("app:1", "1")
		for section, problem := range map[string]string{
			"{repository: scans}": "robot must be", "{robot: '*'}": "robot must be", "{robot: a, warnAfter: 1s}": "at least 1h",
			"{robot: a, repository: 'a/**'}": "not the name", "{robot: a, repository: app}": "app:1 is not a scan result",
		} {
			f.wantPart(fmt.Sprint(f.apply("scanning: "+section)), problem)
		}
		before := f.Scanning()
		withoutMesh := Section{}
		f.must(withoutMesh.stageSetting(settings.NewPlan(settings.EmptyStore{}), before))
		f.pushImage("scans:stray", "stray")
		f.must(errors.Join(f.apply("scanning: {robot: other}"), f.apply("scanning: {robot: scanner}")))
		f.deleteManifests("scans", f.pushImage("scans:stray", "stray"))

		f.scan(nil)
		exported, _, err := f.document().Export()
		f.must(errors.Join(err, f.apply("scanning: {}")))
		_, err = f.Search(f.Context(), newAdministrator(), admin.VulnerabilityQuery{})
		f.wantPart(fmt.Sprint(err), "not set up")
		f.must(f.apply(string(exported)))
		f.want(fmt.Sprint(f.Scanning()), fmt.Sprint(before))
	})
}

type openMesh struct{ closedMesh }

func (openMesh) HasAccounts() bool { return false }

func TestAnyonesResultCountsInAMeshWithoutAccounts(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		manifest := f.pushResult("", f.buildResult(nil))
		cfg := f.cfg
		cfg.Access = openMesh{}

		trusted, problem := New(cfg).findTrustedManifest()

		f.want(trusted.Digest.String()+problem, manifest.String())
	})
}

func TestOnlyAManifestWithOneLayerOfItsTypeIsAResult(t *testing.T) {
	layer := fmt.Sprintf(`{"mediaType":%q}`, scanresult.MediaType)
	for body, isResult := range map[string]bool{
		`{"layers":[` + layer + `]}`:               true,
		`{"layers":[` + layer + `,` + layer + `]}`: false,
		`{"layers":[` + layer + `],"config":1}`:    false,
		`{"layers":[{"mediaType":"text/plain"}]}`:  false,
	} {
		if _, err := findResultLayer(metadata.Manifest{Body: []byte(body)}); (err == nil) != isResult {
			t.Errorf("%s gives %v; want it to be a result: %t", body, err, isResult)
		}
	}
}

func TestHousekeepingSparesTheCurrentResult(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		manifest := f.scan(nil)
		isProtected := func() string {
			protection, err := Protect(deletion.Protection{}, f.cfg.Settings)
			f.must(err)
			var reasons []deletion.Finding
			f.must(f.catalog.ViewTags(func(view *metadata.TagView) error {
				keeper, err := protection.NewKeeper(view, "scans")
				f.must(err)
				reasons, err = keeper.FindReasons(manifest, deletion.Criteria{})
				return err
			}))
			return fmt.Sprint(cmp.Or(reasons...).Reason == deletion.Pinned, len(protection.Basis))
		}

		f.want(isProtected(), "true 1")
		f.must(f.apply("scanning: {}"))
		f.want(isProtected(), "false 0")
	})
}
