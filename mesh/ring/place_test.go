package ring

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"
)

// drawRing returns a ring of up to nine nodes with unequal weights, in up to three zones and three domains.
func drawRing(rng *rand.Rand) *Ring {
	nodes := make([]Node, 1+rng.IntN(9))
	zones := 1 + rng.IntN(3)
	domains := rng.IntN(4)
	for i := range nodes {
		nodes[i] = Node{ID: fmt.Sprint(i), Zone: fmt.Sprint(rng.IntN(zones)), Weight: rng.Uint32N(6)}
		if domains > 0 {
			nodes[i].Domain = fmt.Sprint(rng.IntN(domains))
		}
	}
	r := New(nodes, 1+rng.IntN(4))
	if rng.IntN(3) == 0 {
		return r.WithZoneSurvival()
	}
	return r
}

// drawView returns states in which each node that does not hold the blob is full or not at random.
func drawView(rng *rand.Rand, r *Ring, holders []Node) func(Node) CopyState {
	states := map[Node]CopyState{}
	for _, n := range r.Nodes() {
		if slices.Contains(holders, n) {
			states[n] = CopyHeld
		} else if rng.IntN(2) == 0 {
			states[n] = CopyRefused
		}
	}
	return func(n Node) CopyState { return states[n] }
}

// TestUpgradeMovesNoBlob compares Place with the nodes to which a push of version 0.4 sends a blob. The golden vectors
// fix Rank.
func TestUpgradeMovesNoBlob(t *testing.T) {
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		r := drawRing(rng)
		d := digest.FromString(fmt.Sprint(seed))
		released := r.Owners(d)
		ranked := r.Rank(d)
		if i := slices.IndexFunc(ranked, func(n Node) bool { return !n.SharesDomain(ranked[0]) }); r.replicas > 1 && i >= r.replicas {
			released = append(released, ranked[i])
		}
		for _, view := range []func(Node) CopyState{nil, drawView(rng, r, released)} {
			if got := r.Place(d, view).Homes; !slices.Equal(got, released) {
				t.Fatalf("seed %d: the homes are %v, and were %v", seed, got, released)
			}
		}
	}
}

// TestViewsOfFullnessLoseNoCopy lets all nodes decide at once, each with its own random view of who is full. Nobody
// marks a confirmed copy as used, so the placement alone must keep the blob safe.
func TestViewsOfFullnessLoseNoCopy(t *testing.T) {
	evictions := 0
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 1))
		r := drawRing(rng)
		d := digest.FromString(fmt.Sprint(seed))
		ideal := r.Place(d, nil).Homes
		holders := slices.DeleteFunc(r.Nodes(), func(Node) bool { return rng.IntN(2) == 0 })
		var evicted []Node
		for range 8 {
			var kept, fetched []Node
			for _, n := range r.Nodes() {
				view := drawView(rng, r, holders)
				p := r.Place(d, view)
				switch {
				case view(n) == CopyHeld && p.IsComplete(view) && !p.NeedsCopyOn(n):
					evicted = append(evicted, n)
				case view(n) == CopyHeld:
					kept = append(kept, n)
				case slices.Contains(p.Homes, n) && slices.Contains(evicted, n):
					t.Fatalf("seed %d: %v fetches the copy that it has evicted", seed, n)
				case slices.Contains(p.Homes, n):
					fetched = append(fetched, n)
				}
			}
			losesZone := spansZones(ideal) && spansZones(holders) && !spansZones(kept)
			losesDomain := SpansDomains(ideal) && SpansDomains(holders) && !SpansDomains(kept)
			if len(kept) < min(len(holders), len(r.Owners(d))) || losesZone || losesDomain {
				t.Fatalf("seed %d: of %v, only %v keep their copies", seed, holders, kept)
			}
			holders = append(kept, fetched...)
		}
		evictions += len(evicted)
	}
	if evictions < 1000 {
		t.Errorf("only %d copies were evicted", evictions)
	}
}

func TestNextRankStandsIn(t *testing.T) {
	r := New([]Node{{ID: "a", Weight: 1}, {ID: "b", Weight: 1}, {ID: "c", Weight: 1}, {ID: "d", Weight: 1}}, 2)
	d := digest.FromString("layer")
	ranked := r.Rank(d)
	for full := range len(ranked) + 1 {
		view := func(n Node) CopyState {
			if slices.Contains(ranked[:full], n) {
				return CopyRefused
			}
			return CopyHeld
		}
		p := r.Place(d, view)
		if want := ranked[full:min(full+2, len(ranked))]; !slices.Equal(p.Homes, want) || p.IsComplete(view) != (len(want) == 2) {
			t.Errorf("with %d full nodes: %+v", full, p)
		}
	}
}

