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
