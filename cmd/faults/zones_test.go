package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

func TestLinkCasesCoverEveryLinkAndDirection(t *testing.T) {
	count := map[string]int{}
	for _, c := range linkCases() {
		count[c.fault]++
	}
	if count[linkCut] != 3 || count[packetsDropped] != 6 || count[connectionsBlocked] != 6 {
		t.Errorf("cases by fault: %v", count)
	}
}

func TestPriceBound(t *testing.T) {
	// The layer and the config need one second, and five requests get 20 round trips.
	c := priceCase{link: rig.Link{RoundTrip: 150 * time.Millisecond, Mbit: 8}, layers: 1, layerSize: 1_000_000 - configSize}
	if got, want := c.goal(), 4800*time.Millisecond; got != want {
		t.Errorf("the bound is %v, want %v", got, want)
	}
}

func TestPossibleLosses(t *testing.T) {
	for _, tc := range []struct {
		topology *topology
		want     string
	}{
		{newTopology(1, 1), "map[node:[1 1] zone:[1 1]]"},
		{newTopology(3, 3).withWitness(), "map[node:[1 1 1 1 1 1 1] nodes:[2] zone:[1 3 3]]"},
		{newTopology(5).withDomains(3), "map[domain:[1 2 2] node:[1 1 1 1 1] nodes:[2]]"},
	} {
		var mesh []*rig.Node
		for i, p := range tc.topology.nodes {
			mesh = append(mesh, &rig.Node{Name: fmt.Sprint("n", i), Zone: p.zone, Domain: p.domain})
		}
		sizes := map[string][]int{}
		for _, l := range possibleLosses(mesh, rand.New(rand.NewPCG(1, 2))) {
			sizes[l.kind] = append(sizes[l.kind], len(l.nodes))
			slices.Sort(sizes[l.kind])
		}
		if got := fmt.Sprint(sizes); got != tc.want {
			t.Errorf("%s: %s, want %s", tc.topology.name, got, tc.want)
		}
	}
}

func TestClaimForZone(t *testing.T) {
	for _, tc := range []struct {
		name, status string
		want         claim
	}{
		{"unknown counts promise nothing", `{"votes":{"neededZones":["a"]},"zoneStatus":[{"name":"a"},{"name":"b","logLag":0}]}`, claim{}},
		{"the other zone lacks names", `{"votes":{"neededZones":["a"]},"zoneStatus":[{"name":"a","onlyHere":0,"logLag":0},{"name":"b","logLag":2}]}`, claim{}},
		{"all is elsewhere too", `{"votes":{"neededZones":["a"]},"zoneStatus":[{"name":"a","onlyHere":0},{"name":"b","logLag":0}]}`, claim{nothingIsLost: true}},
		{"the zone is not listed as needed", `{"votes":{"neededZones":["b"]}}`, claim{pushesGoOn: true}},
		{"one field is enough", `{"votes":{"neededZones":["a"]},"zoneStatus":[{"name":"a","pushesSurvive":true}]}`, claim{pushesGoOn: true}},
	} {
		var s meshStatus
		if err := json.Unmarshal([]byte(tc.status), &s); err != nil {
			t.Fatal(err)
		}
		if got := s.claimFor(loss{kind: "zone", name: "a"}); got != tc.want {
			t.Errorf("%s: status promises %q, want %q", tc.name, got, tc.want)
		}
	}
}
