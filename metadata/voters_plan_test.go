package metadata

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// TestElectorate checks what operators may expect of the votes of a mesh, and of the
// zones where the lead belongs.
func TestElectorate(t *testing.T) {
	const shops = " b1 c1 d1 e1"
	for _, tc := range []struct {
		name                  string
		members, gone, voters string // voters: the leader first
		want, main            string
	}{
		{"a head office and four shops", "a1 a2 a3 a4" + shops, "", "a1", "a1 a2 a3", "a"},
		{"the shops had the votes", "a1 a2 a3 a4" + shops, "", "b1 c1 d1", "a1 a2 a3", "a"},
		{"one of the office is gone", "a1 a2 a3 a4" + shops, "a2", "a1 a2 a3", "a1 a3 a4", "a"},
		{"two are gone: a shop fills up", "a1 a2 a3 a4" + shops, "a2 a4", "a1 a2 a3", "a1 a3 b1", "a"},
		{"one is back", "a1 a2 a3 a4" + shops, "a2", "a1 a3 b1", "a1 a3 a4", "a"},
		{"all shops are gone", "a1 a2 a3 a4" + shops, "b1 c1 d1 e1", "a1 a2 a3", "a1 a2 a3", "a"},
		{"an office of two and shops", "a1 a2" + shops, "", "a1", "a1 a2 b1", "a"},
		{"an office of one and shops: all are equal", "a1" + shops, "", "a1", "a1 b1 c1", "a b c d e"},
		{"an office of one, shops of no weight", "a1 b1=0 c1=0 d1=0 e1=0", "", "a1", "a1", "a"},
		{"all but one of no weight", "a1=0 a2=0 a3 a4=0", "", "a1 a2 a4", "a3", "a"},
		{"all but two of no weight", "a1=0 a2=0 a3 a4", "", "a1", "a1 a3 a4", "a"},
		{"all of no weight", "a1=0 a2=0 a3=0", "", "a1", "a1 a2 a3", "a"},
		{"one of no weight fills up last", "a1 a2 a3=0 b1", "", "a1", "a1 a2 b1", "a"},
		{"one zone", "a1 a2 a3 a4", "", "a1", "a1 a2 a3", "a"},
		{"one zone of seven", "a1 a2 a3 a4 a5 a6 a7", "", "a1", "a1 a2 a3 a4 a5", "a"},
		{"two nodes", "a1 a2", "", "a2", "a2", "a"},
		{"two nodes in two zones", "a1 b1", "", "b1", "b1", "b"},
		{"two nodes, the founder of no weight", "a1=0 b1", "", "a1", "b1", "b"},
		{"two zones, 2 and 1", "a1 a2 b1", "", "b1", "a1 a2 b1", "a"},
		{"two zones, 2 and 2", "a1 a2 b1 b2", "", "b1", "a1 b1 b2", "b"},
		{"two zones, 3 and 1", "a1 a2 a3 b1", "", "b1", "a1 a2 a3", "a"},
		{"two zones, 3 and 2", "a1 a2 a3 b1 b2", "", "b1 b2 a1", "a1 a2 a3", "a"},
		{"two zones, 3 and 3", "a1 a2 a3 b1 b2 b3", "", "b1", "b1 b2 b3", "b"},
		{"two zones, 3 and 3, one restarts", "a1 a2 a3 b1 b2 b3", "b2", "b1 b2 b3", "a1 b1 b3", "b"},
		{"three data centres", "a1 a2 a3 b1 b2 b3 c1 c2 c3", "", "b2", "a1 a2 b1 b2 c1", "a b c"},
		{"three data centres of two", "a1 a2 b1 b2 c1 c2", "", "b2", "a1 b2 c1", "a b c"},
		{"three data centres, one smaller", "a1 a2 a3 b1 b2 b3 c1 c2", "", "c2", "a1 a2 b1 b2 c2", "a b c"},
		{"two data centres, and one node to decide", "a1 a2 b1 b2 c1", "", "c1", "a1 b1 c1", "a b"},
		{"two of three and one of one", "a1 a2 a3 b1 b2 b3 c1", "", "a1", "a1 b1 c1", "a b"},
		{"it is not to vote", "a1 a2 b1 b2 c1n", "", "c1", "a1 a2 b1", "a"},
		{"the founder is not to vote", "a1n b1 b2 b3", "", "a1", "b1 b2 b3", "b"},
		{"and nobody else is there", "a1n b1", "b1", "a1", "", "b"},
		{"nobody is to vote", "a1n a2n a3n", "", "a1", "a1 a2 a3", "a"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			members, alive, voters := owners(tc.members), make(map[string]bool), strings.Fields(tc.voters)
			gone := set(tc.gone)
			for _, m := range members {
				alive[m.ID] = !gone[m.ID]
			}
			got := pickVoters(Cluster{}, members, alive, voters)
			slices.Sort(got)
			if strings.Join(got, " ") != tc.want {
				t.Errorf("voters %v, want %s", got, tc.want)
			}
			e := newVoterPlan(Cluster{}, members, voters)
			for _, m := range members {
				if e.preferredZones[m.Zone] != set(tc.main)[m.Zone] {
					t.Errorf("the lead belongs to %v, want %s", e.preferredZones, tc.main)
				}
			}
		})
	}
}

