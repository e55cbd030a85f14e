package running

import (
	"context"
	"errors"
	"maps"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// oneMember is the Catalog of a mesh without other members. Each tag names the digest of its own text.
type oneMember struct{ Catalog }

func (oneMember) Members() []metadata.Member { return nil }

func (oneMember) TagHere(_, tag string) (metadata.TagDetails, error) {
	return metadata.TagDetails{Digest: digest.FromString(tag)}, nil
}

func (oneMember) ManifestHere(string, digest.Digest) (metadata.Manifest, error) {
	return metadata.Manifest{}, oci.ErrManifestUnknown
}

func (f *fixture) wantProtected(reference string, want bool) {
	f.t.Helper()
	p, err := Protect(deletion.Protection{}, f.cfg.Settings)
	if err != nil || len(p.Basis) != 1 || p.IsRunning("r.example/app", reference) != want || p.IsRunning("r.example/other", reference) {
		f.t.Errorf("%s: want protected %t, only in its repository; basis %q, error %v", reference, want, p.Basis, err)
	}
}

func TestReportedImageStaysForAWeekOfTheLeadersDays(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		d := digest.FromString("image").String()
		f.report("m", "r.example/app:v1", "r.example/app@"+d, "not a name")
		f.expectEntries(2)
		f.wantProtected("v2", false)
		for range 2 * keepDays { // hours of two dates
			f.pass(time.Hour)
		}
		f.cfg.IsLeader = func() bool { return false }
		for range keepDays {
			f.pass(day)
		}
		f.cfg.IsLeader = func() bool { return true }
		for range keepDays - 1 {
			f.pass(day)
			f.report("m", "r.example/app:v1")
		}
		f.wantProtected(d, true)
		f.pass(day)
		f.wantProtected(d, false)
		f.wantProtected("v1", true)
	})
}

func TestReportOutlastsAFailedCommit(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		store := &interruptedStore{f.cfg.Settings, func() error { return oci.ErrUnavailable }}
		f.cfg.Settings = store
		f.report("m", "first")
		f.pass(2 * reportTTL)
		f.expectEntries(0)
		store.beforeSync = func() error { return f.tryReport("machines", "m", "second") }
		f.pass(0)
		f.expectEntries(1)
		f.pass(0)
		f.expectEntries(2)
	})
}

type interruptedStore struct {
	settings.Store
	beforeSync func() error
}

func (s *interruptedStore) Sync(context.Context) error { return s.beforeSync() }

func TestPinsGoToRunningImagesThatFit(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.cfg.Catalog = oneMember{}
		f.cfg.Alive = func() []string { return nil }
		// wantPins measures the entries with the given tags, each with a shared layer and one of its own, of 75 bytes.
		wantPins := func(capacity int64, measured, want string) {
			t.Helper()
			f.cfg.Capacity = func() int64 { return capacity }
			f.fetches.states = map[image]fetchState{}
			u, unionErr := f.currentUnion()
			for i := range u.entries {
				own := oci.Descriptor{Digest: digest.FromString(i.Tag), Size: 75}
				if strings.Contains(measured, i.Tag) {
					f.recordFetch(i, fetchResult{blobs: []oci.Descriptor{{Digest: "shared", Size: 75}, own, own}})
				}
			}
			admitErr := f.admitEntries(t.Context())
			pins, err := ReadPins(f.cfg.Settings)
			got := ""
			for _, pin := range pins {
				if pin.Zone == "a" && pin.Repo == "r.example/app" && pin.Copies == 2 {
					got += pin.Tag
				}
			}
			if err := errors.Join(unionErr, admitErr, err); err != nil || got != want {
				t.Errorf("pinned are %q, want %q: %v", got, want, err)
			}
		}
		f.report("m", "r.example/app:b")
		f.pass(day)
		f.report("m", "r.example/app:a", "r.example/app:b", "r.example/app:c")
		wantPins(300, "c", "c")
		wantPins(200, "abc", "c")  // the admitted one first
		wantPins(300, "abc", "bc") // then the oldest
		wantPins(300, "a", "bc")   // a new leader
		f.report("m", "r.example/app:a")
		wantPins(300, "abc", "ab") // a running one before both
		wantPins(200, "abc", "a")
		f.wantProtected("b", true)
		wantPins(0, "abc", "abc") // an unknown capacity
	})
}

