package accesscmd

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
