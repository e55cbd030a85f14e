package metadata

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
)

// A node gives up its own history only for a leader that most of the voters which it knows follow.
func TestWhichVotersCountAsFollowersOfASuspectLeader(t *testing.T) {
	type change func(*reclaim.Standing)
	withOtherVoters := func(s *reclaim.Standing) { s.Voters = []string{"c"} }
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		for name, row := range map[string]struct {
			silent  string
			changes []change // of the voter c
			want    bool
		}{
			"it follows":            {want: true},
			"it is silent":          {silent: "c"},
			"it follows another":    {changes: []change{func(s *reclaim.Standing) { s.Leader = "c" }}},
			"it is in another term": {changes: []change{func(s *reclaim.Standing) { s.Term++ }}},
			"it has taken no entry": {changes: []change{func(s *reclaim.Standing) { s.End.Term-- }}},
			"it knows other voters": {changes: []change{withOtherVoters}, want: true},
			"the leader is silent":  {silent: "d"},
		} {
			n.answer = func(member string, _ *http.Request) (any, error) {
				standing := reclaim.Standing{Term: 2, End: Position{Term: 2}, Voters: []string{"d"}, Leader: "d"}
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

	script{voters: "abcde", leader: "b"}.run(t, "five voters", func(t *testing.T, n *scriptedNode) {
		for silent, want := range map[string]bool{"e": true, "de": false, "b": false} {
			n.answer = func(member string, _ *http.Request) (any, error) {
				if strings.Contains(silent, member) {
					return nil, errSilent
				}
				return reclaim.Standing{Leader: "b"}, nil
			}
			if got := n.isFollowedByKnownVoters(t.Context(), "b"); got != want {
				t.Errorf("without %s, most voters follow b: %t, want %t", silent, got, want)
			}
		}
	})
}

func TestWhatALeaderDoesAboutANewerMember(t *testing.T) {
	lacking := appliedEntry{index: 9, term: 2}
	longerLog := appliedEntry{index: 9}
	current := &reclaim.Standing{Voters: []string{"a"}}
	knowsOthers := &reclaim.Standing{Voters: []string{"b"}}
	for name, row := range map[string]struct {
		script             script
		entry              appliedEntry
		standing           *reclaim.Standing // of the member b; nil if it is silent
		isOutdated, isLoss bool
	}{
		"a silent member":              {script: asSoleVoter, entry: lacking, isLoss: true},
		"one with a longer log":        {script: asSoleVoter, entry: longerLog, isLoss: true},
		"it records the loss itself":   {script: asSoleVoter, entry: lacking, standing: current},
		"it knows other voters":        {script: asSoleVoter, entry: lacking, standing: knowsOthers, isOutdated: true},
		"as this leader does":          {script: asLeader, entry: lacking, standing: knowsOthers},
		"it has applied no more":       {script: asSoleVoter, entry: longerLog, standing: &reclaim.Standing{Applied: 2, Voters: []string{"b"}}},
		"it has applied more":          {script: asSoleVoter, entry: longerLog, standing: &reclaim.Standing{Applied: 3, Voters: []string{"b"}}, isOutdated: true},
		"an entry of a later leader":   {script: asSoleVoter, entry: appliedEntry{index: 9, term: 3}},
		"an entry that the leader has": {script: asSoleVoter, entry: appliedEntry{index: 2, term: 1}},
		"at a follower":                {script: asFollower, entry: lacking},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			isOutdated := false
			n.cfg.OnOutdated = func(member string) { isOutdated = member == "node-b" }
			n.answer = func(member string, r *http.Request) (any, error) {
				switch {
				case r.URL.Path != reclaim.Path:
					return termMessage{2}, nil
				case row.standing == nil || member != "b":
					return nil, errSilent
				}
				return row.standing, nil
			}
			must(t, n.RecordLoss(Loss{Cause: "an earlier one"}))

			n.judgeNewerMember(t.Context(), newerMember{id: "b", entry: row.entry})

			losses := n.listLosses()[1:]
			if isOutdated != row.isOutdated || (len(losses) > 0) != row.isLoss || (row.isLoss && !losses[0].To.Equal(n.openedAt)) {
				t.Errorf("outdated is %t, with the losses %+v; want %t, and one up to the start: %t", isOutdated, losses, row.isOutdated, row.isLoss)
			}

			// The hook is optional.
			n.cfg.OnOutdated = nil
			n.judgeNewerMember(t.Context(), newerMember{id: "b", entry: row.entry})
		})
	}
}

// A member repeats what it has shown, and may show other entries meanwhile.
func TestLeaderRecordsAMembersLossOnceAMinute(t *testing.T) {
	asSoleVoter.run(t, "sole voter", func(t *testing.T, n *scriptedNode) {
		written := time.Unix(1000, 0)
		for i, step := range []struct {
			after time.Duration
			want  int
		}{{0, 1}, {time.Second, 1}, {2 * time.Minute, 2}} {
			time.Sleep(step.after)

			n.judgeNewerMember(t.Context(), newerMember{id: "b", entry: appliedEntry{index: uint64(9 + i), term: 2, appendedAt: written.UnixNano()}})

			if losses := n.listLosses(); len(losses) != step.want || !losses[0].To.Equal(written) {
				t.Errorf("after %v more the losses are %+v, want %d, up to the time of the entry", step.after, losses, step.want)
			}
		}
	})
}

func TestLeaderTakesNothingFromAMalformedStanding(t *testing.T) {
	asSoleVoter.run(t, "sole voter", func(t *testing.T, n *scriptedNode) {
		n.cfg.OnOutdated = func(string) { t.Error("the node is called outdated, want the answer ignored") }
		n.answer = func(string, *http.Request) (any, error) {
			return json.RawMessage(`{"voters": ["b"], "leader": "", "term": "x"}`), nil
		}

		n.judgeNewerMember(t.Context(), newerMember{id: "b", entry: appliedEntry{index: 9, term: 2}})

		if losses := n.listLosses(); len(losses) != 1 {
			t.Errorf("the losses are %+v, want one, as for a silent member", losses)
		}
	})
}
