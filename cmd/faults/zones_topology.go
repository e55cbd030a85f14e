package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// defaultLink is slow enough that a copy which no push waits for is still in transit when the
// push is confirmed.
func defaultLink() rig.Link { return rig.Link{RoundTrip: 30 * time.Millisecond, Mbit: 20} }

// topology is the layout of a mesh with zones or failure domains.
type topology struct {
	name         string
	nodes        []placement
	survivesZone bool // the mesh has three zones, and keeps its default of "survive zone"
}

// placement is where one node is.
type placement struct {
	zone, domain string
	weight       int
}

// newTopology returns zones a, b and so on, with these numbers of nodes.
func newTopology(sizes ...int) *topology {
	t := &topology{}
	var names []string
	for i, size := range sizes {
		names = append(names, fmt.Sprint(size))
		t.nodes = append(t.nodes, slices.Repeat([]placement{{zone: string(rune('a' + i)), weight: 16}}, size)...)
	}
	t.name = strings.Join(names, "+")
	return t
}

// withWitness adds zone w, with one node that owns no blobs.
func (t topology) withWitness() *topology {
	t.name += "+witness"
	t.nodes = append(slices.Clone(t.nodes), placement{zone: "w"})
	return &t
}

// withDomains puts the nodes into so many failure domains. The first nodes share one, so that
// votes given in the order of joining would too.
func (t topology) withDomains(count int) *topology {
	t.name += fmt.Sprintf("-on-%d-racks", count)
	t.nodes = slices.Clone(t.nodes)
	for i := range t.nodes {
		t.nodes[i].domain = fmt.Sprint("rack", 1+i*count/len(t.nodes))
	}
	return &t
}

func (t topology) withSurviveZone() *topology {
	t.survivesZone = true
	return &t
}

// configure gives a rig the topology's nodes, with the default number of copies.
func (t *topology) configure(c *rig.Config) {
	c.Nodes = len(t.nodes)
	c.Flags = nil
	c.Zone = func(number int) string { return t.nodes[number-1].zone }
	c.Domain = func(number int) string { return t.nodes[number-1].domain }
	c.Weight = func(number int) int { return t.nodes[number-1].weight }
}

// newRand returns a generator that depends only on the run's seed and on the scenario.
func (w *world) newRand() *rand.Rand {
	h := fnv.New64()
	h.Write([]byte(w.title))
	return rand.New(rand.NewPCG(w.seed, h.Sum64()))
}

// forkRand returns a generator for another goroutine.
func forkRand(r *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(r.Uint64(), r.Uint64())) }

func pickOne[T any](r *rand.Rand, all []T) T { return all[r.IntN(len(all))] }

func shuffled[T any](r *rand.Rand, all []T) []T {
	all = slices.Clone(all)
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func filterNodes(nodes []*rig.Node, keep func(*rig.Node) bool) []*rig.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *rig.Node) bool { return !keep(n) })
}

func inZone(nodes []*rig.Node, zone string) []*rig.Node {
	return filterNodes(nodes, func(n *rig.Node) bool { return n.Zone == zone })
}

// withoutWitnesses returns the nodes that own blobs. Clients use only these.
func withoutWitnesses(nodes []*rig.Node) []*rig.Node {
	return filterNodes(nodes, func(n *rig.Node) bool { return n.Weight > 0 })
}

// zoneNames returns the zones of the nodes, sorted.
func zoneNames(nodes []*rig.Node) (names []string) {
	for _, n := range nodes {
		names = append(names, n.Zone)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// findLeader returns the leader of a mesh without a fault.
func (w *world) findLeader(ctx context.Context) (leader *rig.Node, err error) {
	err = await(ctx, 30*time.Second, "the mesh has a leader", func() bool {
		if voters := w.voters(ctx, w.mesh[0]); len(voters) > 0 {
			leader = voters[0]
		}
		return leader != nil
	})
	return leader, err
}

// zonesFromLeader returns the leader's zone, and then the others in a seeded order.
func (w *world) zonesFromLeader(ctx context.Context, r *rand.Rand) ([]string, error) {
	leader, err := w.findLeader(ctx)
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(zoneNames(w.mesh), func(zone string) bool { return zone == leader.Zone })
	return append([]string{leader.Zone}, shuffled(r, others)...), nil
}

// changeSetting runs "flotilla settings set" until it succeeds: a new mesh needs a moment to
// reach its feature level.
func (w *world) changeSetting(ctx context.Context, n *rig.Node, name, value string) error {
	return poll(ctx, time.Minute, "the mesh takes the setting", func(ctx context.Context) error {
		return w.admin(ctx, n, "settings", "set", name, value)
	})
}

// pollInterval is long enough that waiting for status costs the nodes little CPU.
const pollInterval = 250 * time.Millisecond

// finalError is a failure that poll does not retry.
type finalError struct{ error }

// poll repeats try until it succeeds. After the limit, it returns the last error that the limit
// itself did not cause.
func poll(ctx context.Context, limit time.Duration, what string, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var last error
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		if errors.As(err, new(finalError)) {
			return fmt.Errorf("expected that %s: %w", what, err)
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if wait(ctx, pollInterval) != nil {
			return fmt.Errorf("not within %v: %s: %w", limit, what, last)
		}
	}
}
