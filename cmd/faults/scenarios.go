package main

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// scenario is one mesh from its founding to its judgement.
type scenario struct {
	name   string
	about  string
	nodes  int
	apart  bool                    // Raft has a disk of its own
	old    bool                    // the nodes begin with the older binary
	zone   func(number int) string // of each node, the first being 1; nil leaves all in one
	weight func(number int) int    // of each node; nil gives all the same
	needs  []string                // of rig.Lacks
	run    func(ctx context.Context, w *world, o options) error

	topology    *topology // replaces nodes, zone and weight, and puts shaped links between the zones
	batch       string    // neighbours with the same batch run at the same time; "" runs alone
	isFullOnly  bool      // runs only with -full
	isBenchmark bool      // runs only if it is named, because it needs an idle machine
}

// title tells the scenario from all others.
func (s scenario) title() string {
	if s.topology == nil {
		return s.name
	}
	return s.name + " " + s.topology.name
}

// scenarios returns all scenarios in their order. Those that mostly wait for timeouts share a batch.
// Those that keep clients busy, fill disks or time an election run alone.
func scenarios() []scenario {
	return append([]scenario{
		{name: "one-copy", about: "the node that took a push loses its disk before it could hand the bytes on", nodes: 5, needs: []string{rig.Shaping, rig.Disks}, run: oneCopy},
		{name: "power", about: "the power goes with the answer to a push", nodes: 5, apart: true, needs: []string{rig.Disks}, run: power},
		{name: "old-leader", about: "a leader that others have replaced is asked for a tag", nodes: 5, batch: "lines", run: oldLeader},
		{name: "minority", about: "a leader with all non-voters is cut off from the other voters and asked for a tag", nodes: 5, batch: "lines", run: minority},
		{name: "lost-answer", about: "a write's answer is lost on the way, and another write comes before it is tried again", nodes: 5, batch: "lines", run: lostAnswer},
		{name: "bad-copy", about: "of two copies one is bad, and the other out of reach", nodes: 5, batch: "lines", run: badCopy},
		{name: "away", about: "the line to a site flaps, and is then cut", nodes: 5, batch: "lines", zone: siteOf, run: away},
		{name: "leaders", about: "one leader after another is killed", nodes: 5, run: leaders},
		{name: "heal", about: "of three nodes one goes, and then its disk is lost", nodes: 3, run: heal},
		{name: "upgrade", about: "three nodes are upgraded one by one, from the previous minor version, with clients at work", nodes: 3, old: true, needs: []string{older}, run: upgrade},
		{name: "collect", about: "days go by, and what was deleted goes", nodes: 5, needs: []string{rig.Clocks}, run: collect},
		{name: "copies", about: "members are put back to copies of their disks, one and then a majority", nodes: 3, batch: "disks", needs: []string{rig.Disks}, run: copies},
		{name: "unplugged", about: "the first node starts while its disk is not mounted", nodes: 3, batch: "disks", needs: []string{rig.Disks}, run: unplugged},
		{name: "damaged", about: "bytes flip in the database of names", nodes: 3, batch: "disks", run: damagedState},
		{name: "snapshot", about: "a node starts with a snapshot that it never restored and that is damaged", nodes: 1, batch: "disks", needs: []string{rig.Disks}, run: badSnapshot},
		{name: "shops", about: "a head office and shops that go off at night", nodes: 8, zone: zoneOf, weight: weightOf, run: shops},
		{name: "outage", about: "a lone node is without its upstream for 30 days", nodes: 1, batch: "outage", needs: []string{rig.Clocks, rig.Disks}, run: surviveOutages},
		{name: "outage-mesh", about: "three nodes are without their upstream for 30 days", nodes: 3, batch: "outage", isFullOnly: true, needs: []string{rig.Clocks, rig.Disks}, run: surviveOutages},
		{name: "schedule", about: "clients at work, and every fault in a random order", nodes: 5, run: runSchedule},
	}, zoneScenarios()...)
}

