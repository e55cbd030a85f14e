package ring

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"
)

// TestBucketRelievesOnlyItsZones lets all holders decide at once, each with its own random view of who is full.
func TestBucketRelievesOnlyItsZones(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 2))
		r := drawRing(rng)
		d := digest.FromString(fmt.Sprint(seed))
		zones := []string{"0", "1"}[:rng.IntN(3)]
		outside := func(nodes []Node) []Node {
			return slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return slices.Contains(zones, n.Zone) })
		}
		holders := slices.DeleteFunc(r.Nodes(), func(Node) bool { return rng.IntN(2) == 0 })
		ideal := r.Place(d, nil).Homes
		homes := outside(ideal)
		if len(homes) == len(ideal) {
			view := drawView(rng, r, holders)
			if p := r.PlaceWithBucket(d, zones, view); !reflect.DeepEqual(p, r.Place(d, view)) {
				t.Fatalf("seed %d: the bucket replaces no home, but the placement is %+v", seed, p)
			}
			continue
		}
		p := r.PlaceWithBucket(d, zones, nil)
		if !slices.Equal(p.Homes, homes) || len(p.BucketCopies()) != len(zones) || !p.IsComplete(drawView(rng, r, homes)) {
			t.Fatalf("seed %d: got %+v, want the homes %v", seed, p, homes)
		}
		kept := slices.DeleteFunc(slices.Clone(holders), func(n Node) bool {
			view := drawView(rng, r, holders)
			p := r.PlaceWithBucket(d, zones, view)
			if slices.Contains(zones, n.Zone) && p.NeedsCopyOn(n) {
				t.Fatalf("seed %d: %v is not relieved", seed, n)
			}
			return p.IsComplete(view) && !p.NeedsCopyOn(n)
		})
		if len(outside(kept)) < min(len(outside(holders)), len(homes)) {
			t.Fatalf("seed %d: of %v, only %v keep their copies", seed, holders, kept)
		}
	}
}

func TestNoStandInIsInAZoneOfTheBucket(t *testing.T) {
	r := New([]Node{{ID: "a1", Zone: "a", Weight: 1}, {ID: "a2", Zone: "a", Weight: 1}, {ID: "b1", Zone: "b", Weight: 1}, {ID: "b2", Zone: "b", Weight: 1}}, 2)
	d := digest.FromString("layer")
	inB := slices.DeleteFunc(r.Rank(d), func(n Node) bool { return n.Zone == "a" })
	for full, want := range [][]Node{inB[:1], inB[1:], nil} {
		view := func(n Node) CopyState {
			if slices.Contains(inB[:full], n) {
				return CopyRefused
			}
			return CopyHeld
		}
		p := r.PlaceWithBucket(d, []string{"a"}, view)
		if !slices.Equal(p.Homes, want) || !slices.Equal(p.Refusing, inB[:min(full, 1)]) || p.IsComplete(view) != (want != nil) {
			t.Errorf("with %d full nodes: %+v", full, p)
		}
	}
}
