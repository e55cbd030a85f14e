package ring

import "testing"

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
