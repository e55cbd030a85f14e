package metadata

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// simulatedVotes applies the leader's decisions about votes, without Raft.
type simulatedVotes struct {
	cluster Cluster
	members []Member
	alive   map[string]bool
	voters  []string // the leader first
}

func (v simulatedVotes) String() string {
	var members []string
	for _, m := range v.members {
		members = append(members, fmt.Sprintf("%s(weight %d, domain %q, noVote %t, up %t)", m.ID, m.Weight, m.Domain, m.NoVote, v.alive[m.ID]))
	}
	return fmt.Sprintf("goal %t, main zone %q, voters %v of %v", v.cluster.SurviveZone, v.cluster.MainZone, v.voters, members)
}

// step makes one change in the order of reconcileVoters, and reports whether there was one to make.
func (v *simulatedVotes) step() bool {
	isAlive := func(id string) bool { return v.alive[id] }
	picked := pickVoters(v.cluster, v.members, v.alive, v.voters)
	if len(picked) == 0 {
		return false
	}
	leader := v.voters[0]
	if better := leaderCandidates(v.cluster, v.members, picked, v.voters, isAlive); len(better) > 0 {
		leader = better[0]
	} else if next, ok := nextVoterChange(v.voters, picked, v.alive, isAlive); !ok || next.id == leader {
		return false
	} else if next.promote {
		v.voters = append(v.voters, next.id)
	} else {
		v.voters = without(v.voters, []string{next.id})
	}
	v.voters = slices.Insert(slices.Sorted(slices.Values(without(v.voters, []string{leader}))), 0, leader)
	return true
}

func (v *simulatedVotes) voterMembers() []Member {
	return slices.DeleteFunc(slices.Clone(v.members), func(m Member) bool { return !slices.Contains(v.voters, m.ID) })
}

func (v *simulatedVotes) hasQuorum() bool {
	return 2*countMembers(v.voterMembers(), func(m Member) bool { return v.alive[m.ID] }) > len(v.voters)
}

// settle takes steps until there are none. Each must leave a live quorum, and none may return to an
// earlier state.
func (v *simulatedVotes) settle(t *testing.T) {
	t.Helper()
	start, seen := v.String(), map[string]bool{fmt.Sprint(v.voters): true}
	for v.step() {
		if !v.hasQuorum() {
			t.Fatalf("%v have no quorum; from %s", v.voters, start)
		}
		if seen[fmt.Sprint(v.voters)] {
			t.Fatalf("the votes return to %v; from %s", v.voters, start)
		}
		seen[fmt.Sprint(v.voters)] = true
	}
}

// membersInDomains is like owners, and takes a failure domain after an @.
func membersInDomains(text string) (members []Member) {
	for field := range strings.FieldsSeq(text) {
		spec, domain, _ := strings.Cut(field, "@")
		m := owners(spec)[0]
		m.Domain = domain
		members = append(members, m)
	}
	return members
}

