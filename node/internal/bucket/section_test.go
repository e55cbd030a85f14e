package bucket

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestMistakesInTheSection(t *testing.T) {
	runFixture(t, "two zones", func(t *testing.T, f *fixture) {
		f.addMember("b", &memberReport{Marker: markerCheck{State: markerOwn}})
		for section, want := range map[string]string{
			"{zones: []}":                                         "url must be",
			"{url: 'https://one'}":                                "url must be",
			"{url: 's3://key:secret@one'}":                        "url must be",
			"{url: s3://one/../two}":                              "url must be",
			"{url: s3://one, endpoint: 'http://key:secret@s3'}":   "endpoint must be",
			"{url: s3://one, endpoint: 'http://s3/one'}":          "endpoint must be",
			"{url: s3://one, region: a b}":                        "region must be",
			"{url: s3://one, urlStyle: dns}":                      "urlStyle must be",
			"{url: s3://one}":                                     "zones is required",
			"{url: s3://one, zones: [c]}":                         "no member is in the zone",
			"{url: s3://one, zones: [a, b]}":                      "outlastsZones",
			"{url: s3://one, zones: [a, b], outlastsZones: true}": "",
			"{url: s3://one/, zones: [a, a]}":                     "",
		} {
			err := f.apply(section)
			f.wantError(err, want)
			if err != nil && strings.Contains(err.Error(), "secret") {
				t.Errorf("%v quotes the key", err)
			}
		}
	})
}

func TestEveryMemberMustReadANewBucket(t *testing.T) {
	for want, change := range map[string]func(*fixture){
		"":                    deleteMarker,
		"n1 cannot use":       refuseMarker,
		"belongs to the mesh": changeOwner,
		"holds backups":       markAsBackup,
		"no answer from n2":   func(f *fixture) { f.addMember("a", nil) },
		"n2 cannot use":       func(f *fixture) { f.addMember("a", &memberReport{Marker: markerCheck{State: markerFailed}}) },
	} {
		runFixture(t, want, func(_ *testing.T, f *fixture) {
			change(f)
			f.wantError(f.apply("{url: s3://one}"), want)
		})
	}
	runFixture(t, "unless nobody attends", func(t *testing.T, f *fixture) {
		changeOwner(f)
		if warnings, err := f.applyWith("{url: s3://one}", settings.ApplyOptions{IsUnattended: true}); warnings != "" || err != nil {
			t.Errorf("got %q, %v", warnings, err)
		}
	})
}

func TestRelyingMoreOnTheBucketNeedsItsMarker(t *testing.T) {
	runSaved(t, "also unattended", func(t *testing.T, f *fixture) {
		deleteMarker(f)
		f.must(f.apply("{url: s3://one/}"))
		if !slices.Equal(f.RelievedZones(f.layer), []string{"a"}) || !f.ServesZone("a") {
			t.Error("the only zone is not relieved")
		}
		f.must(f.apply("{url: s3://one, zones: []}"))
		for _, section := range []string{"{url: s3://one, zones: [a]}", "{url: s3://one, zones: [], endpoint: 'http://other'}"} {
			_, err := f.applyWith(section, settings.ApplyOptions{IsUnattended: true})
			f.wantError(err, "has no file")
		}
		if !f.Has(f.layer) || f.RelievedZones(f.layer) != nil {
			t.Errorf("marked: %t, for %v", f.Has(f.layer), f.RelievedZones(f.layer))
		}
	})
}

func TestLeavingWaitsForTheDisks(t *testing.T) {
	for section, refusal := range map[string]string{"{}": "still lack copies of 1 blob", "{url: s3://two}": "lacks 1 of the mesh's 1 saved"} {
		runSaved(t, section, func(t *testing.T, f *fixture) {
			deleteMarker(f)
			f.addMember("a", &memberReport{Marker: markerCheck{State: markerAbsent}, Capacity: int64(len(layerContent))})
			f.wantError(f.apply(section), "zones: []")
			warnings, err := f.applyWith("{url: s3://one, zones: []}", settings.ApplyOptions{})
			if err != nil || !strings.Contains(warnings, "n1 must then hold") || strings.Contains(warnings, "n2") {
				t.Errorf("got %q, %v", warnings, err)
			}
			for _, id := range []string{f.cfg.ID, otherNodeID} {
				f.wantError(f.apply(section), refusal)
				f.holders = append(f.holders, id)
			}
			f.must(f.apply(section))
			if isSaved, err := f.catalog.IsInBucket(f.layer); isSaved || err != nil {
				t.Errorf("the mark stays: %v", err)
			}
		})
	}
}

