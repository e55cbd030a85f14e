package fleet

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestSettingLimitsWarnsOfTokensWithoutThem(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.addSite("shop-1", "pos/**")
		limits := admin.SiteEdit{Window: new("22:00-06:00"), Rate: new(int64(256 << 10))}
		label := admin.SiteEdit{SetLabels: []string{"ring=1"}}
		for _, token := range []admin.NewSiteToken{
			{Name: "shops", Names: "shop-*"},
			{Name: "north", Names: "*-north", SiteEdit: admin.SiteEdit{Window: limits.Window, SetLabels: label.SetLabels}},
			{Name: "limited", Names: "shop-*", SiteEdit: limits},
			{Name: "ships", Names: "ship-*"},
			{Name: "expired", Names: "shop-*", ValidFor: time.Hour},
		} {
			token.Uses = 10
			token.Allow = []string{"pos/**"}
			_, err := m.admin.AddSiteToken(t.Context(), token)
			m.must(err)
		}
		m.skew.Store(int64(2 * time.Hour))
		const north = "token north do not get this --rate:"
		for _, row := range []struct {
			sites admin.SiteSelector
			edit  admin.SiteEdit
			want  []string
		}{
			{admin.SiteSelector{Site: "shop-*"}, label, nil},
			{admin.SiteSelector{Site: "shop-1"}, limits, nil},
			{admin.SiteSelector{Site: "shop-*"}, limits, []string{north, "token shops do not get this --rate, --window:"}},
			{admin.SiteSelector{Site: "*", Labels: label.SetLabels}, limits, []string{north}},
		} {
			done, err := m.nodes[0].EditSites(t.Context(), "root", row.sites, row.edit)
			if err != nil || !slices.EqualFunc(done.Warnings, row.want, strings.Contains) {
				t.Errorf("%s: %q, %v; want %q", row.sites, done.Warnings, err, row.want)
			}
		}
	})
}
