package ring

import (
	"slices"

	"github.com/opencontainers/go-digest"
)

// CopyState is what is known of one node's copy of a blob.
type CopyState uint8

// The values of CopyState.
const (
	CopyMissing CopyState = iota // the node lacks the blob and has room for it, or has not answered
	CopyHeld                     // the node has a durable copy, however full it is
	CopyRefused                  // the node lacks the blob, and cannot store it
)

// Placement says where the copies of one blob belong now.
type Placement struct {
	// Homes are the nodes that should hold the blob, best first: the owners, stand-ins for those
	// that refuse it, and a spare if all of these share a failure domain.
	Homes []Node
	// Refusing are the nodes that would be homes if every node had room.
	Refusing []Node
	// BucketZones are the zones in which the bucket replaces the homes. It is nil if the blob keeps all its homes.
	BucketZones []string

	ring *Ring
	// What the refusals cost, because no other node can make up for it.
	lacksCopies, lacksZone, lacksDomain bool
}

// Place returns where the copies of d belong. Push, repair, drain, eviction and status all ask it. stateOf may be
// nil, which stands for nodes that all have room.
//
// The homes are the owners and the spare of a ring without the nodes that refuse d. Nodes that are out or
// draining have no weight, so they are never homes. A node that holds d is never passed over, and no refusal
// displaces another home. So a disk that fills up moves no stored blob, and nodes that disagree on who is full
// can only make too many copies.
func (r *Ring) Place(d digest.Digest, stateOf func(Node) CopyState) Placement {
	ideal := r.pickHomes(r.Rank(d))
	p := Placement{Homes: ideal, ring: r}
	for _, n := range ideal {
		if stateOf != nil && stateOf(n) == CopyRefused {
			p.Refusing = append(p.Refusing, n)
		}
	}
	if len(p.Refusing) == 0 {
		return p
	}
	p.Homes = r.pickHomes(r.rankBy(d, func(n Node) uint32 {
		if stateOf(n) == CopyRefused {
			return 0
		}
		return n.Weight
	}))
	p.lacksCopies = len(p.Homes) < min(r.replicas, len(ideal))
	p.lacksZone = spansZones(ideal) && !spansZones(p.Homes)
	p.lacksDomain = SpansDomains(ideal) && !SpansDomains(p.Homes)
	return p
}

// PlaceWithBucket is Place for a blob that needs no homes in bucketZones, which may be nil. Repair, eviction and status
// ask it. A push does not, because it is confirmed on disks.
//
// No rank changes: the other zones keep their homes, and provide the stand-ins for these.
func (r *Ring) PlaceWithBucket(d digest.Digest, bucketZones []string, stateOf func(Node) CopyState) Placement {
	if len(bucketZones) == 0 {
		return r.Place(d, stateOf)
	}
	isRelieved := func(n Node) bool { return slices.Contains(bucketZones, n.Zone) }
	ideal := r.Place(d, nil).Homes
	if !slices.ContainsFunc(ideal, isRelieved) {
		return r.Place(d, stateOf)
	}
	kept := slices.DeleteFunc(ideal, isRelieved)
	standIns := slices.DeleteFunc(r.Rank(d), func(n Node) bool { return isRelieved(n) || slices.Contains(kept, n) })
	p := Placement{BucketZones: bucketZones, ring: r}
	for i, n := range slices.Concat(kept, standIns) {
		refuses := stateOf != nil && stateOf(n) == CopyRefused
		if refuses && i < len(kept) {
			p.Refusing = append(p.Refusing, n)
		}
		if !refuses && len(p.Homes) < len(kept) {
			p.Homes = append(p.Homes, n)
		}
	}
	p.lacksCopies = len(p.Homes) < len(kept)
	return p
}

// BucketCopies returns nodes that stand for the bucket where copies and their zones are counted, one for each of
// BucketZones. They have no ID.
func (p Placement) BucketCopies() (copies []Node) {
	for _, zone := range p.BucketZones {
		copies = append(copies, Node{Zone: zone, Weight: 1})
	}
	return copies
}

// pickHomes returns the first nodes of ranked and, if these share a failure domain, the best node outside it. It
// reuses the memory of ranked.
func (r *Ring) pickHomes(ranked []Node) []Node {
	homes := ranked[:min(r.replicas, len(ranked))]
	spare := slices.IndexFunc(ranked, func(n Node) bool { return !n.SharesDomain(ranked[0]) })
	if r.replicas > 1 && spare >= r.replicas {
		homes = append(homes, ranked[spare])
	}
	return slices.Clip(homes)
}

// IsComplete reports whether there are enough homes, and each holds the blob. It says nothing about the bucket.
func (p Placement) IsComplete(stateOf func(Node) CopyState) bool {
	hasPlace := len(p.Homes) > 0 || p.BucketZones != nil
	return hasPlace && !p.lacksCopies && !slices.ContainsFunc(p.Homes, func(n Node) bool { return stateOf(n) != CopyHeld })
}

