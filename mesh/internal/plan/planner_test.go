package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	linkRate  = 10 << 20
	layerSize = 100 * linkRate
)

// zone drives a Planner as the nodes that pull one image do.
type zone struct {
	*Planner
	now     time.Time
	image   digest.Digest
	layers  []Layer
	held    map[string]LayerSet
	places  map[string]int64
	surveys int
}

func newZone(layers int) *zone {
	z := &zone{Planner: &Planner{}, now: time.Unix(1e9, 0), image: "image", held: map[string]LayerSet{}, places: map[string]int64{}}
	for i := range layers {
		z.layers = append(z.layers, Layer{Digest: digest.Digest(fmt.Sprint(i)), Size: layerSize, Head: "head"})
	}
	return z
}

func newLayerSet(layers ...int) (s LayerSet) {
	for _, layer := range layers {
		s.Add(layer)
	}
	return s
}

func streamAt(offset int64) []Stream { return []Stream{{Offset: offset, Left: layerSize - offset}} }

// report sends r for a node. Without r.Relayed, the node wants all layers.
func (z *zone) report(id string, r Report) Plan {
	r.Place = z.places[id]
	r.Layers = z.layers
	r.Held = z.held[id]
	if r.Relayed == nil {
		r.Relayed = LayerSet{0xff}
	}
	if survey, isNew := z.Record(z.image, id, r, z.now); isNew {
		z.surveys++
		for _, holder := range slices.Sorted(maps.Keys(z.held)) {
			z.AddHolder(survey, holder, z.held[holder], z.now)
		}
		z.EndSurvey(survey, z.now)
	}
	plan := z.Answer(z.image, id, z.now)
	z.places[id] = cmp.Or(plan.Place, z.places[id])
	if r.IsDone {
		delete(z.places, id)
	}
	return plan
}

func (z *zone) join(ids ...string) {
	for _, id := range ids {
		z.report(id, Report{})
	}
}

// expectSources checks words such as "b:a,-", which says that b reads layer 0 from a, and has no source for layer 1.
func (z *zone) expectSources(t *testing.T, want string) {
	t.Helper()
	for word := range strings.FieldsSeq(want) {
		id, wanted, _ := strings.Cut(word, ":")
		var sources []string
		for layer := range z.layers {
			sources = append(sources, cmp.Or(z.Answer(z.image, id, z.now).FindSource(layer), "-"))
		}
		if got := strings.Join(sources, ","); got != wanted {
			t.Errorf("%s reads from %s, want %s", id, got, wanted)
		}
	}
}

func TestQueueStartsAtTheHolderWithMost(t *testing.T) {
	for name, row := range map[string]struct {
		held map[string]LayerSet
		want string
	}{
		"one has all":                      {map[string]LayerSet{"x": {0b001}, "y": {0b111}}, "a:y,y,y head:a,a,a c:head,head,head"},
		"one has most":                     {map[string]LayerSet{"x": {0b001}, "y": {0b011}, "z": {0b100}}, "a:y,y,z"},
		"an origin in the queue":           {map[string]LayerSet{"head": {0b001}, "y": {0b110}}, "a:head,y,y head:-,a,a c:a,head,head"},
		"the head fetches a missing layer": {map[string]LayerSet{"y": {0b011}}, "a:y,y,- c:head,head,a"},
	} {
		t.Run(name, func(t *testing.T) {
			z := newZone(3)
			z.held = row.held
			z.join("a", "head", "c")
			z.expectSources(t, row.want)
		})
	}
}

func TestPullsInTurnNeedNoSurvey(t *testing.T) {
	z := newZone(2)
	z.held["y"] = newLayerSet(0, 1)
	z.join("a")
	z.held["a"] = newLayerSet(0)
	z.report("a", Report{IsDone: true})
	if plan := z.report("b", Report{}); plan.IsCrowd || z.surveys > 0 {
		t.Errorf("a crowd: %t, after %d surveys", plan.IsCrowd, z.surveys)
	}
	z.expectSources(t, "b:-,-")
}

func TestTwoImagesStartAtDifferentHolders(t *testing.T) {
	z := newZone(1)
	z.held = map[string]LayerSet{"x": {1}, "y": {1}}
	z.join("a", "b")
	z.expectSources(t, "a:x")
	z.image = "other"
	z.join("c", "d")
	z.expectSources(t, "c:y")
}

func TestFailedSources(t *testing.T) {
	for name, row := range map[string]struct {
		reporter string
		failure  Failure
		want     string
	}{
		"a silent relay":                  {"c", Failure{Node: "b", IsSilent: true}, "c:a,a b:c,c"},
		"a relay that skips a layer":      {"c", Failure{Node: "b", Layer: 1}, "c:b,a b:a,x"},
		"a relay that withholds bytes":    {"c", Failure{Node: "b", Offset: 99}, "c:a,b"},
		"a relay that is waiting too":     {"c", Failure{Node: "b", Offset: 100}, "c:b,b"},
		"a silent origin":                 {"a", Failure{Node: "x", IsSilent: true}, "a:y,y b:a,a"},
		"an origin that has lost a layer": {"a", Failure{Node: "x"}, "a:y,x"},
		"a layer that does not exist":     {"c", Failure{Node: "b", Layer: -1}, "c:b,b"},
	} {
		t.Run(name, func(t *testing.T) {
			z := newZone(2)
			z.held = map[string]LayerSet{"x": {3}, "y": {3}}
			z.join("a", "b", "c")
			z.report("b", Report{Streams: streamAt(100)})
			z.report(row.reporter, Report{Failure: row.failure})
			z.expectSources(t, row.want)
		})
	}
}

