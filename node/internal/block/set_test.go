package block

import (
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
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
