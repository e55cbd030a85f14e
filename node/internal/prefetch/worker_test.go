package prefetch

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestNeedsFullScan(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*scanInputs)
		want   bool
	}{
		"an unrelated setting": {func(*scanInputs) {}, false},
		"a changed upstream":   {func(in *scanInputs) { in.upstreams["docker.io"]++ }, true},
		"a pin's zone":         {func(in *scanInputs) { in.all[0].Zone = "ship" }, true},
	} {
		var inputs [2]scanInputs
		for i := range inputs {
			inputs[i] = scanInputs{
				all:       []pin{{Pin: admin.Pin{Zone: "shop", Repo: "a"}}},
				upstreams: map[string]uint64{"docker.io": 3},
			}
		}
		tc.change(&inputs[1])
		if got := inputs[1].needsFullScan(inputs[0]); got != tc.want {
			t.Errorf("%s: %t, want %t", name, got, tc.want)
		}
	}
}
