package plan

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// machine is a node whose client has the layers below base, and requests the others in some order.
type machine struct {
	Window
	id       string
	base     int
	parallel int
	order    []int // the layers that the client has not requested yet
	plan     Plan
}

func drawMachine(t *rapid.T, id string, layers int) *machine {
	m := &machine{Window: Window{HasRoom: true, IsStack: true}, id: id}
	m.base = rapid.IntRange(0, layers-1).Draw(t, "base")
	m.parallel = rapid.SampledFrom([]int{1, 3, 16}).Draw(t, "parallel")
	held := drawLayerSet(t, layers)
	for i := range layers {
		m.Layers = append(m.Layers, LayerState{Size: layerSize, Left: layerSize, IsHeld: held.Has(i)})
		if i >= m.base {
			m.order = append(m.order, i)
		}
	}
	if rapid.Bool().Draw(t, "any order") {
		m.order = rapid.Permutation(m.order).Draw(t, "order")
	}
	return m
}

func (m *machine) listOpenRequests() (open []int) {
	for i, layer := range m.Layers {
		if layer.WasRequested && !layer.IsHeld {
			open = append(open, i)
		}
	}
	return open
}

// step lets the client fill its slots, reports to the planner, and starts the layers that the plan allows.
func (m *machine) step(z *zone) {
	for len(m.order) > 0 && len(m.listOpenRequests()) < m.parallel {
		m.Layers[m.order[0]].WasRequested = true
		m.order = m.order[1:]
	}
	m.Requests = len(m.listOpenRequests())
	m.PeakRequests = max(m.PeakRequests, m.Requests)
	r := Report{Relayed: LayerSet{}, Overdue: m.ListDue(m.plan, linkRate)}
	for i, layer := range m.Layers {
		if layer.IsHeld {
			r.Held.Add(i)
		} else if layer.IsRunning || i >= m.FindFirstExpected() {
			r.Relayed.Add(i)
		}
	}
	z.held[m.id] = r.Held
	m.plan = z.report(m.id, r)
	admitted := slices.DeleteFunc(m.listOpenRequests(), func(i int) bool { return m.IsEarly(i, m.plan) })
	for _, i := range append(admitted, m.ChooseLayers(m.plan, m.ListDue(m.plan, linkRate), linkRate)...) {
		m.Layers[i].WasStarted = true
		m.Layers[i].IsRunning = true
	}
}

// crowd is a queue of machines behind a node that holds all layers.
type crowd struct {
	*zone
	machines []*machine
}

// tracePath returns the machines through which the layer reaches m, with m itself, and without the holder.
func (c crowd) tracePath(m *machine, layer int) (path []*machine) {
	for !m.Layers[layer].IsHeld {
		path = append(path, m)
		source := slices.IndexFunc(c.machines, func(other *machine) bool { return other.id == m.plan.FindSource(layer) })
		if source < 0 {
			break
		}
		m = c.machines[source]
	}
	return path
}

// playCrowd completes one layer after another, until all clients are served. In between, it exchanges reports while no byte
// arrives and no time passes, and then calls check for each machine.
func playCrowd(t *rapid.T, check func(c crowd, m *machine)) crowd {
	c := crowd{zone: newZone(rapid.IntRange(2, 12).Draw(t, "count of layers"))}
	c.held["owner"] = LayerSet{0xff, 0xff}
	for i := range rapid.IntRange(2, 6).Draw(t, "count of machines") {
		c.machines = append(c.machines, drawMachine(t, fmt.Sprint("n", i), len(c.layers)))
	}
	for {
		for _, m := range slices.Repeat(c.machines, 3) {
			m.step(c.zone)
		}
		waiting := slices.DeleteFunc(slices.Clone(c.machines), func(m *machine) bool { return m.Requests == 0 })
		if len(waiting) == 0 {
			return c
		}
		for _, m := range waiting {
			check(c, m)
		}
		m := waiting[rapid.IntRange(0, len(waiting)-1).Draw(t, "next machine")]
		layer := m.listOpenRequests()[0]
		for _, relay := range c.tracePath(m, layer) {
			relay.Layers[layer].IsHeld = true
			relay.Layers[layer].IsRunning = false
		}
	}
}

func TestRequestWaitsOnlyForItsClientsLayers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		playCrowd(t, func(c crowd, m *machine) {
			open := m.listOpenRequests()
			for _, layer := range open[:min(maxReadyLayers, len(open))] {
				for _, relay := range c.tracePath(m, layer) {
					if !relay.Layers[layer].IsRunning {
						t.Fatalf("%s has requested %v, but %s has not started layer %d", m.id, open, relay.id, layer)
					}
				}
			}
		})
	})
}

func TestNoNodeDownloadsItsClientsBase(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		playCrowd(t, func(_ crowd, m *machine) {
			if i := slices.IndexFunc(m.Layers[:m.base], func(l LayerState) bool { return l.WasStarted }); i >= 0 {
				t.Fatalf("%s downloads layer %d, although its client has %d layers", m.id, i, m.base)
			}
		})
	})
}

func TestLonePullIsBoundToNoEarlierPuller(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := playCrowd(t, func(crowd, *machine) {})
		if rapid.Bool().Draw(t, "ends are lost") {
			c.now = c.now.Add(reportTimeout)
		} else {
			for _, m := range c.machines {
				c.report(m.id, Report{IsDone: true})
			}
		}
		lone := drawMachine(t, "lone", len(c.layers))
		lone.step(c.zone)
		if len(lone.plan.Sources) > 0 || len(lone.plan.InZone) > 0 {
			t.Fatalf("a lone pull gets %+v, want only a place", lone.plan)
		}
	})
}
