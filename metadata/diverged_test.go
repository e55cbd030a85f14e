package metadata

import (
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
)

// A node gives up its own history only for a leader that most of the voters which it knows follow.
func TestWhichVotersCountAsFollowersOfASuspectLeader(t *testing.T) {
	type change func(*reclaim.Standing)
	asOldRelease := func(s *reclaim.Standing) { s.Leader = nil }
	withOtherVoters := func(s *reclaim.Standing) { s.Voters = []string{"c"} }
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		for name, row := range map[string]struct {
			silent  string
			changes []change // of the voter c
			want    bool
		}{
			"it follows":                    {want: true},
			"it is silent":                  {silent: "c"},
			"it follows another":            {changes: []change{func(s *reclaim.Standing) { s.Leader = new("c") }}},
			"it is in another term":         {changes: []change{func(s *reclaim.Standing) { s.Term++ }}},
			"it has taken no entry":         {changes: []change{func(s *reclaim.Standing) { s.End.Term-- }}},
			"it knows other voters":         {changes: []change{withOtherVoters}, want: true},
			"an old release":                {changes: []change{asOldRelease}, want: true},
			"an old one, with other voters": {changes: []change{asOldRelease, withOtherVoters}},
			"the leader is silent":          {silent: "d"},
		} {
			n.answer = func(member string, _ *http.Request) (any, error) {
				standing := reclaim.Standing{Term: 2, End: Position{Term: 2}, Voters: []string{"d"}, Leader: new("d")}
				if member == row.silent {
					return nil, errSilent
				}
				if member == "c" {
					for _, apply := range row.changes {
						apply(&standing)
					}
				}
				return standing, nil
			}

			if got := n.isFollowedByKnownVoters(t.Context(), "d"); got != row.want {
				t.Errorf("%s: most voters follow d: %t, want %t", name, got, row.want)
			}
		}
	})
}
