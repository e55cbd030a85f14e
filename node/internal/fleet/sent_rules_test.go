package fleet

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestOnlyAForgottenListStartsABranch(t *testing.T) {
	t.Parallel()
	sent := sentLists{Centre: "mesh/1", Hashes: []string{"sent"}, Branches: []string{"earlier run"}}
	for name, row := range map[string]struct {
		dispatch dispatch
		want     bool
	}{
		"a forgotten list":        {dispatch{centre: "mesh/1", have: "lost"}, true},
		"a list that was sent":    {dispatch{centre: "mesh/1", have: "sent"}, false},
		"no list":                 {dispatch{centre: "mesh/1", reported: "old"}, false},
		"the list of its summary": {dispatch{centre: "mesh/1", have: "old", reported: "old"}, false},
		"after a restore":         {dispatch{centre: "mesh/2", have: "lost"}, false},
		"the site has diverged":   {dispatch{centre: "mesh/2", have: sitelist.DivergedHash}, true},
		"this run has branched":   {dispatch{centre: "mesh/1", have: "lost", run: "earlier run"}, false},
	} {
		if got := row.dispatch.needsBranch(sent); got != row.want {
			t.Errorf("%s: a branch is needed: %t, want %t", name, got, row.want)
		}
	}
}