// zoneScenarios are the scenarios with shaped links between zones.
func zoneScenarios() (all []scenario) {
	add := func(s scenario, topologies ...*topology) {
		for _, t := range topologies {
			s.topology = t
			s.nodes = len(t.nodes)
			s.needs = []string{rig.Links}
			all = append(all, s)
		}
	}
	witnessed := newTopology(3, 3).withWitness()
	add(scenario{name: "zone-loss", about: "with survive zone, zones are lost while clients push", batch: "losses", run: loseZones},
		newTopology(2, 2, 2), witnessed, newTopology(4, 2, 2), newTopology(3, 3))
	add(scenario{name: "failover", about: "one command fails over from the zone with the quorum, while clients push and pull", batch: "failovers", run: failOverZones},
		newTopology(2, 2), newTopology(3, 3))

	claims := scenario{name: "claims", about: "what status calls survivable is lost", batch: "status", run: checkClaims}
	add(claims, newTopology(3, 3), newTopology(1, 1), newTopology(5).withDomains(3))
	links := scenario{name: "links", about: "one link among three zones breaks, or works in one direction only", batch: "status", run: breakLinks}
	add(links, newTopology(2, 2, 2).withSurviveZone())
	claims.isFullOnly, links.isFullOnly = true, true
	add(links, newTopology(1, 1, 1))
	add(claims, witnessed.withSurviveZone())

	add(scenario{name: "price", about: "how long a push takes with survive zone, and with survive node", isBenchmark: true, run: measurePrice},
		newTopology(3, 3), newTopology(2, 2, 2))
	return all
}

// The schedule ends early, once it has lasted four fifths of its length, when a
// run has so many acknowledged pushes: what is left of the time is needed to pull
// them all.
const enoughPushes = 10_500

// compareEvery is after how many faults the replicas are compared.
const compareEvery = 3

// runSchedule has clients work while the faults of the schedule come and go.
func runSchedule(ctx context.Context, w *world, o options) error {
	var kinds []nemesis
	var besides []string
	for _, n := range nemeses() {
		if len(o.nemeses) > 0 && !slices.Contains(o.nemeses, n.name) {
			continue
		}
		if why, lacks := o.lacking(n.needs); lacks {
			w.report.lack(n.name, why)
			continue
		}
		kinds = append(kinds, n)
	}
	for _, x := range extras() {
		if _, lacks := o.lacking(x.needs); !lacks { // said before
			besides = append(besides, x.name)
		}
	}
	events := schedule(o.seed, kinds, besides, o.length)
	for i, e := range events {
		w.say("fault %d of %d will be %v", i+1, len(events), e)
	}
	if err := w.mirror(ctx); err != nil {
		return err
	}
	working, rest := context.WithCancel(ctx)
	defer rest()
	w.work(working)
	for i, e := range events {
		if w.history.Now() > o.length*4/5 && w.report.pushes()+w.images.acknowledged() >= enoughPushes {
			w.say("the other %d faults are left out: there are %d acknowledged pushes in this run", len(events)-i, w.report.pushes()+w.images.acknowledged())
			break
		}
		if err := wait(ctx, 2*time.Second); err != nil {
			return err
		}
		begun := time.Now()
		before := w.images.acknowledged()
		if err := w.makeFault(ctx, kinds[e.kind], e); err != nil {
			return err
		}
		took := time.Since(begun)
		back, err := w.recover(ctx)
		if err != nil {
			return err
		}
		w.report.add(func(r *report) { r.faults[e.nemesis]++; r.twoAtOnce += min(1, len(e.beside)) })
		w.say("fault %d: %s for %.1f s, back after %.1f s; %d pushes acknowledged meanwhile, %d in all",
			i+1, e.nemesis, took.Seconds(), back.Seconds(), w.images.acknowledged()-before, w.images.acknowledged())
		if i%compareEvery == 0 {
			w.sameState(ctx, w.mesh)
		}
	}
	return nil
}