func TestVotesFollowSettings(t *testing.T) {
	t.Parallel()
	const twoZones = "a1 a2 a3 b1 b2 b3"
	goal := Cluster{SurviveZone: true}
	for _, tc := range []struct {
		name                  string
		cluster               Cluster
		members, gone, voters string
		want                  string // the leader first
	}{
		{"a witness votes", goal, twoZones + " w1=0", "", "a1 a2 a3", "a1 a2 b1 b2 w1"},
		{"but not by default", Cluster{}, twoZones + " w1=0", "", "a1 a2 a3", "a1 a2 a3"},
		{"nor with --voter=false", goal, twoZones + " w1=0n", "", "a1 a2 a3", "a1 a2 a3"},
		{"nor beside three zones", goal, "a1 b1 c1 w1=0", "", "a1", "a1 b1 c1"},
		{"nor when one zone owns all blobs", goal, "a1 a2 a3 v1=0 w1=0", "", "a1", "a1 a2 a3"},
		{"one of two witnesses votes", goal, twoZones + " v1=0 w1=0", "", "a1", "a1 a2 b1 b2 v1"},
		{"a witness hands over the lead", goal, "a1 b1 w1=0", "", "w1 a1 b1", "a1 b1 w1"},
		{"also while the main zone is down", Cluster{SurviveZone: true, MainZone: "a"}, "a1 b1 w1=0", "a1", "w1 a1 b1", "b1 a1 w1"},
		{"4+3+1", goal, twoZones + " a4 c1", "", "a1 a2 a3", "a1 a2 b1 b2 c1"},
		{"4+2+2", goal, "a1 a2 a3 a4 b1 b2 c1 c2", "", "a1 a2 a3", "a1 a2 b1 b2 c1"},
		{"too few nodes for five votes", goal, "a1 a2 a3 b1 c1", "", "a1 a2 a3", "a1 b1 c1"},
		{"three votes while a node is down", goal, "a1 a2 b1 b2 w1=0", "a2", "a1 a2 b1 b2 w1", "a1 b1 w1"},
		{"they stay with the leader and go to nodes that are up", goal, "a1 a2 b1 b2 w1=0", "b1", "a2 a1 b1 b2 w1", "a2 b2 w1"},
		{"five votes if three would not help", goal, "a1 a2 b1 b2 w1=0", "w1", "a1 a2 b1 b2 w1", "a1 a2 b1 b2 w1"},
		{"two zones keep the votes in one", goal, twoZones, "", "a1 a2 a3", "a1 a2 a3"},

		{"switchover", Cluster{MainZone: "b"}, twoZones, "", "a1 a2 a3", "b1 b2 b3"},
		{"to a smaller zone", Cluster{MainZone: "b"}, "a1 a2 a3 b1 b2", "", "a1 a2 a3", "b1 a1 b2"},
		{"in a mesh of two", Cluster{MainZone: "b"}, "a1 b1", "", "a1", "b1"},
		{"spread votes stay spread", Cluster{MainZone: "c"}, "a1 a2 b1 b2 c1 c2", "", "a1 b1 c1", "c1 a1 b1"},
		{"to a zone without a vote", Cluster{MainZone: "d"}, "a1 b1 c1 d1", "", "a1 b1 c1", "d1 a1 b1"},
		{"the main zone is down", Cluster{MainZone: "b"}, twoZones, "b1 b2 b3", "a1 a2 a3", "a1 a2 a3"},
		{"the main zone was removed", Cluster{MainZone: "x"}, twoZones, "", "b1 b2 b3", "b1 b2 b3"},
		{"and the lead goes to the largest zone", Cluster{MainZone: "x"}, "a1 a2 b1", "", "b1 a1 a2", "a1 a2 b1"},
		{"a smaller main zone gets all votes", Cluster{MainZone: "b"}, twoZones + " a4", "", "a1 a2 a3", "b1 b2 b3"},
		{"one spread vote for one machine", Cluster{SurviveZone: true, MainZone: "a"}, "a1@x a2@x b1 b2 c1 c2", "", "a1", "a1 b1 b2 c1 c2"},
		{"a main zone on one machine gets a quorum", Cluster{MainZone: "b"}, "a1 a2 a3 b1@x b2@x b3@x", "", "a1 a2 a3", "b1 a1 b2"},

		{"votes move apart", Cluster{}, "a1@x a2@y a3@z a4@x a5@y", "", "a1 a2 a4", "a1 a2 a3"},
		{"and share a machine while one is down", Cluster{}, "a1@x a2@y a3@z a4@x a5@y", "a3", "a1 a2 a3", "a1 a2 a4"},
		{"one machine keeps three votes", Cluster{}, "a1@x a2@x a3@x", "", "a1", "a1 a2 a3"},
		{"seven nodes on three machines", Cluster{}, "a1@x a2@x a3@x a4@x a5@x a6@y a7@z", "", "a1 a2 a3 a4 a5", "a1 a6 a7"},
		{"another zone is another domain", Cluster{}, "a1@x a2@x a3@y b1@x", "", "a1 a2 a3", "a1 a3 b1"},
		{"domains within spread zones", goal, "a1@x a2@x a3@y b1 b2 c1", "", "a1 a2 b1 b2 c1", "a1 a3 b1 b2 c1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := simulatedVotes{tc.cluster, membersInDomains(tc.members), map[string]bool{}, strings.Fields(tc.voters)}
			for _, m := range v.members {
				v.alive[m.ID] = !set(tc.gone)[m.ID]
			}
			v.settle(t)
			if got := strings.Join(v.voters, " "); got != tc.want {
				t.Errorf("voters %s, want %s", got, tc.want)
			}
		})
	}
}

func TestZoneWithoutANameIsNotTheMainZone(t *testing.T) {
	members := append(owners("a1 a2 a3"), Member{ID: "x", Weight: 1})
	voters := []string{"a1"}

	picked := pickVoters(Cluster{}, members, set("a1 a2 a3 x"), voters)
	preferred := newVoterPlan(Cluster{}, members, voters).preferredZones

	if !slices.Equal(picked, []string{"a1", "a2", "a3"}) || !preferred["a"] {
		t.Errorf("the voters are %v, and the lead belongs to %v; want both in the largest zone, a", picked, preferred)
	}
}

// randomVotes returns a mesh with default settings whose members are all up, with any of them voting.
func randomVotes(r *rand.Rand) simulatedVotes {
	v := simulatedVotes{alive: map[string]bool{}}
	zones := 1 + r.IntN(5)
	for i := range 1 + r.IntN(12) {
		zone := string(rune('a' + r.IntN(zones)))
		m := Member{ID: fmt.Sprint(zone, i), Zone: zone, Weight: uint32(min(1, r.IntN(5))), NoVote: r.IntN(8) == 0}
		v.members, v.alive[m.ID] = append(v.members, m), true
	}
	for _, i := range r.Perm(len(v.members))[:min(1+r.IntN(5), len(v.members))] {
		v.voters = append(v.voters, v.members[i].ID)
	}
	return v
}