func TestImagesCountAsRunningUnlessAllMembersDenyIt(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.cfg.Catalog = oneMember{}
		for _, tag := range []string{"old", "yesterday", "today"} {
			f.pass(day)
			f.report("m", "r.example/app:"+tag)
		}
		wantImages := func(a assessment, want map[digest.Digest]bool) {
			t.Helper()
			a.runs.digests = map[digest.Digest]bool{digest.FromString("today"): true}
			f.status.Store(cached.Entry[assessment]{Value: a})
			images, err := f.ListImages(t.Context())
			got := map[digest.Digest]bool{}
			for _, one := range images {
				got[one.Digest] = one.Running
			}
			if err != nil || !maps.Equal(got, want) {
				t.Errorf("got %v, %v, want %v", got, err, want)
			}
		}
		today, yesterday := digest.FromString("today"), digest.FromString("yesterday")
		fresh := time.Now().Add(time.Hour)
		wantImages(assessment{began: fresh}, map[digest.Digest]bool{today: true, yesterday: false})
		for _, unknown := range []assessment{{}, {began: fresh, err: oci.ErrUnavailable}, {began: fresh, list: admin.MachineList{Silent: []string{"n2"}}}} {
			wantImages(unknown, map[digest.Digest]bool{today: true, yesterday: true})
		}
		f.pass(day)
		f.pass(day)
		wantImages(assessment{began: fresh}, map[digest.Digest]bool{today: true})
	})
}

func TestOversizedImageTakesNoRoomFromOthers(t *testing.T) {
	large, small := image{Tag: "large"}, image{Tag: "small"}
	states := map[image]fetchState{large: {blobs: []oci.Descriptor{{Digest: "a", Size: 11}}}, small: {blobs: []oci.Descriptor{{Digest: "b", Size: 10}}}}
	if got := findExcess([]entry{{image: large}, {image: small}}, states, 10); !got[large] || got[small] {
		t.Errorf("excess are %v", got)
	}
}

func TestDeclaredSizesCannotOverflowTheLimit(t *testing.T) {
	huge := image{Tag: "huge"}
	states := map[image]fetchState{huge: {blobs: []oci.Descriptor{{Digest: "a", Size: math.MaxInt64}, {Digest: "b", Size: math.MaxInt64}}}}

	if got := findExcess([]entry{{image: huge}}, states, 10); !got[huge] {
		t.Error("an image with two layers of the largest size fits into 10 bytes, want it in excess")
	}
}

// Only changed rows are written, so a version that chose other rows would overwrite the entries of its predecessor.
func TestEntryKeepsItsReleasedRow(t *testing.T) {
	i := image{Zone: "a", Repo: "app", Tag: "v1", Platform: "linux/amd64"}
	u := union{entries: map[image]entry{i: {image: i}}}
	if shards := u.splitIntoShards(); len(shards[15]) != 1 {
		t.Errorf("the rows are %v", shards)
	}
}

type unreadableSettings struct{ settings.Store }

func (unreadableSettings) List(string) ([]settings.Record, error) { return nil, oci.ErrUnavailable }

func TestUnreadableUnionIsNotAnEmptyOne(t *testing.T) {
	_, pinsErr := ReadPins(unreadableSettings{})
	if _, err := Protect(deletion.Protection{}, unreadableSettings{}); err == nil || pinsErr == nil {
		t.Errorf("got %v and %v", pinsErr, err)
	}
}
