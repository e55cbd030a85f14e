package ring

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// drawDomains returns a copy of members with random failure domains.
func drawDomains(t *rapid.T, members []Node) []Node {
	members = slices.Clone(members)
	for i := range members {
		members[i].Domain = rapid.SampledFrom([]string{"", "x", "x", "y"}).Draw(t, "domain")
	}
	return members
}

// TestDefaultPlacementIsTheReleasedOne compares the ring, with and without failure domains, to the
// released rule, which is repeated here.
func TestDefaultPlacementIsTheReleasedOne(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		members, replicas := drawNodes(t)
		plain, named := New(members, replicas), New(drawDomains(t, members), replicas)
		d := blob(rapid.Int().Draw(t, "blob"))
		want := plain.sortByScore(d, func(n Node) uint32 { return n.Weight })
		if other := slices.IndexFunc(want, func(n Node) bool { return n.Zone != want[0].Zone }); replicas > 1 && other >= replicas {
			moved := want[other]
			want = slices.Insert(slices.Delete(want, other, other+1), replicas-1, moved)
		}
		for _, r := range []*Ring{plain, named} {
			if got := ids(r.Rank(d)); !slices.Equal(got, ids(want)) {
				t.Fatalf("rank %v, want %v", got, ids(want))
			}
		}
		if plain.Fingerprint() != named.Fingerprint() || plain.Fingerprint() == plain.WithZoneSurvival().Fingerprint() {
			t.Fatal("the fingerprint must depend on the goal, and by default not on domains")
		}
	})
	const released = "00c6227c41655b2add6a85cab63f48cb"
	if got := New([]Node{{ID: "n", Zone: "a", Weight: 1, Domain: "x"}}, 3).Fingerprint(); got != released {
		t.Errorf("fingerprint %s, want %s", got, released)
	}
}

func TestZoneSurvivalSpreadsOwnersEvenly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		members, replicas := drawNodes(t)
		members = drawDomains(t, members)
		r, d := New(members, replicas).WithZoneSurvival(), blob(rapid.Int().Draw(t, "blob"))
		ranked, owners := r.Rank(d), r.Owners(d)
		if !slices.Equal(slices.Sorted(slices.Values(ids(ranked))), slices.Sorted(slices.Values(ids(New(members, replicas).Rank(d))))) {
			t.Fatalf("rank %v lacks or repeats a node", ids(ranked))
		}
		count := func(matches func(Node) bool) int {
			return len(slices.DeleteFunc(slices.Clone(owners), func(n Node) bool { return !matches(n) }))
		}
		inZone := func(of Node) int { return count(func(n Node) bool { return n.Zone == of.Zone }) }
		for _, unused := range ranked[len(owners):] {
			for _, owner := range owners {
				if inZone(owner) > inZone(unused)+1 || (owner.Zone == unused.Zone && count(owner.SharesDomain) > count(unused.SharesDomain)+1) {
					t.Fatalf("owners %+v, although %+v is free", owners, unused)
				}
			}
		}
		if missing := r.WriteQuorum().Missing(owners); missing > 0 && len(owners) > 0 {
			t.Fatalf("owners %+v are no quorum", owners)
		}
		renamed := slices.Clone(members)
		renamed[0].Domain += "z"
		if renamed[0].Weight > 0 && New(renamed, replicas).WithZoneSurvival().Fingerprint() == r.Fingerprint() {
			t.Fatal("the fingerprint ignores domains")
		}
	})
}

func TestSpareIsInAnotherDomain(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		members, replicas := drawNodes(t)
		r, d := New(drawDomains(t, members), max(2, replicas)), blob(rapid.Int().Draw(t, "blob"))
		hasTwoDomains := func(nodes []Node) bool {
			return slices.ContainsFunc(nodes, func(n Node) bool { return !n.SharesDomain(nodes[0]) })
		}
		spare, ok := r.Spare(d)
		if ok != (hasTwoDomains(r.Rank(d)) && !hasTwoDomains(r.Owners(d))) || (ok && (spare.SharesDomain(r.Owners(d)[0]) || !r.NeedsCopyOn(d, spare))) {
			t.Fatalf("spare %+v (%v) for owners %+v", spare, ok, r.Owners(d))
		}
	})
}

