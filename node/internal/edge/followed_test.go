package edge

import (
	"fmt"
	"strings"
	"testing"
)

// fixedMirror says whether the mesh has a centre.
type fixedMirror struct {
	Mirror
	hasCentre bool
}

func (m fixedMirror) HasCentre() (has, isOffline bool) { return m.hasCentre, false }

func TestASiteIsStockedOnceAnyOfItsListsWasComplete(t *testing.T) {
	type row struct {
		script, url       string
		hasCentre, isSite bool
		want              string // a part of the error
	}
	const url, stocked = "https://centre.example", "<nil>"
	runRows(t, map[string]row{
		"no site":               {want: "follows no centre"},
		"a former site":         {script: "a:v=1", want: "follows no centre"},
		"a poller without list": {url: url, isSite: true, want: "has not received"},
		"another of its nodes":  {hasCentre: true, isSite: true, want: "has not received"},
		"an incomplete list":    {script: "a:v=absent", url: url, isSite: true, want: "out of sync"},
		"an earlier list":       {script: "a:v=1; a:v=absent", url: url, isSite: true, want: stocked},
		"a bundle":              {script: "a:v=1 bundle", isSite: true, want: stocked},
	}, func(m *testMesh, r row) {
		if r.script != "" {
			m.applyInTurn(r.script)
		}
		site := NewSite(SiteConfig{URL: r.url, Applier: m.Applier, Mirror: fixedMirror{hasCentre: r.hasCentre}})

		isSite, err := site.CheckStocked()

		if isSite != r.isSite || !strings.Contains(fmt.Sprint(err), r.want) {
			m.t.Errorf("the mesh is a site: %t, with %v; want %t, with %q", isSite, err, r.isSite, r.want)
		}
	})
}
