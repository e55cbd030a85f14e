package block

import (
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A mirror may store an index without its platforms, so no stored manifest leads from the block to the index.
func TestIndexOfAnAbsentBlockedPlatformIsBlocked(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.images["absent"] = digest.FromString("absent")
		entry := fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":1}`, f.types.Image, f.images["absent"])
		f.push("sparse", f.types.Index, `"manifests":[`+entry+"]")

		for onlyIn, blockedInApp := range map[string]string{"": "sparse", "copy app": "sparse", "copy": ""} {
			b := f.newBlock("absent", fromUpstream)
			b.OnlyIn = strings.Fields(onlyIn)
			f.must(f.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
				found, err := NewSet(b).FindImages(view)
				got := f.listNames(func(d digest.Digest) bool { return found.Has("app", d) })
				want(f, fmt.Sprint("blocked with OnlyIn ", b.OnlyIn), got, blockedInApp)
				return err
			}))
		}

		want(f, "affected tags", len(f.add("absent", admin.NewBlock{}).Tags), 2)
		f.wantError(f.CheckImage(f.Context(), "app", f.images["sparse"], nil), oci.ErrDenied)
	})
}

// pushAsBlob stores a variant of a manifest like one that is too large for the log, so that no view can read it.
func (f *fixture) pushAsBlob(name, original string) {
	stored, err := f.cfg.Catalog.ManifestHere("app", f.images[original])
	f.must(err)
	body := append(stored.Body, ' ')
	m, err := oci.ParseManifest(stored.MediaType, digest.FromBytes(body), body)
	f.must(err)
	f.must(f.cfg.Catalog.PutManifest(f.Context(), metadata.Put{Repo: "app", Manifest: m, Placed: f.cfg.Catalog.LogTime()}))
	f.images[name] = m.Digest
}

func TestIndexThatCannotBeReadIsBlockedForAllPlatforms(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.pushAsBlob("large", "index")
		f.pushAsBlob("large amd", "amd")
		const entry = `{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":%q}}`
		f.push("mixed", f.types.Index, fmt.Sprintf(`"manifests":[`+entry+","+entry+"]", f.types.Image, f.images["large amd"], "amd64", f.types.Image, f.images["arm"], "arm64"))
		limited := f.newBlock("arm", fromUpstream)
		limited.OnlyIn = []string{"app"}

		f.must(f.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
			found, err := NewSet(limited).FindImages(view)
			for architecture, names := range map[string]string{"arm64": "arm index large mixed", "amd64": "arm large"} {
				filter := oci.WalkFilter{Platforms: []v1.Platform{{OS: "linux", Architecture: architecture}}}
				want(f, "blocked for "+architecture, f.listNames(func(d digest.Digest) bool { return found.HasSelected(view, "app", d, filter) }), names)
			}
			return err
		}))
	})
}

func TestBlockOfAnIndexIsListedOnceAndMarksItsTags(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		want(f, "no blocks at first", Images{}.IsZero(), true)
		set := NewSet(f.add("index", admin.NewBlock{}).Block)
		all := func(string) bool { return true }

		f.must(f.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
			found, err := set.FindImages(view)
			want(f, "blocks", len(found.ListBlocks(all)), 1)
			want(f, "the tag arm is blocked", found.ListTagNames(all)["arm"], true)
			return err
		}))
	})
}

// Views of different ages share a set.
func TestFoundImagesAreReusedOnlyForTheSameLogEntry(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		set := NewSet(f.newBlock("good", fromUpstream))

		f.must(f.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
			for index, isSearched := range map[uint64]bool{view.Index - 1: true, view.Index: false, view.Index + 1: true} {
				set.lastImages.Store(&Images{set: set, index: index})

				found, err := set.FindImages(view)

				f.must(err)
				want(f, fmt.Sprintf("a view of entry %d searches after one of entry %d", view.Index, index), found.Has("app", f.images["good"]), isSearched)
			}
			return nil
		}))
	})
}

func TestZeroSetAndClientsOfAllPlatformsNeedNoView(t *testing.T) {
	if found, err := (Set{}).FindImages(nil); !found.IsZero() || err != nil {
		t.Errorf("the zero set finds %+v, %v; want no image", found, err)
	}

	index := oci.ImageID{Repository: "app", Digest: digest.FromString("index")}
	found := Images{tags: map[oci.ImageID][]metadata.TagDetails{index: nil}}
	if !found.HasSelected(nil, index.Repository, index.Digest, oci.WalkFilter{}) {
		t.Error("a client of all platforms may pull a blocked index, want it blocked")
	}
}