// parseNodes returns a node for each word of specs, which is a zone's letter with flags.
func parseNodes(specs string) []Node {
	var members []Node
	for i, spec := range strings.Fields(specs) {
		has := func(flag string) bool { return strings.Contains(spec, ":"+flag) }
		n := Node{ID: fmt.Sprint(i), Zone: spec[:1], Down: has("down"), Out: has("out"), Leaves: has("draining"), IsWitness: has("witness")}
		if has("rack") {
			n.Domain = "rack"
		}
		if !n.Out && !n.Leaves && !n.IsWitness && !has("site") {
			n.Weight = 1
		}
		members = append(members, n)
	}
	return members
}

func TestCanConfirmPush(t *testing.T) {
	for _, row := range []struct {
		nodes        string // a zone each, with flags; the push goes through the first
		survivesZone bool
		want         bool
	}{
		{"a", false, true},
		{"a a:down", false, false},
		{"a b:down", false, false},
		{"a a:down:out", false, true},
		{"a a b:down", false, true},
		{"a b:down w:witness", false, false},
		{"s:site a a:down", false, true},
		{"a:draining a a:down", false, false},
		{"a a b", true, true},
		{"a a b:down", true, false},
		{"a a b:down c", true, true},
		{"a a b:down:out", true, true},
		{"a a b:down w:witness", true, true},
		{"a a b:down a:witness", true, false},
		{"a a b:down s:site", true, false},
		{"s:site a a b:down", true, false},
	} {
		members := parseNodes(row.nodes)
		r := New(members, 3)
		if row.survivesZone {
			r = r.WithZoneSurvival()
		}
		if got := r.CanConfirmPush(members[0], func(n Node) bool { return !n.Down }); got != row.want {
			t.Errorf("%+v: got %v", row, got)
		}
	}
}

func TestKeepsTwoZonesWithout(t *testing.T) {
	members := nodes(3, "a", "b") // the second node is alone in its zone
	plain := New(members, 3)
	r := plain.WithZoneSurvival()
	if !plain.KeepsTwoZonesWithout(members[1].ID) || !r.KeepsTwoZonesWithout(members[0].ID) || r.KeepsTwoZonesWithout(members[1].ID) {
		t.Error("only the last owner of the second zone is needed, and only with the goal")
	}
}

func TestWriteQuorum(t *testing.T) {
	for _, row := range []struct {
		nodes        string
		replicas     int
		survivesZone bool
		want         WriteQuorum
	}{
		{nodes: "a:site", replicas: 3, want: WriteQuorum{Copies: 1}},
		{nodes: "a a:site", replicas: 3, want: WriteQuorum{Copies: 1}},
		{nodes: "a a a", replicas: 1, want: WriteQuorum{Copies: 1}},
		{nodes: "a a:down b", replicas: 3, want: WriteQuorum{Copies: 2}},
		{nodes: "a a b:site w:witness", replicas: 3, survivesZone: true, want: WriteQuorum{Copies: 2}},
		{nodes: "a b:down w:witness", replicas: 3, survivesZone: true, want: WriteQuorum{Copies: 2, Zones: 2}},
		{nodes: "a b w:witness", replicas: 1, survivesZone: true, want: WriteQuorum{Copies: 1, Zones: 1}},
	} {
		r := New(parseNodes(row.nodes), row.replicas)
		if row.survivesZone {
			r = r.WithZoneSurvival()
		}
		if got := r.WriteQuorum(); got != row.want || len(r.StandIns()) != row.want.Zones/2 {
			t.Errorf("%+v: the quorum is %+v, with the stand-ins %v; want the witness only for two zones", row, got, r.StandIns())
		}
	}
}

func TestCopiesThatCountForAQuorum(t *testing.T) {
	for holders, want := range map[string]int{
		"": 2, "a": 1, "a a": 1, "a b": 0, "a b c": 0, "a w:witness": 0, "a s:site": 1, "a b:draining": 1, "s:site s:site": 2,
	} {
		if got := (WriteQuorum{Copies: 2, Zones: 2}).Missing(parseNodes(holders)); got != want {
			t.Errorf("with copies on %q, %d are missing in two zones; want %d", holders, got, want)
		}
	}
}