// stopSome marks random members other than the leader as down, and all others as up.
func (v *simulatedVotes) stopSome(r *rand.Rand) {
	for _, m := range v.members {
		v.alive[m.ID] = m.ID == v.voters[0] || r.IntN(4) > 0
	}
}

func TestDefaultPlanIsUnchanged(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for range 5000 {
		v := randomVotes(r)
		v.stopSome(r)
		if got, want := pickVoters(Cluster{}, v.members, v.alive, v.voters), pickReleasedVoters(v.members, v.alive, v.voters); !slices.Equal(got, want) {
			t.Fatalf("picked %v, want %v; %v", got, want, v)
		}
		plan, released := newVoterPlan(Cluster{}, v.members, v.voters), newReleasedPlan(v.members, v.voters)
		for _, m := range v.members {
			if plan.leadRank(m) != btoi(!released.preferredZones[m.Zone]) {
				t.Fatalf("%s has rank %d; %v", m.ID, plan.leadRank(m), v)
			}
		}
	}
}

// TestVotesSettleSafely changes settings and stops members at random. The votes must come to rest
// through safe steps, and meet the settings whenever all members are up.
func TestVotesSettleSafely(t *testing.T) {
	if testing.Short() {
		t.Skip("tries many random cases")
	}
	t.Parallel()
	r := rand.New(rand.NewPCG(2, 2))
	for range 1000 {
		v := randomVotes(r)
		for i := range v.members {
			v.members[i].Domain = []string{"", "", "x", "y"}[r.IntN(4)]
		}
		allUp := maps.Clone(v.alive)
		for range 3 {
			v.cluster = Cluster{SurviveZone: r.IntN(2) == 0, MainZone: []string{"", "a", "b"}[r.IntN(3)]}
			v.stopSome(r)
			if v.hasQuorum() {
				v.settle(t)
			}
			v.alive = maps.Clone(allUp)
			v.settle(t)
			v.checkSettings(t)
		}
	}
}

// checkSettings checks the votes of a settled mesh whose members are all up.
func (v *simulatedVotes) checkSettings(t *testing.T) {
	t.Helper()
	eligible := slices.DeleteFunc(slices.Clone(v.members), func(m Member) bool { return m.NoVote })
	if !slices.ContainsFunc(eligible, hasWeight) {
		return
	}
	voters := v.voterMembers()
	leader := voters[slices.IndexFunc(voters, func(m Member) bool { return m.ID == v.voters[0] })]
	isSpread := v.cluster.SurviveZone && countZones(v.members, hasWeight) >= 2 && countZones(eligible, nil) >= 3
	switch {
	case len(voters)%2 == 0 || len(voters) > 5:
		t.Fatalf("%d voters; %v", len(voters), v)
	case slices.ContainsFunc(voters, func(m Member) bool { return m.NoVote }):
		t.Fatalf("a member votes despite --voter=false; %v", v)
	case isSpread && !quorumSurvivesAnyZone(voters, v.alive):
		t.Fatalf("one zone has a quorum; %v", v)
	case isSpread && leader.Weight == 0:
		t.Fatalf("a witness leads; %v", v)
	case leader.Zone != v.cluster.MainZone && slices.ContainsFunc(eligible, func(m Member) bool { return m.Zone == v.cluster.MainZone && m.Weight > 0 }):
		t.Fatalf("the leader is outside the main zone; %v", v)
	}
	for _, m := range voters {
		for _, spare := range eligible {
			isFree := spare.Zone == m.Zone && spare.Weight > 0 && !isMember(voters, spare.ID) && !slices.ContainsFunc(voters, spare.SharesDomain)
			if isFree && slices.ContainsFunc(voters, m.SharesDomain) {
				t.Fatalf("%s shares a domain, although %s could vote; %v", m.ID, spare.ID, v)
			}
		}
	}
}

func TestNextOwnerOfLostZone(t *testing.T) {
	for _, tc := range []struct{ name, members, gone, want string }{
		{"all are up", "a1 a2 b1 b2", "", ""},
		{"a part of the other zone is down", "a1 a2 b1 b2", "b1", ""},
		{"the other zone is down", "a1 a2 b1 b2", "b1 b2", "b1"},
		{"its last owner", "a1 a2 b1o b2", "b1 b2", "b2"},
		{"all of them are out", "a1 a2 a3 b1o b2o", "a3 b1 b2", ""},
		{"a witness owns nothing", "a1 a2 b1 w1=0", "b1", "b1"},
		{"two zones are left", "a1 b1 c1 c2", "c1 c2", ""},
		{"one owner cannot hold two copies", "a1 b1", "b1", ""},
	} {
		gone := set(tc.gone)
		if id, _ := nextOwnerOfLostZone(owners(tc.members), func(id string) bool { return !gone[id] }, func(id string) bool { return gone[id] }); id != tc.want {
			t.Errorf("%s: %q, want %q", tc.name, id, tc.want)
		}
	}
}
