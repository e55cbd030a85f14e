package fleet

import (
	"reflect"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestSecondAddOfAPinKeepsWhatItOmits(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 100)
		check := func(step string, want ...admin.SitePin) {
			t.Helper()
			list, err := m.admin.SitePins(t.Context())
			m.must(err)
			if !reflect.DeepEqual(list.Pins, want) {
				t.Errorf("after %s, the pins are %+v, want %+v", step, list.Pins, want)
			}
		}

		pin := admin.SitePin{Site: "*", Labels: []string{"a=1", "b=2"}, Repo: "pos/**", Newest: 2, Together: true}
		m.pin(pin)
		pin.Platforms = []string{"linux/arm64"}
		m.pin(admin.SitePin{Site: "*", Labels: []string{"b=2", "a=1"}, Repo: "pos/**", Tag: "*", Platforms: pin.Platforms})
		check("another spelling with a platform", pin)

		_, err := m.admin.AddOrEditSitePin(t.Context(), pin, admin.SitePinEdit{Together: new(false), Platforms: []string{}})
		m.must(err)
		pin.Together = false
		pin.Platforms = nil
		check("clearing two fields", pin)

		m.pin(admin.SitePin{Site: "*", List: "pods", Names: "pos/till:v1", Together: true})
		m.pin(admin.SitePin{Site: "*", List: "pods", Names: "pos/till:v2"})
		check("a new list", admin.SitePin{Site: "*", List: "pods", Names: "pos/till:v2\n", Together: true}, pin)
	})
}
