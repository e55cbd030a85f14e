package ring

import (
	"fmt"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestEachReasonAloneKeepsACopyBesideTheHomes(t *testing.T) {
	home := Node{ID: "home", Zone: "a", Domain: "rack", Weight: 1}
	oneZone := New([]Node{home, {ID: "second", Zone: "a", Weight: 1}}, 2)
	twoZones := New([]Node{home, {ID: "second", Zone: "b", Weight: 1}}, 2)
	near, far := Node{ID: "near", Zone: "a", Domain: "rack"}, Node{ID: "far", Zone: "b"}
	returned := Node{ID: "far", Zone: "b", Out: true}

	for _, row := range []struct {
		name      string
		placement Placement
		node      Node
		want      bool
	}{
		{"a home", Placement{}, home, true},
		{"a home in a relieved zone", Placement{BucketZones: []string{"a"}}, home, false},
		{"another zone", Placement{}, far, false},
		{"a missing copy", Placement{lacksCopies: true}, near, true},
		{"a missing zone", Placement{lacksZone: true}, far, true},
		{"a missing zone that it does not add", Placement{lacksZone: true}, near, false},
		{"a missing domain", Placement{lacksDomain: true}, Node{ID: "near", Zone: "a", Domain: "other"}, true},
		{"a missing domain that it does not add", Placement{lacksDomain: true}, near, false},
		{"a zone that has returned", Placement{ring: oneZone.WithZoneSurvival()}, returned, true},
		{"a node of the first zone that has", Placement{ring: oneZone.WithZoneSurvival()}, Node{ID: "near", Zone: "a", Out: true}, false},
		{"a zone that was never out", Placement{ring: oneZone.WithZoneSurvival()}, far, false},
		{"a node that returns to leave", Placement{ring: oneZone.WithZoneSurvival()}, Node{ID: "far", Zone: "b", Out: true, Leaves: true}, false},
		{"a mesh that need not survive a zone", Placement{ring: oneZone}, returned, false},
		{"a mesh that has two other zones", Placement{ring: twoZones.WithZoneSurvival()}, returned, false},
	} {
		row.placement.Homes = []Node{home}
		if got := row.placement.NeedsCopyOn(row.node); got != row.want {
			t.Errorf("%s keeps the copy: %t, want %t", row.name, got, row.want)
		}
	}
}

func TestOneHomeThatHoldsTheBlobIsComplete(t *testing.T) {
	isHeld := func(Node) CopyState { return CopyHeld }
	if !(Placement{Homes: []Node{{ID: "home"}}}).IsComplete(isHeld) || (Placement{}).IsComplete(isHeld) {
		t.Error("want a placement with one home complete, and one without any incomplete")
	}
}

func TestStandInBesideABucketFollowsTheRankOfItsBlob(t *testing.T) {
	nodes := []Node{{ID: "relieved", Zone: "a", Weight: 1}}
	for i := range 4 {
		nodes = append(nodes, Node{ID: fmt.Sprint(i), Zone: "b", Weight: 1})
	}
	r := New(nodes, 2)

	for i := range 40 {
		d := digest.FromString(fmt.Sprint(i))
		others := slices.DeleteFunc(r.Rank(d), func(n Node) bool { return n.Zone == "a" })
		p := r.PlaceWithBucket(d, []string{"a"}, func(n Node) CopyState {
			if n.ID == others[0].ID {
				return CopyRefused
			}
			return CopyMissing
		})
		if !slices.Contains(p.Homes, others[1]) {
			t.Errorf("if its best home refuses blob %d, the homes are %v, want %v among them", i, p.Homes, others[1])
		}
	}
}
