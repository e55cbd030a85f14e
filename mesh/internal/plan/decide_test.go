package plan

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func drawLayerSet(t *rapid.T, layers int) LayerSet {
	return newLayerSet(rapid.SliceOfN(rapid.IntRange(0, layers-1), 0, layers).Draw(t, "layers")...)
}

// drawZone returns a zone in which every layer has a holder that does not pull it, and other nodes hold any layers.
func drawZone(t *rapid.T) (z *zone, pullers []string) {
	z = newZone(rapid.IntRange(1, 6).Draw(t, "count of layers"))
	for i := range rapid.IntRange(2, 12).Draw(t, "count of nodes") {
		pullers = append(pullers, fmt.Sprint("n", i))
		z.held[pullers[i]] = drawLayerSet(t, len(z.layers))
	}
	for layer := range z.layers {
		owner := rapid.SampledFrom(append(pullers, "idle")).Draw(t, "owner")
		held := z.held[owner]
		held.Add(layer)
		z.held[owner] = held
	}
	return z, pullers
}

// traceLayer follows the sources of a layer from a node, and returns the last one. It fails the test in a circle.
func traceLayer(t *rapid.T, z *zone, id string, layer int) string {
	var path []string
	for !z.held[id].Has(layer) {
		if slices.Contains(path, id) {
			t.Fatalf("layer %d goes round in %v", layer, path)
		}
		path = append(path, id)
		source := z.Answer(z.image, id, z.now).FindSource(layer)
		if source == "" {
			break
		}
		id = source
	}
	return id
}

func TestHealthyNodesSendEachLayerOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		z, pullers := drawZone(t)
		z.join(pullers...)
		for layer := range z.layers {
			readers := map[string]string{}
			for _, id := range pullers {
				if last := traceLayer(t, z, id, layer); !z.held[last].Has(layer) {
					t.Fatalf("layer %d of %s ends at %s, which lacks it", layer, id, last)
				}
				source := z.Answer(z.image, id, z.now).FindSource(layer)
				if source != "" && readers[source] != "" {
					t.Fatalf("%s sends layer %d to %s and %s", source, layer, readers[source], id)
				}
				readers[source] = id
			}
		}
	})
}

func TestNothingMovesWhileAllAreHealthy(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		z, pullers := drawZone(t)
		z.join(pullers[:2]...)
		revision := z.Answer(z.image, pullers[0], z.now).Revision
		sources := map[string]string{}
		for step := range 20 {
			z.now = z.now.Add(ReportInterval)
			for _, id := range pullers[:min(2+step, len(pullers))] {
				inflow := rapid.Int64Range(linkRate/2, linkRate).Draw(t, "inflow")
				plan := z.report(id, Report{Inflow: inflow, Streams: streamAt(int64(step) * linkRate / 4), TrialSpeed: linkRate})
				current := fmt.Sprint(plan.Sources)
				if previous, isKnown := sources[id]; plan.Revision != revision || (isKnown && current != previous) {
					t.Fatalf("%s moves from %s to %s", id, previous, current)
				}
				sources[id] = current
			}
		}
	})
}

func TestFaultsMakeNoCircle(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		z, pullers := drawZone(t)
		anyNode := rapid.SampledFrom(pullers)
		anyLayer := rapid.IntRange(0, len(z.layers)-1)
		anyRate := rapid.SampledFrom([]int64{0, 1, linkRate / 10, linkRate})
		for range rapid.IntRange(1, 40).Draw(t, "reports") {
			z.now = z.now.Add(time.Duration(rapid.IntRange(0, 1500).Draw(t, "pause")) * time.Millisecond)
			r := Report{
				Relayed: drawLayerSet(t, len(z.layers)), Inflow: anyRate.Draw(t, "inflow"), TrialSpeed: anyRate.Draw(t, "trial"),
				Streams: []Stream{{Layer: anyLayer.Draw(t, "stream"), Offset: anyRate.Draw(t, "offset"), Left: layerSize}},
				IsDone:  rapid.IntRange(0, 9).Draw(t, "end") == 9,
			}
			if rapid.Bool().Draw(t, "has failure") {
				r.Failure = Failure{Node: anyNode.Draw(t, "failed"), Layer: anyLayer.Draw(t, "layer"), IsSilent: rapid.Bool().Draw(t, "silent")}
			}
			id := anyNode.Draw(t, "node")
			plan := z.report(id, r)
			for layer := range z.layers {
				if last := traceLayer(t, z, id, layer); plan.InZone.Has(layer) && !z.held[last].Has(layer) {
					t.Fatalf("layer %d of %s is said to be in the zone, but ends at %s", layer, id, last)
				}
			}
		}
	})
}
