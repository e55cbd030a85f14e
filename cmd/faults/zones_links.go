package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

const (
	// linkTimeout is how soon after a link breaks each zone must take pushes, or status name the link.
	linkTimeout = 30 * time.Second
	// pushStreak is how many pushes in a row show that a zone takes pushes.
	pushStreak = 3
	// streakTimeout is how long after linkTimeout a streak that began in time may end.
	streakTimeout = 15 * time.Second
)

// The ways in which a link fails.
const (
	linkCut            = "cut"                 // no packet passes
	packetsDropped     = "packets dropped"     // in one direction
	connectionsBlocked = "connections blocked" // those that one side opens
)

// linkCase is one failure of one link. The zones are numbered from 0, which is the leader's at the
// time, because it is the leader's place that makes the cases differ.
type linkCase struct {
	fault    string
	from, to int
}

// linkCases returns the 3 broken links among three zones, and the 6 directions with each one-way fault.
func linkCases() (all []linkCase) {
	for _, fault := range []string{linkCut, packetsDropped, connectionsBlocked} {
		for from := range 3 {
			for to := range 3 {
				if from < to || (from > to && fault != linkCut) {
					all = append(all, linkCase{fault, from, to})
				}
			}
		}
	}
	return all
}

// linkResult tells for one case when each zone took pushes, or what happened instead.
type linkResult struct {
	topology, description, outcome string
}

// breakLinks applies every linkCase, or without -full a seeded one that involves the leader's zone.
func breakLinks(ctx context.Context, w *world, o options) error {
	if err := w.applyGoal(ctx); err != nil {
		return err
	}
	r := w.newRand()
	cases := linkCases()
	if !o.isFull {
		cases = []linkCase{pickOne(r, slices.DeleteFunc(cases, func(c linkCase) bool { return c.from > 0 && c.to > 0 }))}
	}
	pushers := map[string]*pusher{}
	for _, zone := range zoneNames(w.mesh) {
		pushers[zone] = w.newPusher("zone-"+zone, r)
	}
	for _, c := range cases {
		leader, err := w.findLeader(ctx)
		if err != nil {
			return err
		}
		zones := slices.Insert(slices.DeleteFunc(zoneNames(w.mesh), func(zone string) bool { return zone == leader.Zone }), 0, leader.Zone)
		if err := w.breakLink(ctx, c, zones, pushers); err != nil {
			return err
		}
		if _, err := w.recover(ctx); err != nil {
			return err
		}
		if err := w.awaitHealth(ctx); err != nil {
			return err
		}
	}
	confirmed, _ := w.images.all()
	for _, err := range w.findLostImages(ctx, w.mesh, confirmed) {
		w.fail("lost", "%v", err)
	}
	return nil
}

// breakLink applies one case, and watches each zone's pushes and status.
func (w *world) breakLink(ctx context.Context, c linkCase, zones []string, pushers map[string]*pusher) error {
	from, to := zones[c.from], zones[c.to]
	apply, arrow := w.rig.Cut, "<->"
	switch c.fault {
	case packetsDropped:
		apply, arrow = w.rig.DropPackets, "->"
	case connectionsBlocked:
		apply, arrow = w.rig.BlockConnections, "->"
	}
	if err := apply(ctx, inZone(w.mesh, from), inZone(w.mesh, to)); err != nil {
		return err
	}
	brokenAt := time.Now()
	description := fmt.Sprintf("%s %s %s %s, leader in %s", from, arrow, to, c.fault, zones[0])
	outcomes := make([]string, len(zones))
	var watching sync.WaitGroup
	for k, zone := range slices.Sorted(slices.Values(zones)) {
		p := pushers[zone]
		n := pickOne(p.rand, inZone(w.mesh, zone))
		watching.Go(func() {
			outcome, err := p.awaitPushesOrWarning(ctx, n, brokenAt, from, to)
			if err != nil && ctx.Err() == nil {
				w.fail("link", "%s: %s in zone %s takes no pushes within %v, and its status does not name the link: %v", description, n.Name, zone, linkTimeout, err)
			}
			outcomes[k] = zone + ": " + outcome
		})
	}
	watching.Wait()
	result := linkResult{w.topology.name, description, strings.Join(outcomes, "; ")}
	w.report.add(func(r *report) { r.faults["broken-link"]++; r.linkCases = append(r.linkCases, result) })
	w.say("%s, at %s: %s", description, formatClock(brokenAt), result.outcome)
	return ctx.Err()
}

// awaitPushesOrWarning says when n began to take pushes, or else when its status named the link
// between two zones. If neither happened within linkTimeout, it returns the pushes' error.
func (p *pusher) awaitPushesOrWarning(ctx context.Context, n *rig.Node, brokenAt time.Time, from, to string) (string, error) {
	asking, stopAsking := context.WithDeadline(ctx, brokenAt.Add(linkTimeout))
	defer stopAsking()
	named := make(chan time.Duration, 1) // closed without a value if status never names the link
	go func() {
		defer close(named)
		for wait(asking, time.Second) == nil {
			if s, err := p.w.readStatus(asking, n); err == nil && s.namesLink(from, to) {
				named <- time.Since(brokenAt)
				return
			}
		}
	}()
	resumedAfter, err := p.pushUntilStreak(ctx, n, brokenAt)
	stopAsking()
	namedAfter, isNamed := <-named
	switch {
	case err == nil:
		return fmt.Sprintf("pushes after %.1f s", resumedAfter.Seconds()), nil
	case isNamed:
		return fmt.Sprintf("no pushes, status names the link after %.1f s", namedAfter.Seconds()), nil
	}
	return "NEITHER", err
}

// pushUntilStreak pushes until pushStreak pushes in a row are confirmed, the first of them within
// linkTimeout. It returns when that first one was confirmed.
func (p *pusher) pushUntilStreak(ctx context.Context, n *rig.Node, brokenAt time.Time) (first time.Duration, err error) {
	for streak := 0; streak < pushStreak; {
		deadline := brokenAt.Add(linkTimeout)
		if streak > 0 {
			deadline = deadline.Add(streakTimeout)
		}
		limited, cancel := context.WithDeadline(ctx, deadline)
		i := p.newImage([]int64{8 << 10})
		err := p.w.pushOnce(limited, n, i, latestTag, blobSource{})
		cancel()
		p.w.saw("push", err)
		if err != nil {
			streak = 0
			if time.Since(brokenAt) >= linkTimeout || wait(ctx, retryDelay) != nil {
				return 0, err
			}
			continue
		}
		p.w.images.add(i)
		streak++
		if streak == 1 {
			first = time.Since(brokenAt)
		}
	}
	return first, nil
}

// namesLink reports whether status lists a broken link between two zones, in either direction.
func (s meshStatus) namesLink(a, b string) bool {
	for _, l := range s.BrokenLinks {
		if (l.From.Zone == a && l.To.Zone == b) || (l.From.Zone == b && l.To.Zone == a) {
			return true
		}
	}
	return false
}

func printLinkResults(out io.Writer, results []linkResult) {
	if len(results) > 0 {
		fmt.Fprintln(out, "broken links:")
	}
	byTopology := func(a, b linkResult) int { return strings.Compare(a.topology, b.topology) }
	for _, r := range slices.SortedStableFunc(slices.Values(results), byTopology) {
		fmt.Fprintf(out, "  %-6s %-40s %s\n", r.topology, r.description, r.outcome)
	}
}
