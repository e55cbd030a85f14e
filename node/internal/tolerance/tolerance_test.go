package tolerance

import (
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// parseMesh makes a mesh of words such as "a1:lead,r1 w1:vote,witness". A member's zone is the first
// letter of its name.
func parseMesh(text string, replicas int, survivesZone bool) (members []admin.MemberStatus, r *ring.Ring) {
	var nodes []ring.Node
	for word := range strings.FieldsSeq(text) {
		name, traits, _ := strings.Cut(word, ":")
		m := admin.MemberStatus{ID: name, Name: name, Zone: name[:1], Role: "replica", State: "up", Weight: 1}
		for trait := range strings.SplitSeq(traits, ",") {
			switch trait {
			case "lead":
				m.Role = "leader"
			case "vote":
				m.Role = "voter"
			case "witness", "draining":
				m.Weight = 0
			case "down":
				m.State = "down"
			case "behind":
				m.Behind = true
			case "r1", "r2":
				m.FailureDomain = trait
			}
		}
		members, nodes = append(members, m), append(nodes, ring.Node{ID: name, Zone: m.Zone, Weight: m.Weight, IsWitness: strings.Contains(traits, "witness")})
	}
	r = ring.New(nodes, replicas)
	if survivesZone {
		r = r.WithZoneSurvival()
	}
	return members, r
}

func TestAssess(t *testing.T) {
	for _, c := range []struct {
		name, members, broken string
		survivesZone          bool
		want                  string // any nodes, nodes, zones, domains
	}{
		{name: "one node", members: "a1:lead", want: "0 [] [] []"},
		{name: "a mesh of two needs both", members: "a1:lead b1", want: "0 [] [] []"},
		{name: "a second node without weight", members: "a1:lead b1:witness", want: "0 [b1] [b] []"},
		{name: "three voters, two owners", members: "a1:lead a2:vote a3:vote,witness", want: "0 [a3] [] []"},
		{name: "triangle", members: "a1:lead b1:vote c1:vote", want: "1 [a1 b1 c1] [a b c] []"},
		{name: "no leader", members: "a1:vote b1:vote c1:vote", want: "0 [] [] []"},
		{name: "broken link", members: "a1:vote b1:vote c1:lead", broken: "a1>b1", want: "0 [a1 b1] [a b] []"},
		{name: "a site that reaches no voter", members: "a1:lead a2:vote a3:vote b1", broken: "b1>a1 b1>a2 b1>a3", want: "0 [b1] [b] []"},
		{name: "a site that is behind", members: "a1:lead a2:vote a3:vote b1:behind", want: "0 [b1] [b] []"},
		{name: "a zone is down", members: "a1:lead a2:vote a3:vote b1:down", want: "1 [a1 a2 a3] [b] []"},
		{name: "racks", members: "a1:lead,r1 a2:vote,r1 a3:vote,r2", want: "1 [a1 a2 a3] [] [a/r2]"},
		{name: "two zones", members: "a1:lead a2:vote a3:vote b1 b2", want: "1 [a1 a2 a3 b1 b2] [b] []"},
		{name: "two zones with the goal", members: "a1:lead a2:vote a3:vote b1 b2", survivesZone: true, want: "1 [a1 a2 a3 b1 b2] [] []"},
		{name: "a witness stands in", members: "a1:lead b1:vote w1:vote,witness", survivesZone: true, want: "1 [a1 b1 w1] [a b w] []"},
		{name: "a leader that is down", members: "a1:lead,down b1:vote c1:vote d1:vote e1:vote", want: "0 [] [] []"},
		{name: "a voter is down", members: "a1:lead b1:vote c1:vote,down d1", want: "0 [d1] [c d] []"},
		{name: "a zone is down, and a quorum with it", members: "a1:lead a2 b1:vote,down b2:vote,down", want: "0 [] [] []"},
		{name: "a voter that is down breaks no link", members: "a1:lead a2:vote a3:vote a4:vote a5:vote a6:vote b1:vote,down", broken: "a1>b1", want: "2 [a1 a2 a3 a4 a5 a6] [b] []"},
		{name: "a link that only the site lacks", members: "a1:lead a2:vote a3:vote b1", broken: "a1>b1 a2>b1", want: "0 [a1 a2 b1] [b] []"},
		{name: "one broken link among five", members: "a1:lead a2:vote a3:vote a4:vote a5:vote", broken: "a4>a5", want: "1 [a1 a2 a3 a4 a5] [] []"},
		{name: "a replica that lacks one voter", members: "a1:lead a2:vote a3:vote a4:vote a5:vote a6", broken: "a6>a1", want: "1 [a1 a2 a3 a4 a5 a6] [] []"},
		{name: "members in any order", members: "b2 a2 b1:vote c1:vote a1:lead", want: "1 [a1 a2 b1 b2 c1] [a b c] []"},
		{name: "two zones of two, and one that holds nothing", members: "a1:lead b1:vote a2:vote b2:vote c1:vote,draining", survivesZone: true, want: "1 [a1 a2 b1 b2 c1] [c] []"},
		{name: "five voters, three owners", members: "a1:lead a2:vote a3:vote a4:vote,witness a5:vote,witness", want: "1 [a1 a2 a3 a4 a5] [] []"},
		{name: "five voters", members: "a1:lead a2:vote b1:vote b2:vote c1:vote", want: "2 [a1 a2 b1 b2 c1] [a b c] []"},
	} {
		members, r := parseMesh(c.members, 3, c.survivesZone)
		s := Assess(members, r, func(from, to string) bool { return slices.Contains(strings.Fields(c.broken), from+">"+to) }).Survives
		if got := fmt.Sprint(s.AnyNodes, s.Nodes, s.Zones, s.Domains); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestAssessNamesWhatPushesNeed(t *testing.T) {
	for members, want := range map[string]Result{
		"a1:lead,r1 a2:vote,r1 a3:vote,r2 a4":  {NeededDomains: []string{"a/r1"}},
		"a1:lead b1:vote c1:vote,down d1":      {NeededNodes: []string{"a1", "b1"}},
		"a1:lead a2:vote,witness a3:vote,down": {LacksOwners: true},
		"a1:lead,witness a2:down":              {LacksOwners: true},
	} {
		all, r := parseMesh(members, 3, false)
		got := Assess(all, r, func(_, _ string) bool { return false })
		if !slices.Equal(got.NeededNodes, want.NeededNodes) || !slices.Equal(got.NeededDomains, want.NeededDomains) || got.LacksOwners != want.LacksOwners {
			t.Errorf("%s: got %+v, want the needs of %+v", members, got, want)
		}
	}
}

// TestAnyNodesHoldsForEverySubset applies every loss of up to AnyNodes members to random meshes, and
// pushes through every remaining member.
func TestAnyNodesHoldsForEverySubset(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		var words []string
		voters := 1 + 2*random.IntN(3)
		for i := range voters + random.IntN(4) {
			word := fmt.Sprintf("%c%d:", 'a'+random.IntN(3), i)
			switch {
			case i == 0:
				word += "lead"
			case i < voters:
				word += "vote"
			}
			words = append(words, word+[]string{"", "", "", ",witness", ",witness", ",down"}[random.IntN(6)])
		}
		members, r := parseMesh(strings.Join(words, " "), 1+random.IntN(3), random.IntN(2) == 0)
		count := Assess(members, r, func(_, _ string) bool { return false }).Survives.AnyNodes
		for lost := uint(1); lost < 1<<len(members); lost++ {
			if bits.OnesCount(lost) > count {
				continue
			}
			remains, votes := map[string]bool{}, 0
			for i, m := range members {
				remains[m.ID] = m.State == "up" && lost&(1<<i) == 0
				if remains[m.ID] && isVoter(m) {
					votes++
				}
			}
			isUp := func(n ring.Node) bool { return remains[n.ID] }
			if votes <= voters/2 || slices.ContainsFunc(r.Nodes(), func(n ring.Node) bool { return isUp(n) && !r.CanConfirmPush(n, isUp) }) {
				t.Fatalf("%v: any %d are promised, but pushes stop with %v", words, count, remains)
			}
		}
	}
}