// What holds of each mesh, whoever is gone and whoever voted before.
func TestElectorateHolds(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		zones := rapid.IntRange(1, 5).Draw(t, "zones")
		var members []Member
		alive, able, weight := make(map[string]bool), 0, make(map[string]int)
		for i := range rapid.IntRange(1, 12).Draw(t, "members") {
			m := Member{
				ID: fmt.Sprintf("m%02d", i), Zone: string(rune('a' + rapid.IntRange(0, zones-1).Draw(t, "zone"))),
				Weight: uint32(rapid.IntRange(0, 2).Draw(t, "weight")), NoVote: rapid.IntRange(0, 4).Draw(t, "vote") == 0,
			}
			members = append(members, m)
			alive[m.ID] = rapid.IntRange(0, 3).Draw(t, "gone") > 0
			if !m.NoVote {
				able++
				weight[m.Zone] += min(1, int(m.Weight))
			}
		}
		var voters []string
		for _, i := range rapid.Permutation(members).Draw(t, "voters")[:rapid.IntRange(0, min(5, len(members))).Draw(t, "n")] {
			voters = append(voters, i.ID)
		}
		if len(voters) > 0 {
			alive[voters[0]] = true // it leads
		}
		picked := pickVoters(Cluster{}, members, alive, voters)
		if (len(picked)%2 == 0 && len(picked) > 0) || len(picked) > 5 {
			t.Fatalf("%d voters", len(picked))
		}
		votes := make(map[string]int)
		for _, m := range members {
			if slices.Contains(picked, m.ID) {
				votes[m.Zone]++
			}
		}
		for _, p := range members {
			if !slices.Contains(picked, p.ID) {
				continue
			}
			if p.NoVote && able > 0 {
				t.Fatalf("%s is not to vote", p.ID)
			}
			if !alive[p.ID] && !slices.Contains(voters, p.ID) {
				t.Fatalf("%s is gone and gets a vote", p.ID)
			}
			for _, o := range members { // who could vote in its place
				if slices.Contains(picked, o.ID) || !alive[o.ID] || o.NoVote {
					continue
				}
				switch {
				case able == 0:
				case !alive[p.ID]:
					t.Fatalf("%s is gone and votes, not %s", p.ID, o.ID)
				case p.Weight == 0 && o.Weight > 0:
					t.Fatalf("%s has no weight and votes, not %s", p.ID, o.ID)
				case o.Weight > 0 && 2*votes[p.Zone] > len(picked) && weight[o.Zone] > weight[p.Zone]:
					t.Fatalf("zone %s has %d of %d votes, although %s of the larger zone %s is there", p.Zone, votes[p.Zone], len(picked), o.ID, o.Zone)
				}
			}
		}
	})
}

// Votes come to rest: followed to its end, a choice chooses itself.
func TestElectorateRests(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		var members []Member
		alive := make(map[string]bool)
		for i := range rapid.IntRange(1, 12).Draw(t, "members") {
			m := Member{ID: fmt.Sprintf("m%02d", i), Zone: string(rune('a' + rapid.IntRange(0, 4).Draw(t, "zone"))), Weight: uint32(rapid.IntRange(0, 1).Draw(t, "weight"))}
			members = append(members, m)
			alive[m.ID] = rapid.IntRange(0, 3).Draw(t, "gone") > 0
		}
		voters := []string{members[0].ID}
		alive[voters[0]] = true
		for range 4 {
			picked := pickVoters(Cluster{}, members, alive, voters)
			if len(picked) == 0 {
				return
			}
			there := func(id string) bool { return alive[id] }
			if better := leaderCandidates(Cluster{}, members, picked, append(voters[:1:1], picked...), there); len(better) > 0 {
				picked = slices.Insert(without(picked, better[:1]), 0, better[0])
			} else if i := slices.Index(picked, voters[0]); i > 0 {
				picked[0], picked[i] = picked[i], picked[0]
			}
			if slices.Equal(picked, voters) {
				return
			}
			voters = picked
		}
		t.Fatalf("voters still change: %v", voters)
	})
}