// IsAsSafeOn reports whether copies on holders are as many, and in as many zones and failure domains, as those on the homes
// will be. A blob that is not complete then only moves. That needs homes that are all up and have room.
func (p Placement) IsAsSafeOn(holders []Node) bool {
	if !p.canComplete() {
		return false
	}
	homes := slices.Concat(p.Homes, p.BucketCopies())
	sharesZone := func(a, b Node) bool { return a.Zone == b.Zone }
	zones := countGroups(homes, sharesZone)
	domains := countGroups(homes, Node.SharesDomain)
	if !p.ring.survivesZone { // any wider spread of the homes is chance
		zones = min(zones, 2)
		domains = min(domains, 2)
	}
	isSpread := countGroups(holders, sharesZone) >= zones && countGroups(holders, Node.SharesDomain) >= domains
	return isSpread && len(holders) >= len(homes)
}

func (p Placement) canComplete() bool {
	hasDownHome := slices.ContainsFunc(p.Homes, func(n Node) bool { return n.Down })
	return len(p.Homes) > 0 && len(p.Refusing) == 0 && !hasDownHome
}

// countGroups returns into how many groups areTogether divides nodes.
func countGroups(nodes []Node, areTogether func(a, b Node) bool) (groups int) {
	for i, n := range nodes {
		if !slices.ContainsFunc(nodes[:i], func(earlier Node) bool { return areTogether(n, earlier) }) {
			groups++
		}
	}
	return groups
}

// FormerHomes returns the live nodes that probably hold d if it is moving to one of targets: the next ranks in the zone of
// each and in the whole mesh, which owned it before a node joined, and the nodes that are draining.
func (r *Ring) FormerHomes(d digest.Digest, targets []Node) (former []Node) {
	ranked := r.Rank(d)
	lower := slices.DeleteFunc(ranked[min(r.replicas, len(ranked)):], func(n Node) bool { return n.Down })
	left := map[string]int{} // by zone
	for _, n := range targets {
		left[n.Zone] = r.replicas
	}
	for i, n := range lower {
		if i < r.replicas || left[n.Zone] > 0 {
			former = append(former, n)
		}
		left[n.Zone]--
	}

	for _, n := range r.nodes {
		if n.Leaves && !n.Down && n.Weight == 0 {
			former = append(former, n.Node)
		}
	}
	return former
}

// ListAwaited returns the homes that lack the blob, or nil unless all homes are up and have room.
func (p Placement) ListAwaited(stateOf func(Node) CopyState) (awaited []Node) {
	if !p.canComplete() {
		return nil
	}
	for _, n := range p.Homes {
		if stateOf(n) != CopyHeld {
			awaited = append(awaited, n)
		}
	}
	return awaited
}

// NeedsCopyOn reports whether a copy on n must stay even if the placement is complete. That is so on a home, and on a
// node that provides a copy, a second zone or a second failure domain for which no home has room. In a mesh that
// must survive a zone, it is also so on a node of the second zone that has returned, but is still recorded as out.
func (p Placement) NeedsCopyOn(n Node) bool {
	addsZone := !slices.ContainsFunc(p.Homes, func(home Node) bool { return home.Zone == n.Zone })
	switch {
	case slices.Contains(p.BucketZones, n.Zone):
		return false
	case p.lacksCopies, slices.ContainsFunc(p.Homes, func(home Node) bool { return home.ID == n.ID }):
		return true
	case p.lacksZone && addsZone, p.lacksDomain && !n.SharesDomain(p.Homes[0]):
		return true
	}
	return addsZone && n.Out && !n.Leaves && p.ring.survivesZone && p.ring.WriteQuorum().Zones < 2
}

// Spare returns the home that keeps an extra copy of d because all owners share one failure domain, while all nodes
// have room.
func (r *Ring) Spare(d digest.Digest) (Node, bool) {
	if homes := r.Place(d, nil).Homes; len(homes) > r.replicas {
		return homes[r.replicas], true
	}
	return Node{}, false
}

// NeedsCopyOn is Placement.NeedsCopyOn for a node that does not own d, while all nodes have room.
func (r *Ring) NeedsCopyOn(d digest.Digest, n Node) bool { return r.Place(d, nil).NeedsCopyOn(n) }

// SpansDomains reports whether the nodes are in at least two failure domains.
func SpansDomains(nodes []Node) bool {
	return slices.ContainsFunc(nodes, func(n Node) bool { return !n.SharesDomain(nodes[0]) })
}

func spansZones(nodes []Node) bool {
	return slices.ContainsFunc(nodes, func(n Node) bool { return n.Zone != nodes[0].Zone })
}
