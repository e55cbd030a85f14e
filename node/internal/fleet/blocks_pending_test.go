package fleet

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestOnlyASiteThatHasNeverHadImagesConfirmsNoBlock(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		centre := m.nodes[0]
		m.addSite("used", "**")
		m.setTestBlock("a", []byte("bad"))
		add := func(name string, replaces bool) {
			_, err := centre.AddSite(t.Context(), "", admin.NewSite{Name: name, Replace: replaces, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}})
			m.must(err)
		}
		add("new", false)
		add("new", true)
		add("used", true)
		add("used", true)

		e, err := centre.syncEvaluation(t.Context())
		m.must(err)
		blocks := []admin.Block{{Block: e.directives.Blocks[0]}}
		list, err := centre.SurveyBlocks(t.Context(), blocks)
		m.must(err)
		if len(list.Unconfirmed) != 1 || list.Unconfirmed[0].Name != "used" || list.Blocks[0].Sites.Total != 1 {
			t.Errorf("got %+v, want only the site whose earlier machine may serve the image", list)
		}
		if n := centre.CountUnconfirmed(blocks); n != 1 {
			t.Errorf("the warning counts %d sites, want 1", n)
		}

		// A restored centre has another ID, and has forgotten the bundles and enrolments since its backup.
		m.must(centre.directory.read(func(r *records) { r.sites["new"].NamedAt += "-before" }))
		if n := centre.CountUnconfirmed(blocks); n != 2 {
			t.Errorf("after a restore the warning counts %d sites, want 2", n)
		}
	})
}
