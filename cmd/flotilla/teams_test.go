package main

import (
	"reflect"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestTeamRulesRoundTrip: set reads what get prints, and keeps an empty list apart from a missing one.
func TestTeamRulesRoundTrip(t *testing.T) {
	t.Parallel()
	for _, want := range []admin.TeamRules{
		{Rules: []admin.TeamRule{}, Revision: 7},
		{Rules: []admin.TeamRule{{Who: []string{"*", "group:a, b", "007"}, Repositories: []string{"shop/**"}, Allow: []string{}}}},
	} {
		var text strings.Builder
		if err := printTeamRules(&text, want); err != nil {
			t.Fatal(err)
		}
		if got, err := parseTeamRules([]byte(text.String())); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s became %+v, error %v", &text, got, err)
		}
	}
	if got, _ := parseTeamRules([]byte("revision: 7")); got.Rules != nil {
		t.Errorf("a file without rules would remove them: %+v", got)
	}
}

// TestUserChangesOwnPassword: the saved login follows the change, and the old password ends.
func TestUserChangesOwnPassword(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.ok("user add root --admin --password-stdin --secret-file " + r.secret)
	r.ok("user add ann@example.org --password-stdin --secret-file " + r.secret)
	r.ok("login --user ann@example.org --password-stdin " + r.addr)
	r.fails("8 to 72", "short", "user", "passwd", "--password-stdin")
	r.says([]string{"the password of ann@example.org was changed"}, "another password", "user", "passwd", "--password-stdin", "--secret-file", r.secret)
	r.no("access check ann@example.org pull app", "no rule matches")
	r.no("login --user ann@example.org --password-stdin "+r.addr, "wrong name or password")
}
