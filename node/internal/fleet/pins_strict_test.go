package fleet

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestAbsentImageReplacesNoStoredOne(t *testing.T) {
	t.Parallel()
	const stored = "pos/pay:v1\npos/pay:v9\npos/till:v1\npos/new:v1"
	for next, isRefused := range map[admin.NameList]bool{
		"pos/pay:v1\npos/till:v3":             true,
		"pos/till:v2\npos/till:v3":            true,
		"pos/pay:v1\npos/till:v2":             false,
		"pos/pay:v9\npos/till:v1":             false,
		"pos/till:v1\npos/till:v3":            false,
		"pos/till:v1\npos/pay2:v1":            false,
		"pos/pay:v1\npos/till:v1\npos/new:v2": false,
		"pos/pay:v1\npos/till:v2\npos/new:v1": false,
	} {
		t.Run(strings.Join(next.Lines(), " "), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t, 100)
				m.push("pos/pay", "v1", "pay", "")
				m.push("pos/till", "v1", "old", "")
				m.push("pos/till", "v2", "new", "")
				pin := admin.SitePin{Site: "*", List: "shop", Names: stored}
				m.pin(pin)
				pin.Names = next

				document := settings.Document{Store: m.nodes[0].cfg.Settings, Sections: []settings.Section{m.nodes[0].Section()}}
				text := fmt.Appendf(nil, `sitePins: [{site: "*", list: shop, names: %q}]`, next)
				_, _, ofDocument := document.Apply(t.Context(), text, settings.ApplyOptions{DryRun: true})
				_, ofRoute := m.admin.AddSitePin(t.Context(), pin)

				for how, err := range map[string]error{"a document": ofDocument, "the route": ofRoute} {
					if (err != nil) != isRefused || (isRefused && !strings.Contains(err.Error(), "push pos/till:v3 first")) {
						t.Errorf("%s: got %v, want a refusal: %t", how, err, isRefused)
					}
				}

				_, err := m.admin.AddOrEditSitePin(t.Context(), pin, admin.SitePinEdit{AllowsIncomplete: true})
				m.must(err)
			})
		})
	}
}
