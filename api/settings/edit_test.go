package settings_test

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
)

func TestStoredOrFindsOnlyTheSameIdentity(t *testing.T) {
	store := newHookStore()
	for name, want := range map[string]time.Duration{"a": time.Second, "c": time.Second, "aa": time.Hour} {
		got, err := settings.StoredOr(settings.NewPlan(store), newKind(store), hook{Name: name, Timeout: time.Hour})
		if got.Name != name || got.Timeout != want || err != nil {
			t.Errorf("StoredOr returns %v, %v for %s; want the timeout %s", got, err, name, want)
		}
	}
}

func TestEditWritesIfTheLineChangesOrSomethingIsStaged(t *testing.T) {
	for _, tc := range []struct {
		name        string
		timeout     time.Duration
		isStaging   bool
		wantChanges string
		wantPuts    int
	}{
		{name: "no change", timeout: time.Second},
		{name: "other line", timeout: time.Minute, wantChanges: "- b 1s\n+ b 1m0s\n", wantPuts: 1},
		{name: "staged change", timeout: time.Second, isStaging: true, wantPuts: 1},
	} {
		store := newHookStore()
		changes, _, err := settings.Edit(t.Context(), store, "", newKind(store), func(p *settings.Plan) (hook, error) {
			if tc.isStaging {
				p.Stage(settings.Change{Key: "other", Value: []byte("1")})
			}
			return hook{Name: "B", Timeout: tc.timeout}, nil
		})
		if puts := store.countCalls("put b"); changes != tc.wantChanges || puts != tc.wantPuts || err != nil {
			t.Errorf("%s: Edit returns %q, %v after %d writes; want %q after %d", tc.name, changes, err, puts, tc.wantChanges, tc.wantPuts)
		}
	}
}
