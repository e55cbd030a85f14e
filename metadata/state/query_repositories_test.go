package state

import (
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestScopeVisitsOnlyNamesThatBeginLikeItsPatterns(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	all := []string{"a", "a-b", "a/b", "a/b/c", "a/b1", "a/c", "a0", "b", "b/a"}
	for _, repo := range all {
		r.applyInTurn(imageOf(repo, "m", nil))
	}

	for _, test := range []struct{ patterns, want []string }{
		{nil, nil},
		{[]string{"a/b"}, []string{"a/b"}},
		{[]string{"a/**"}, []string{"a", "a/b", "a/b/c", "a/b1", "a/c"}},
		{[]string{"a/b*"}, []string{"a/b", "a/b/c", "a/b1"}},
		{[]string{"b", "a/b/**", "a/b/c", "b", "absent"}, []string{"a/b", "a/b/c", "b"}},
		{[]string{"b", "*/a"}, all},
	} {
		var visited []string
		for page, more := (Page{N: 1, Scope: NewScope(test.patterns...)}), true; more; {
			items, hasMore, err := r.Repositories(t.Context(), page, nil)
			must(t, err)

			visited = append(visited, items...)
			if more = hasMore; more {
				page.Last = items[0]
			}
		}
		if !slices.Equal(visited, test.want) {
			t.Errorf("the scope of %q has %q, want %q", test.patterns, visited, test.want)
		}

		selector, err := oci.NewSelector(test.patterns, nil)
		must(t, err)
		for _, repo := range all {
			if selector.SelectsRepository(oci.Components(repo)) && !slices.Contains(visited, repo) {
				t.Errorf("the scope of %q lacks %s, which they match", test.patterns, repo)
			}
		}
	}
}
