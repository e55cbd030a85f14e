package bundle

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestImportNoticesAnUnrecordedLoss: the link of a layer has outlasted its file.
func TestImportNoticesAnUnrecordedLoss(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		first, second := centre.push("app", "config 1", "base"), centre.push("app", "config 2", "base")
		centre.setList(entry("app:old", first), entry("app:stable", first))
		site.importArchive(centre.export(nil), admin.ImportOptions{})
		centre.setList(entry("app:old", first), entry("app:stable", second))
		incremental := centre.export(site.inventory())
		_, err := site.store.Remove(digestOf("base"), time.Now().Add(24*time.Hour))
		site.must(err)
		for _, isDryRun := range []bool{true, false} {
			if result := site.importArchive(incremental, admin.ImportOptions{DryRun: isDryRun}); len(result.Incomplete) != 2 || len(result.Missing) != 1 {
				t.Errorf("dry run %t: %+v", isDryRun, result)
			}
		}
		if tag, err := site.catalog.TagHere("app", "stable"); err != nil || tag.Digest != first.Digest {
			t.Errorf("the tag has moved to an image without its layer (%v)", err)
		}
		site.importArchive(centre.export(site.inventory()), admin.ImportOptions{})
		site.expectTag("app:stable", second)
	})
}
