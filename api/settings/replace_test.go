package settings_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

func TestReplaceWarnsOfDroppedValuesWithoutSecrets(t *testing.T) {
	for _, tc := range []struct {
		item hook
		want []string
	}{
		{hook{Name: "B", Password: "hunter3"}, []string{"this replaces the stored settings, and drops timeout 1s; from {b 1s } to {b 0s }"}},
		{hook{Name: "B", Timeout: time.Second, Password: "hunter3"}, nil},
		{hook{Name: "new"}, nil},
	} {
		store := newHookStore()
		result, err := settings.Replace(t.Context(), store, "", newKind(store), tc.item, func(old, next hook) string {
			return fmt.Sprint("from ", old, " to ", next)
		})
		if !slices.Equal(result.Warnings, tc.want) || err != nil {
			t.Errorf("Replace with %v warns %q and returns %v, want %q", tc.item, result.Warnings, err, tc.want)
		}
	}
}

func TestWarningNamesEachDroppedValue(t *testing.T) {
	type setting struct {
		URL      string         `yaml:"url,omitempty"`
		IsPublic bool           `yaml:"public"`
		Deny     []string       `yaml:"deny"`
		Keys     admin.NameList `yaml:"keys"`
	}
	full := setting{URL: "u", IsPublic: true, Deny: []string{"a", "b"}, Keys: "k\nl"}
	for _, tc := range []struct {
		name      string
		old, next setting
		want      string
	}{
		{"no change", full, full, ""},
		{"only additions", setting{}, full, ""},
		{"everything", full, setting{}, "url u, public, deny [a, b], keys [k, l]"},
		{"other text", setting{URL: "u"}, setting{URL: "uv"}, "url u"},
		{"text with several lines", setting{URL: "u\nv"}, setting{}, "url"},
		{"first entry", setting{Deny: []string{"a", "b"}}, setting{Deny: []string{"b", "ab"}}, "deny [a]"},
		{"last entry", setting{Deny: []string{"a", "b"}}, setting{Deny: []string{"a"}}, "deny [b]"},
		{"longer list in another order", setting{Deny: []string{"a", "b"}}, setting{Deny: []string{"c", "b", "a"}}, ""},
		{"one line", setting{Keys: "k\nl"}, setting{Keys: "l\nm"}, "keys [k]"},
	} {
		before := fmt.Sprint(tc.old)
		result, err := settings.Update(t.Context(), newStore(), "", func(p *settings.Plan) error {
			settings.WarnOfDroppedValues(p, tc.old, tc.next, "advice")
			return nil
		})

		var want []string
		if tc.want != "" {
			want = []string{"this replaces the stored settings, and drops " + tc.want + "; advice"}
		}
		if !slices.Equal(result.Warnings, want) || err != nil {
			t.Errorf("%s: the warnings are %q and the error is %v, want %q", tc.name, result.Warnings, err, want)
		}
		if after := fmt.Sprint(tc.old); after != before {
			t.Errorf("%s: the comparison changes the old setting to %s, want still %s", tc.name, after, before)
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
