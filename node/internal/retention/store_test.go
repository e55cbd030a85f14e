package retention

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

func TestStatesOfASnapshot(t *testing.T) {
	type states struct{ hasProgress, isIdle, isPaused, isAtRest bool }
	expiring := policy{basis: basis{KeepUntagged: day}}
	active := progressRecord{IsActive: true}
	announced := admin.LargeDeletion{Day: time.Unix(1, 0)}
	for name, row := range map[string]struct {
		snapshot snapshot
		want     states
	}{
		"a new mesh":               {snapshot{}, states{isIdle: true, isAtRest: true}},
		"keepUntagged":             {snapshot{policy: expiring}, states{hasProgress: true, isPaused: true}},
		"removed rules":            {snapshot{rulesRevision: 1}, states{hasProgress: true, isIdle: true, isPaused: true}},
		"only a progress record":   {snapshot{latestRevision: 1}, states{hasProgress: true, isIdle: true, isPaused: true}},
		"active rules":             {snapshot{policy: policy{rules: ruleList{{}}}, rulesRevision: 1, progress: active}, states{hasProgress: true, isAtRest: true}},
		"a lifted protection":      {snapshot{rulesRevision: 1, progress: active, isLifted: true}, states{hasProgress: true, isIdle: true, isPaused: true}},
		"a leftover period":        {snapshot{progress: progressRecord{Basis: expiring.basis}}, states{isIdle: true}},
		"a leftover silent member": {snapshot{progress: progressRecord{Unreachable: "n2"}}, states{isIdle: true}},
		"a leftover announcement":  {snapshot{progress: progressRecord{Announced: announced}}, states{isIdle: true}},
	} {
		c := row.snapshot
		if got := (states{c.hasProgress(), c.isIdle(), c.isPaused(), c.isAtRest()}); got != row.want {
			t.Errorf("%s: got %+v, want %+v", name, got, row.want)
		}
	}
}

func TestOnlyAShorterPeriodRestartsTheWait(t *testing.T) {
	for _, row := range []struct {
		from, to time.Duration // 0 is forever
		want     bool
	}{{0, 0, false}, {0, day, true}, {day, 0, false}, {day, day, false}, {day, 2 * day, false}, {2 * day, day, true}} {
		if got := (basis{KeepUntagged: row.to}).shortens(basis{KeepUntagged: row.from}); got != row.want {
			t.Errorf("from %v to %v: got %t", row.from, row.to, got)
		}
	}
}

// A leader that hashed in another way would take all protections for lifted.
func TestStoredHashesOfProtectionsAreStable(t *testing.T) {
	if got := hashProtections([]string{"a", "b", "a"}); got != "3e23e8160039 ca978112ca1b" {
		t.Errorf("got %q", got)
	}
}

func TestProgressOfOtherRulesDoesNotCount(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], newest: 1}`)
		other := m.snapshot().progress
		other.RulesRevision--
		_, err := settings.Update(m.Context(), m.newService().cfg.Settings, "", func(p *settings.Plan) error { return progressTable().Put(p, rowID, other) })
		m.must(err)
		m.wantState(admin.RetentionWaiting)
	})
}

func TestRulesCanBeReadWithoutACatalog(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		s := m.newService()
		s.cfg.Catalog = nil // as for a mesh that does not exist yet

		if !s.HasRules() {
			m.Error("a Service without a catalog finds no rules, want the stored one")
		}
	})
}
