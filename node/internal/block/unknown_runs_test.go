package block

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestAnImportLeavesOnlyTheBlocksOfItsRepositoryUnknown(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.cfg.ListFollowedRepos = func() map[string]bool { return map[string]bool{"app": true, "dns": true} }
		f.images["never stored"] = digest.FromString("never stored")
		f.push("moving", f.types.Index, `"manifests":[],"annotations":{"version":"1"}`)
		f.images["replaced"] = f.images["moving"]
		f.push("moving", f.types.Index, `"manifests":[],"annotations":{"version":"2"}`)
		for _, repo := range []string{"app", "copy"} {
			_, err := f.cfg.Catalog.DeleteTagged(f.Context(), repo, f.images["good"], []string{"good"})
			f.must(err)
			_, err = f.cfg.Catalog.DeleteManifest(f.Context(), repo, f.images["replaced"])
			f.must(err)
		}

		for name, row := range map[string]struct {
			block           admin.Block
			image, imported string
			isUnknown       bool
		}{
			"the repository of the request":          {admin.Block{Repository: "x"}, "never stored", "x", true},
			"another one":                            {admin.Block{Repository: "x"}, "never stored", "dns", false},
			"one with a copy":                        {admin.Block{Repository: "app"}, "index", "copy", true},
			"a centre's block of a stored image":     {admin.Block{}, "index", "copy", true},
			"that, and another listed repository":    {admin.Block{}, "index", "dns", false},
			"a centre's block of a deleted image":    {admin.Block{}, "good", "app", true},
			"that, and another listed one":           {admin.Block{}, "good", "dns", false},
			"that, if its tag has moved on":          {admin.Block{}, "replaced", "dns", false},
			"an unknown image, a listed repository":  {admin.Block{}, "never stored", "dns", true},
			"an unknown image, an unlisted one":      {admin.Block{}, "never stored", "x", false},
			"a bundle's block":                       {admin.Block{OnlyIn: []string{"x"}}, "never stored", "x", true},
			"that, and a repository that it exempts": {admin.Block{OnlyIn: []string{"x"}}, "never stored", "dns", false},
		} {
			blocks := []admin.Block{row.block}
			blocks[0].Digest = f.images[row.image]

			f.markUnknownRuns(blocks, UnknownRuns{ImportedRepos: map[string]bool{row.imported: true}})

			want(f, "unknown with "+name, blocks[0].RunningAt.UnknownHere, row.isUnknown)
		}
	})
}