func TestCopiesOutsideTheHomes(t *testing.T) {
	d := digest.FromString("layer")
	if New([]Node{{ID: "cache"}}, 1).Place(d, nil).IsComplete(nil) {
		t.Error("a blob with neither homes nor a bucket is complete")
	}
	r := New([]Node{{ID: "a", Domain: "x", Weight: 1}, {ID: "b", Domain: "x", Weight: 1}, {ID: "full", Domain: "y", Weight: 1}}, 2)
	p := r.Place(d, func(n Node) CopyState { return map[string]CopyState{"full": CopyRefused}[n.ID] })
	if p.NeedsCopyOn(Node{ID: "cache", Domain: "x"}) || !p.NeedsCopyOn(Node{ID: "cache", Domain: "y"}) {
		t.Error("only a copy in a second domain is needed")
	}
	if !r.NeedsCopyOn(d, r.Owners(d)[0]) {
		t.Error("an owner's copy is not needed")
	}
}

func TestBlobOnlyMovesIfItsCopiesAreAsSafe(t *testing.T) {
	for _, row := range []struct {
		homes, holders string
		bucketZones    []string
		survivesZone   bool
		isRefused      bool
		want           bool
	}{
		{homes: "a a a", holders: "a a a", want: true},
		{homes: "a a a", holders: "a a"},
		{homes: "a a b", holders: "a a a"},
		{homes: "a a a", holders: "a:rack a:rack a:rack"},
		{homes: "a:rack a:rack", holders: "a:rack a:rack", want: true},
		{homes: "a b c", holders: "a:rack a:rack b", want: true},
		{homes: "a b c", holders: "a a b", survivesZone: true},
		{homes: "a a b", holders: "a:rack a:rack b", survivesZone: true},
		{homes: "a a b", holders: "a b b", survivesZone: true, want: true},
		{homes: "a", holders: "a", want: true},
		{homes: "a", holders: "a a", bucketZones: []string{"b"}},
		{homes: "a a:down", holders: "a a"},
		{homes: "a a", holders: "a a", isRefused: true},
		{homes: "", holders: "a"},
	} {
		p := Placement{Homes: parseNodes(row.homes), BucketZones: row.bucketZones, ring: &Ring{survivesZone: row.survivesZone}}
		if row.isRefused {
			p.Refusing = parseNodes("a")
		}
		if got := p.IsAsSafeOn(parseNodes(row.holders)); got != row.want {
			t.Errorf("%+v: the copies are as safe: %t", row, got)
		}
	}
}

func TestOnlyHomesThatCanGetABlobAreAwaited(t *testing.T) {
	onlyFirstHolds := func(n Node) CopyState { return map[string]CopyState{"0": CopyHeld}[n.ID] }
	for homes, want := range map[string][]string{"a": nil, "a a b": {"1", "2"}, "a a b:down": nil} {
		if got := ids((Placement{Homes: parseNodes(homes)}).ListAwaited(onlyFirstHolds)); !slices.Equal(got, want) {
			t.Errorf("of the homes %q, %v are awaited; want %v", homes, got, want)
		}
	}
}

func TestRefusalCostsOnlyWhatNoOtherNodeProvides(t *testing.T) {
	for _, row := range []struct {
		nodes                            string // the first one is full
		replicas                         int
		wantCopies, wantZone, wantDomain bool // what the placement lacks
	}{
		{nodes: "a a a a", replicas: 3},
		{nodes: "a a", replicas: 3, wantCopies: true, wantDomain: true},
		{nodes: "a:rack a:rack a:rack", replicas: 2},
		{nodes: "a a:rack a:rack", replicas: 2, wantDomain: true},
		{nodes: "b a a", replicas: 2, wantZone: true},
		{nodes: "b b a a", replicas: 2},
	} {
		r := New(parseNodes(row.nodes), row.replicas)
		for i := range 10 {
			p := r.Place(blob(i), func(n Node) CopyState { return map[string]CopyState{"0": CopyRefused}[n.ID] })
			if p.lacksCopies != row.wantCopies || p.lacksZone != row.wantZone || p.lacksDomain != row.wantDomain || len(p.Refusing) > 1 {
				t.Errorf("%+v: blob %d is placed as %+v", row, i, p)
			}
		}
	}
}

func TestReturnedZoneKeepsItsCopyWhileAPushNeedsOnlyOneZone(t *testing.T) {
	nodes := parseNodes("a b c:out")
	for replicas, want := range map[int]bool{1: true, 2: false} {
		if got := New(nodes, replicas).WithZoneSurvival().NeedsCopyOn(blob(0), nodes[2]); got != want {
			t.Errorf("with %d copies of each blob, that of a returned node is needed: %t; want %t", replicas, got, want)
		}
	}
}