// TestSlowNodeMovesForAllLayers lets the queue x, a, b, c, d report until a node moves. All from the starved node on
// receive a tenth of a link.
func TestSlowNodeMovesForAllLayers(t *testing.T) {
	for name, row := range map[string]struct {
		starved, slowDownlink, mute string
		want                        string
	}{
		"a slow downlink":       {starved: "b", slowDownlink: "b", want: "c:a,a b:d,d"},
		"a slow uplink":         {starved: "c", want: "c:a,a b:d,d"},
		"reports do not arrive": {starved: "b", mute: "b", want: "c:a,a b:d,d"},
		"the first node":        {starved: "a", slowDownlink: "a", want: "b:x,x a:d,d"},
		"the origin":            {starved: "a", want: "a:y,y b:a,a"},
		"before the last node":  {starved: "d", want: "d:b,b c:d,d"},
	} {
		t.Run(name, func(t *testing.T) {
			z := newZone(2)
			z.held = map[string]LayerSet{"x": {3}, "y": {3}}
			ids := []string{"a", "b", "c", "d"}
			z.join(ids...)
			revision := z.Answer(z.image, "a", z.now).Revision
			for turn := 0; turn < 6*len(ids) && z.queues[z.image].revision == revision; turn++ {
				z.now = z.now.Add(ReportInterval / 4)
				id := ids[turn%len(ids)]
				r := Report{Inflow: linkRate}
				if id >= row.starved {
					r.Inflow /= 10
				}
				r.Streams = streamAt(r.Inflow * int64(1+turn/len(ids)) / 4)
				if id == row.mute || z.report(id, r).Trial == "" {
					continue
				}
				r.TrialSpeed = linkRate
				if id == row.slowDownlink {
					r.TrialSpeed = r.Inflow
				}
				z.report(id, r)
			}
			z.expectSources(t, row.want)
		})
	}
}

func TestFrontTrialCountsTheRunningDownloads(t *testing.T) {
	for inflow, isSlow := range map[int64]bool{linkRate / 4: true, linkRate / 2: false} {
		z := newZone(1)
		z.held["x"] = newLayerSet(0)
		z.join("a", "b", "c")
		plan := z.report("b", Report{Inflow: inflow, TrialSpeed: linkRate - inflow})
		if got := plan.IsStarving(inflow); got != isSlow {
			t.Errorf("a queue with 1/%d of a link is slow: %t, want %t", linkRate/inflow, got, isSlow)
		}
	}
}

func TestLastNodeLeavesASlowSourceAfterAFailedTrial(t *testing.T) {
	z := newZone(1)
	z.held["x"] = newLayerSet(0)
	z.join("a", "b", "c")
	for _, id := range []string{"a", "b"} {
		z.held[id] = newLayerSet(0)
		z.report(id, Report{Inflow: linkRate, IsDone: true})
	}
	trialSpeeds := []int64{linkRate / 10, linkRate}
	for step := 0; step < 20 && len(trialSpeeds) > 0; step++ {
		z.now = z.now.Add(ReportInterval)
		r := Report{Inflow: linkRate / 10, Streams: streamAt(0)}
		if z.report("c", r).Trial != "" {
			r.TrialSpeed = trialSpeeds[0]
			trialSpeeds = trialSpeeds[1:]
			z.report("c", r)
		}
	}
	z.expectSources(t, "c:a")
}

func TestNextPlannerKeepsTheOrder(t *testing.T) {
	z := newZone(1)
	z.held["x"] = newLayerSet(0)
	z.join("a", "b", "c")
	z.Planner = &Planner{}
	if plan := z.report("c", Report{}); plan.Place != 0 {
		t.Errorf("the first to report gets %+v, before its predecessors are known", plan)
	}
	z.join("a", "b")
	z.now = z.now.Add(time.Second)
	z.expectSources(t, "a:x b:a c:b")
}

func TestPlannerIsBounded(t *testing.T) {
	z := newZone(1)
	for i := range maxNodes + 1 {
		if hasPlace := z.report(fmt.Sprint(i), Report{}).Place > 0; hasPlace != (i < maxNodes) {
			t.Fatalf("node %d has a place: %t", i, hasPlace)
		}
	}
	for i := range maxQueues {
		z.now = z.now.Add(time.Millisecond)
		z.image = digest.Digest(fmt.Sprint("image", i))
		z.join("a")
	}
	if len(z.queues) != maxQueues || !z.Answer("image", "0", z.now).NeedsLayers {
		t.Errorf("%d queues, want the latest %d", len(z.queues), maxQueues)
	}
}

func TestLatecomersFollowTheEndOfTheChain(t *testing.T) {
	z := newZone(2)
	z.held["x"] = newLayerSet(0, 1)
	z.join("a", "b", "c", "d")
	z.report("b", Report{Relayed: newLayerSet(1)})
	z.report("c", Report{Relayed: newLayerSet(1)})
	z.report("d", Report{Streams: streamAt(100)})
	z.join("c", "b")
	z.expectSources(t, "d:a,c c:d,b b:c,a")
}
