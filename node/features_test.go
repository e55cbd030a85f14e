package node

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func TestFeatureRows(t *testing.T) {
	t.Parallel()
	var withSections []string
	sources := map[health.Code]int{}
	for _, f := range (&Node{cfg: Config{Managed: true}}).listFeatures() {
		if f.sections != nil {
			withSections = append(withSections, f.name)
		}
		for _, j := range f.jobs {
			if j.interval < time.Second || j.run == nil {
				t.Errorf("%s: the job %q lacks an interval or a function", f.name, j.name)
			}
		}
		for _, source := range f.warnings {
			sources[source.Code]++
		}
	}
	if got, released := strings.Join(withSections, " "), "mirror prefetch fleet space retention webhooks"; !strings.HasPrefix(got, released) {
		t.Errorf("the sections are in the order %q, but released revisions need %q first", got, released)
	}
	for _, k := range health.Kinds {
		// A node's warning reaches the other nodes only through a source.
		if n := sources[k.Code]; n > 1 || (n == 0 && k.Scope == admin.ScopeNode && k.Code != health.Unclassified) {
			t.Errorf("%s has %d sources", k.Code, n)
		}
		delete(sources, k.Code)
	}
	if len(sources) > 0 {
		t.Errorf("codes without a kind: %v", sources)
	}
}
