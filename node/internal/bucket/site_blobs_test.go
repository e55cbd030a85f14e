package bucket

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// addImage stores an image of one blob, which has one byte.
func (f *serverFixture) addImage(blob digest.Digest) oci.ImageID {
	manifest := oci.Manifest{MediaType: oci.TypeImage, Digest: digest.FromString("image " + blob.String()), Size: 2}
	manifest.Blobs = []oci.Descriptor{{Digest: blob, Size: 1}}
	f.must(f.catalog.PutManifest(f.t.Context(), metadata.Put{Repo: "app", Manifest: manifest, Body: []byte("{}")}))
	return oci.ImageID{Repository: "app", Digest: manifest.Digest}
}

// pinForSites makes a log entry, after which a listing takes a second and gives image and err.
func (f *serverFixture) pinForSites(image oci.ImageID, err error) {
	f.cfg.ListSiteImages = func() (map[oci.ImageID]bool, error) {
		time.Sleep(time.Second)
		return map[oci.ImageID]bool{image: true}, err
	}
	f.must(f.catalog.RecordPulls(f.t.Context(), nil, true))
}

func TestBlobOfASiteIsNotRelieved(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f := newServerFixture(t)
		f.must(f.apply("{url: s3://one}"))
		a, b := f.addSaved("a"), f.addSaved("b")
		first, second, unsaved := f.addImage(a), f.addImage(b), f.addImage(f.addBlob("c"))
		f.pinForSites(first, nil)

		runRound := func() { f.updateSiteBlobs(t.Context(), f.current(), true) }
		evict := func() { f.ConfirmObjects(t.Context(), nil) }
		for _, step := range []struct {
			name         string
			pinned       oci.ImageID
			listErr      error
			act          func()
			wantKept     []digest.Digest
			wantRecounts [][]digest.Digest // nil stands for all blobs
		}{
			{name: "the first question", pinned: first, act: func() {}, wantKept: []digest.Digest{a}},
			{name: "an early round", pinned: second, act: runRound, wantKept: []digest.Digest{a}},
			{name: "an eviction", pinned: second, act: evict, wantKept: []digest.Digest{b}, wantRecounts: [][]digest.Digest{{a, b}}},
			{name: "no change", pinned: second, act: evict, wantKept: []digest.Digest{b}},
			{name: "an unsaved image", pinned: unsaved, act: evict, wantRecounts: [][]digest.Digest{{b}}},
			{name: "a failed listing", listErr: errRefused, act: evict, wantKept: []digest.Digest{a, b}},
			{name: "the next listing", pinned: first, act: evict, wantKept: []digest.Digest{a}, wantRecounts: [][]digest.Digest{nil}},
			{
				name: "a round after the pause", pinned: second, wantKept: []digest.Digest{b}, wantRecounts: [][]digest.Digest{{a, b}},
				act: func() {
					time.Sleep(siteBlobsPause * time.Second)
					runRound()
				},
			},
		} {
			f.pinForSites(step.pinned, step.listErr)
			f.clearEvents()

			step.act()

			kept := slices.DeleteFunc([]digest.Digest{a, b}, func(d digest.Digest) bool { return f.RelievedZones(d) != nil })
			if !slices.Equal(kept, step.wantKept) {
				t.Errorf("after %s, the blobs %v keep their homes, want %v", step.name, kept, step.wantKept)
			}
			if !reflect.DeepEqual(f.recounts, step.wantRecounts) || f.wakes != len(step.wantRecounts) {
				t.Errorf("after %s, %v are recounted with %d repairs, want %v with one each", step.name, f.recounts, f.wakes, step.wantRecounts)
			}
		}
	})
}

func TestUnreadableImageOfASiteKeepsAllBlobs(t *testing.T) {
	runWithServers(t, "in a closed catalog", func(t *testing.T, f *serverFixture) {
		image := f.addImage(f.addSaved("a"))
		f.cfg.ListSiteImages = func() (map[oci.ImageID]bool, error) { return map[oci.ImageID]bool{image: true}, nil }
		place := f.current()
		f.must(f.catalog.Close())

		if !f.isKeptForSites(place, digest.FromString("other")) {
			t.Error("another blob is relieved, want it kept")
		}
	})
}

func TestFailedListingOfSitesCountsOnlyWhileItLastsAndZonesAreRelieved(t *testing.T) {
	for _, zones := range []string{"[]", "[a]"} {
		runSaved(t, "with the zones "+zones, func(t *testing.T, f *fixture) {
			f.must(f.apply("{url: s3://one, zones: " + zones + "}"))
			for _, err := range []error{errRefused, nil} {
				f.cfg.ListSiteImages = func() (map[oci.ImageID]bool, error) { return nil, err }
				if got, want := f.confirmLayer(), err == nil || zones == "[]"; got != want {
					t.Errorf("if the listing gives %v, the object is confirmed: %t, want %t", err, got, want)
				}
			}
		})
	}
}