func TestLeavingCountsEveryPageOfBlobs(t *testing.T) {
	runSaved(t, "two pages", func(t *testing.T, f *fixture) {
		step := admin.BucketSaveStep{ID: f.begin("s2").ID}
		var links errgroup.Group
		links.SetLimit(100)
		for i := range admin.MaxBucketBlobs {
			d := digest.FromString(fmt.Sprint(i))
			step.Verified = append(step.Verified, d)
			links.Go(func() error { return f.catalog.LinkBlob(t.Context(), "app", d, 1, time.Now()) })
		}
		f.must(links.Wait())
		f.must(f.ContinueSave(t.Context(), step))
		if page, err := f.ListBlobs(t.Context(), ""); len(page.Blobs) != admin.MaxBucketBlobs || !page.More {
			t.Errorf("the first page has %d blobs, %v", len(page.Blobs), err)
		}
		visitAll := func(ctx context.Context) error {
			return f.visitBlobs(ctx, "", func(metadata.BucketBlob) bool { return true })
		}
		if report := f.watchProgress(visitAll); report.Done == 0 {
			t.Errorf("after a page, the client hears %+v, want its position", report)
		}
		f.must(f.apply("{url: s3://one, zones: []}"))
		f.wantError(f.apply("{}"), admin.Pluralize(admin.MaxBucketBlobs+1, "blob", "blobs"))
	})
}

func TestNewBucketHasTheKeyThatOlderMembersDerive(t *testing.T) {
	runWithServers(t, "also after the mesh has left it", func(t *testing.T, f *serverFixture) {
		d := f.addSaved("first")
		f.held[d] = []string{f.cfg.ID}
		f.must(f.apply("{url: s3://one, zones: []}"))
		f.must(f.apply("{}"))

		f.must(f.apply("{url: s3://one}"))

		if got, want := f.current().settingID, hashText("s3://one"); got != want || f.Has(d) {
			t.Errorf("the setting has the key %q, and the old mark: %t; want %q without marks", got, f.Has(d), want)
		}
	})
}

func TestZonesChangeWithoutAMarker(t *testing.T) {
	runFixture(t, "before the first save", func(_ *testing.T, f *fixture) {
		deleteMarker(f)
		f.must(f.apply("{url: s3://one, zones: []}"))
		f.must(f.apply("{url: s3://one, zones: [a]}"))
	})
	runSaved(t, "if fewer rely on the bucket", func(t *testing.T, f *fixture) {
		f.addMember("b", &memberReport{Marker: markerCheck{State: markerOwn}})
		f.must(f.apply("{url: s3://one, zones: [a, b], outlastsZones: true}"))
		refuseMarker(f)

		warnings, err := f.applyWith("{url: s3://one, zones: [a]}", settings.ApplyOptions{})

		if err != nil || !strings.Contains(warnings, "n2 must then hold") || strings.Contains(warnings, "n1") {
			t.Errorf("dropping the zone of n2 gives %q, %v; want a warning only of its room", warnings, err)
		}
	})
}

func TestEachPartOfTheAddressMakesAnotherServer(t *testing.T) {
	for _, row := range []struct {
		spec admin.Bucket
		want bool
	}{
		{spec: admin.Bucket{Zones: []string{"a"}, OutlastsZones: true}, want: true},
		{spec: admin.Bucket{URL: "s3://one"}},
		{spec: admin.Bucket{Endpoint: "http://other"}},
		{spec: admin.Bucket{Region: "north"}},
		{spec: admin.Bucket{URLStyle: "path"}},
		{spec: admin.Bucket{InstanceRole: true}},
	} {
		if got := isSameServer(admin.Bucket{}, row.spec); got != row.want {
			t.Errorf("after a change to %+v, the server is the same: %t, want %t", row.spec, got, row.want)
		}
	}
}
