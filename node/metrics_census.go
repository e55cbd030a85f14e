package node

import (
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh"
)

// collectCensus exports the blobs at risk that this node counts, without asking other nodes. While
// the count is incomplete, the findings of the last reconcile pass are a lower bound.
func (p *componentCollector) collectCensus(out scrape, pass mesh.Health) {
	c := p.n.census.Current()
	if c.View == "" {
		c.Short, c.OneZone, c.Lost = max(c.Short, pass.Short), max(c.OneZone, pass.OneZone), max(c.Lost, pass.Lost)
	}
	out.gauge("blobs_counted", "1 if this node's counts of blobs at risk are complete; 0 while they may be too low.", boolToFloat(c.View != "" && c.Unproven == 0))
	out.gauge("blobs_short", "Blobs with fewer copies than they should have. Each blob is counted on one node, from about a second after its push.", float64(c.Short))
	out.gauge("blobs_short_seconds", "How long the oldest of flotilla_blobs_short has lacked a copy, in seconds.", secondsSince(c.ShortSince))
	out.gauge("blobs_one_zone", "Blobs with all live copies in one zone although their owners are in two. Each blob is counted on one node, from about a second after its push.", float64(c.OneZone))
	out.gauge("blobs_one_zone_seconds", "How long the oldest of flotilla_blobs_one_zone has been in one zone only, in seconds.", secondsSince(c.OneZoneSince))
	out.gauge("blobs_unavailable", "Blobs that no live member has, but a member that is down or a failing bucket may have. Each blob is counted on one node.", float64(c.Unavailable))
	out.gauge("blobs_lost", "Blobs that no member has any more. Each blob is counted on one node.", float64(c.Lost))

	zones := map[string]bool{p.n.cfg.Zone: true}
	for _, name := range p.n.nodeNames() {
		zones[name.Zone] = true
	}
	votes := p.currentVotes()
	for zone := range zones {
		only := c.OnlyInZone[zone]
		out.gauge("zone_only_blobs", "Blobs without a live copy outside a zone; 0 in a mesh with one zone. Each blob is counted on one node.", float64(only.Blobs), label{"of_zone", zone})
		out.gauge("zone_only_seconds", "How long the oldest of flotilla_zone_only_blobs has had no copy outside the zone, in seconds.", secondsSince(only.Since), label{"of_zone", zone})
		out.gauge("zone_loss_survived", "1 if pushes would go on without a zone, and none be lost, as this node sees the mesh. Always 0 with survive node.", boolToFloat(votes.SurvivesZone(zone)), label{"of_zone", zone})
		if zone == p.n.cfg.Zone {
			out.gauge("zone_applied_index", "Index of the last log entry that this node has applied, by its zone. The highest value of the mesh minus that of a zone is the zone's lag.", float64(p.n.catalog.Applied()), label{"of_zone", zone})
		}
	}
}

// currentVotes returns Status.Votes without asking other nodes.
func (p *componentCollector) currentVotes() admin.VotesStatus {
	s := admin.Status{Members: p.n.buildMemberStatuses(p.n.catalog.Status(), meshSnapshot{})}
	p.n.addLinksAndFaultTolerance(&s, meshSnapshot{})
	return s.Votes
}

// secondsSince returns the age of t in seconds, or 0 for the zero time and for the future.
func secondsSince(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return max(0, time.Since(t).Seconds())
}
