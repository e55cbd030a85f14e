package survival

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestCanSurviveZone(t *testing.T) {
	for _, row := range []struct {
		members string
		copies  int
		want    bool
	}{
		{"a a b b c c", 3, true},
		{"a b c", 2, true},
		{"a b c", 1, false},
		{"a a a", 3, false},
		{"a a b b", 3, false},
		{"a a b b w:light", 3, true},
		{"a a b b w:light,barred", 3, false},
		{"a b c:out", 3, true},
		{"a b:out w:light", 3, true},
		{"a a a b:barred c:barred", 3, false},
		{"a b c:barred c", 3, true},
		{"a a a b:light c:light", 3, false},
	} {
		var members []metadata.Member
		for text := range strings.FieldsSeq(row.members) {
			zone, traits, _ := strings.Cut(text, ":")
			m := metadata.Member{Zone: zone, NoVote: strings.Contains(traits, "barred"), Out: traits == "out"}
			if !strings.Contains(traits, "light") {
				m.Weight = 1
			}
			members = append(members, m)
		}

		if got := canSurviveZone(row.copies, members); got != row.want {
			t.Errorf("the members %q with %d copies survive a zone: %t, want %t", row.members, row.copies, got, row.want)
		}
	}
}
