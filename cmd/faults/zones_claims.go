package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

const (
	// claimTimeout is how soon after a loss pushes must work, if status said that they go on.
	claimTimeout = 30 * time.Second
	// shortClaims is how many losses a run without -full applies to each mesh.
	shortClaims = 2
)

// loss is a set of nodes that fail together.
type loss struct {
	kind  string // "zone", "domain", "node" or "nodes"
	name  string
	nodes []*rig.Node
}

func (l loss) String() string { return l.kind + " " + l.name }

// possibleLosses returns each zone of a mesh with several, each failure domain, each node, and a
// pair of nodes, in this order. Within a kind, the order is seeded.
func possibleLosses(mesh []*rig.Node, r *rand.Rand) (all []loss) {
	addGroups := func(kind string, nameOf func(*rig.Node) string) {
		for _, n := range shuffled(r, mesh) {
			l := loss{kind, nameOf(n), filterNodes(mesh, func(other *rig.Node) bool { return nameOf(other) == nameOf(n) })}
			if len(l.nodes) < len(mesh) && !slices.ContainsFunc(all, func(known loss) bool { return known.String() == l.String() }) {
				all = append(all, l)
			}
		}
	}
	addGroups("zone", func(n *rig.Node) string { return n.Zone })
	addGroups("domain", func(n *rig.Node) string { return n.Zone + "/" + n.Domain })
	all = slices.DeleteFunc(all, func(l loss) bool { return l.kind == "domain" && l.nodes[0].Domain == "" })
	addGroups("node", func(n *rig.Node) string { return n.Name })
	if pair := shuffled(r, mesh)[:2]; len(mesh) > 2 {
		all = append(all, loss{"nodes", joinNames(pair), pair})
	}
	return all
}

// claim is the forecast of the status for a loss.
type claim struct {
	pushesGoOn    bool
	nothingIsLost bool
}

func (c claim) String() string {
	var promises []string
	if c.pushesGoOn {
		promises = append(promises, "pushes go on")
	}
	if c.nothingIsLost {
		promises = append(promises, "nothing is lost")
	}
	return strings.Join(promises, " and ")
}

// claimFor returns what any field of the status promises about a loss. A confirmed push has two
// copies, in two failure domains if there are two, so it also outlasts a node or a domain that
// pushes survive.
func (s meshStatus) claimFor(l loss) claim {
	survives := s.Votes.Survives
	switch l.kind {
	case "zone":
		return claim{
			pushesGoOn: slices.Contains(survives.Zones, l.name) || (s.Votes.Spare >= 0 && !slices.Contains(s.Votes.NeededZones, l.name)) ||
				slices.ContainsFunc(s.Zones, func(z zoneStatus) bool { return z.Name == l.name && z.PushesSurvive }),
			nothingIsLost: s.hasNothingOnlyIn(l.name),
		}
	case "domain":
		isSurvived := slices.Contains(survives.Domains, l.name)
		return claim{isSurvived, isSurvived}
	case "node":
		isSurvived := survives.AnyNodes >= 1 || s.Votes.Spare >= 1 || slices.Contains(survives.Nodes, l.name)
		return claim{isSurvived, isSurvived}
	}
	return claim{pushesGoOn: survives.AnyNodes >= len(l.nodes)}
}

// checkClaims applies each loss that status calls survivable, and checks what it promised.
func checkClaims(ctx context.Context, w *world, o options) error {
	if err := w.applyGoal(ctx); err != nil {
		return err
	}
	r := w.newRand()
	applied := 0
	for number, l := range possibleLosses(w.mesh, r) {
		if applied == shortClaims && !o.isFull {
			break
		}
		c, err := w.pushAndReadClaim(ctx, w.newPusher(fmt.Sprint("before-", number), r), l)
		if err != nil {
			return err
		}
		if c == (claim{}) {
			w.say("%v: status promises nothing", l)
			continue
		}
		applied++
		if err := w.checkClaim(ctx, r, l, c); err != nil {
			return err
		}
		if _, err := w.recover(ctx); err != nil {
			return err
		}
		if err := w.awaitHealth(ctx); err != nil {
			return err
		}
	}
	if applied == 0 {
		w.fail("claim", "status calls no loss survivable, so nothing was checked")
	}
	return nil
}

// pushAndReadClaim pushes at the nodes of a loss faster than a link carries the copies, and returns
// what status promises then. For a zone, it returns at the first moment at which status says that
// nothing exists only there, or after ten seconds.
func (w *world) pushAndReadClaim(ctx context.Context, p *pusher, l loss) (c claim, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for range 3 {
		if err := p.push(ctx, pickOne(p.rand, l.nodes), p.newImage([]int64{1 << 20}), blobSource{}); err != nil {
			return c, err
		}
	}
	asked := pickOne(p.rand, w.mesh)
	for begun := time.Now(); ; {
		s, err := w.readStatus(ctx, asked)
		c = s.claimFor(l)
		if err != nil || l.kind != "zone" || c.nothingIsLost || time.Since(begun) > 10*time.Second {
			return c, err
		}
		if err := wait(ctx, pollInterval); err != nil {
			return c, err
		}
	}
}

// checkClaim cuts off and kills the nodes of a loss, and checks the claim at all the others.
func (w *world) checkClaim(ctx context.Context, r *rand.Rand, l loss, c claim) error {
	survivors := w.except(l.nodes...)
	confirmed, _ := w.images.all()
	if err := w.rig.Cut(ctx, l.nodes, survivors); err != nil {
		return err
	}
	cutAt := time.Now()
	killAll(l.nodes)
	outcome := "checked"
	if c.pushesGoOn {
		clients := map[*pusher]*rig.Node{}
		for _, n := range survivors {
			clients[w.newPusher(n.Name, r)] = n
		}
		took, err := watchPushes(ctx, clients, cutAt).wait(claimTimeout)
		if err != nil && ctx.Err() == nil {
			w.fail("claim", "status said that pushes survive the loss of %v, but after %v: %v", l, claimTimeout, err)
		}
		outcome += fmt.Sprintf("; pushes were held up for %.1f s", took.Seconds())
	}
	if c.nothingIsLost {
		for _, err := range w.findLostImages(ctx, survivors, confirmed) {
			w.fail("claim", "status said that nothing is lost with %v, but: %v", l, err)
		}
	}
	w.report.add(func(r *report) { r.faults["claimed-loss"]++; r.claims++ })
	w.say("%v, cut at %s: status said that %v; %s", l, formatClock(cutAt), c, outcome)
	return ctx.Err()
}

// formatClock formats a time as the nodes' logs do, without the date.
func formatClock(t time.Time) string { return t.UTC().Format("15:04:05.000") }
