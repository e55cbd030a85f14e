package census

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

// topology is a ring with the facts that the census derives from it.
type topology struct {
	*ring.Ring
	// view identifies everything that the counts of all blobs depend on: the owners, which of them
	// are down, and whether there are several nodes and zones.
	view string
	// roster identifies all members and whether they are down, including those that own nothing.
	roster      string
	domains     map[string]string // of the owners, by ID; not in view, which all members must compute alike
	live        []ring.Node
	downZones   []string // zones with a member that is down
	isMultiZone bool
	isMultiNode bool
}

func newTopology(r *ring.Ring) *topology {
	nodes := r.Nodes()
	slices.SortFunc(nodes, func(a, b ring.Node) int { return strings.Compare(a.ID, b.ID) })
	t := &topology{Ring: r, isMultiZone: spansZones(nodes), isMultiNode: len(nodes) > 1, domains: map[string]string{}}
	view := sha256.New()
	roster := sha256.New()
	fmt.Fprintln(view, r.Fingerprint(), t.isMultiZone, t.isMultiNode)
	for _, n := range nodes {
		fmt.Fprintln(roster, n.ID, n.Zone, n.Down)
		if n.Weight > 0 {
			t.domains[n.ID] = n.Domain
		}
		if !n.Down {
			t.live = append(t.live, n)
			continue
		}
		if n.Weight > 0 {
			fmt.Fprintln(view, n.ID)
		}
		if !slices.Contains(t.downZones, n.Zone) {
			t.downZones = append(t.downZones, n.Zone)
		}
	}
	t.view, t.roster = fmt.Sprintf("%.16x", view.Sum(nil)), fmt.Sprintf("%.16x", roster.Sum(nil))
	return t
}

// reporter returns the ID of the member that counts d, or "" if all that could are down. A
// reconcile pass uses the same rule, so each node's counts refer to the blobs of its passes.
func (t *topology) reporter(d digest.Digest) string {
	for _, n := range t.Rank(d) {
		if !n.Down {
			return n.ID
		}
	}
	return ""
}

func spansZones(nodes []ring.Node) bool {
	return slices.ContainsFunc(nodes, func(n ring.Node) bool { return n.Zone != nodes[0].Zone })
}

func containsNode(nodes []ring.Node, id string) bool {
	return slices.ContainsFunc(nodes, func(n ring.Node) bool { return n.ID == id })
}

// location has the members' answers about one blob.
type location struct {
	digest    digest.Digest
	owners    []ring.Node    // the homes that it has while all members have room
	placement ring.Placement // according to the answers
	asked     []ring.Node
	holders   []ring.Node
	refusers  []ring.Node // they lack the blob, and have no room for it
	hasSilent bool        // a member in asked did not answer

	// A bucket that replaces homes is among owners and, while it can be read, among holders.
	isSaved, isReadableInBucket bool
}

func (l *location) stateOf(n ring.Node) ring.CopyState {
	switch {
	case containsNode(l.holders, n.ID):
		return ring.CopyHeld
	case containsNode(l.refusers, n.ID):
		return ring.CopyRefused
	}
	return ring.CopyMissing
}

// isComplete reports whether the blob has all its copies where they belong.
func (l *location) isComplete() bool {
	return !l.lacksBucket() && l.placement.IsComplete(l.stateOf)
}

// isShort reports whether the blob lacks a copy, and is not merely moving to a new home.
func (l *location) isShort() bool {
	if l.isComplete() {
		return false
	}
	return l.hasSilent || l.lacksBucket() || !l.placement.IsAsSafeOn(l.holders)
}

func (l *location) lacksBucket() bool { return l.placement.BucketZones != nil && !l.isReadableInBucket }

const (
	// maxFailedRequests is the number of consecutive failures after which a locator stops asking a
	// member. Each may cost a timeout.
	maxFailedRequests = 3
	// maxParallelRequests limits the members that a locator asks at once.
	maxParallelRequests = 16
	// maxStandIns is how many further nodes are asked for a second copy, in the zone of the known
	// copy and again outside it.
	maxStandIns = 4
	// maxWitnesses is the number of members without a weight up to which they are asked for a second
	// copy. A mesh with more has small sites, whose links are too slow for questions about many blobs.
	maxWitnesses = 2
	// requestBytes and digestBytes estimate the traffic of a request, with its response.
	requestBytes, digestBytes = 600, 34
)

// locator finds the live copies of blobs under one topology. It is not safe for concurrent use.
type locator struct {
	cfg            *Config
	topology       *topology
	failures       map[string]int // consecutive failed requests, by member ID
	crossZoneBytes int            // estimated traffic with other zones so far
}

func newLocator(cfg *Config, t *topology) *locator {
	return &locator{cfg: cfg, topology: t, failures: map[string]int{}}
}

// locate finds the holders of each blob. It asks the homes first, then the likely stand-ins if the copies
// found are only one or all in one zone, the former homes if it may be moving, and then all live members if no copy
// was found. It fails only if ctx ends.
func (l *locator) locate(ctx context.Context, ds []digest.Digest) ([]location, error) {
	locations := make([]location, len(ds))
	for i, d := range ds {
		locations[i] = l.newLocation(ctx, d)
	}
	for hasNewHomes := true; hasNewHomes; {
		hasNewHomes = l.queryHolders(ctx, locations, func(at *location) []ring.Node { return at.placement.Homes })
	}
	l.queryHolders(ctx, locations, l.standIns)
	l.queryHolders(ctx, locations, l.listFormerHomes)
	l.queryHolders(ctx, locations, func(at *location) []ring.Node {
		if len(at.holders) > 0 {
			return nil
		}
		return l.topology.live
	})
	return locations, context.Cause(ctx)
}

// newLocation returns the location of d before any member is asked.
func (l *locator) newLocation(ctx context.Context, d digest.Digest) location {
	at := location{digest: d}
	var bucketZones []string
	if bucket := l.cfg.Bucket; bucket != nil && bucket.Has(d) {
		at.isSaved = true
		at.isReadableInBucket = bucket.IsReadable(ctx, d)
		bucketZones = bucket.RelievedZones(d)
	}
	at.placement = l.topology.PlaceWithBucket(d, bucketZones, nil)
	at.owners = slices.Clip(at.placement.Homes)
	for _, saved := range at.placement.BucketCopies() {
		saved.Down = !at.isReadableInBucket
		at.owners = append(at.owners, saved)
		if at.isReadableInBucket {
			at.holders = append(at.holders, saved)
		}
	}
	return at
}

// listFormerHomes returns the nodes from which the blob may be moving.
func (l *locator) listFormerHomes(at *location) []ring.Node {
	awaited := at.placement.ListAwaited(at.stateOf)
	if len(awaited) == 0 || at.hasSilent {
		return nil
	}
	return l.topology.FormerHomes(at.digest, awaited)
}

// standIns returns the nodes that may hold a copy in place of an owner, if that copy would be the blob's
// second, or its first in a second zone. Such copies are not evicted while an owner lacks the blob.
func (l *locator) standIns(at *location) (nodes []ring.Node) {
	if len(at.holders) == 0 || (at.isComplete() && len(at.refusers) == 0) || spansZones(at.holders) {
		return nil
	}
	near, far := 0, 0
	if len(at.holders) == 1 {
		near = maxStandIns
	}
	if spansZones(at.owners) {
		far = maxStandIns
	}
	if near+far == 0 {
		return nil
	}
	candidates := l.topology.Rank(at.digest)
	if unranked := slices.DeleteFunc(slices.Clone(l.topology.live), func(n ring.Node) bool { return n.Weight > 0 }); len(unranked) <= maxWitnesses {
		candidates = append(candidates, unranked...)
	}
	for _, n := range candidates {
		left := &far
		if n.Zone == at.holders[0].Zone {
			left = &near
		}
		if *left > 0 && !n.Down && !containsNode(at.asked, n.ID) {
			nodes, *left = append(nodes, n), *left-1
		}
	}
	return nodes
}

// queryHolders asks the live members that choose returns for each location whether they hold the blob, with
// one request per member, and records the answers in locations. It skips members that were already asked
// about the blob, and reports whether a refusal has changed a placement.
func (l *locator) queryHolders(ctx context.Context, locations []location, choose func(*location) []ring.Node) (hasNewHomes bool) {
	byNode := map[ring.Node][]*location{}
	for i := range locations {
		at := &locations[i]
		for _, n := range choose(at) {
			switch {
			case n.Down || containsNode(at.asked, n.ID):
			case l.failures[n.ID] >= maxFailedRequests:
				at.hasSilent = true
			default:
				byNode[n] = append(byNode[n], at)
			}
		}
	}
	self, _ := l.topology.Node(l.cfg.ID)
	var mu sync.Mutex // guards l and locations
	var requests errgroup.Group
	requests.SetLimit(maxParallelRequests)
	for n, list := range byNode {
		ds := make([]digest.Digest, len(list))
		for i, at := range list {
			ds[i] = at.digest
		}
		requests.Go(func() error {
			states, err := l.cfg.Blobs.CopyStates(ctx, n.ID, ds)
			mu.Lock()
			defer mu.Unlock()
			l.failures[n.ID]++
			if err == nil {
				delete(l.failures, n.ID)
			}
			if n.Zone != self.Zone {
				l.crossZoneBytes += requestBytes + digestBytes*len(ds)
			}
			for i, at := range list {
				at.asked = append(at.asked, n)
				switch {
				case err != nil:
					at.hasSilent = true
				case states[i] == ring.CopyHeld:
					at.holders = append(at.holders, n)
				case states[i] == ring.CopyRefused:
					at.refusers = append(at.refusers, n)
					at.placement = l.topology.PlaceWithBucket(at.digest, at.placement.BucketZones, at.stateOf)
					hasNewHomes = true
				}
			}
			return nil
		})
	}
	_ = requests.Wait() // the goroutines return no errors
	return hasNewHomes
}

// Availability tells whether a blob can be pulled.
type Availability uint8

// The values of Availability. Of two values, the higher is the worse.
const (
	Available   Availability = iota // a live member or the bucket holds the blob
	Unwanted                        // no repository links the blob, so no member has to hold it
	Unproven                        // no copy was found, but a member that seems up did not answer
	Unavailable                     // no live member holds the blob, and some member or the bucket is down
	Lost                            // no member holds the blob
)

// availability combines the members' answers about a blob with its record in the metadata. A blob
// that is marked as lost cannot be pulled even if a copy has turned up.
func (t *topology) availability(at *location, use metadata.BlobUse) Availability {
	switch {
	case !use.IsWanted:
		return Unwanted
	case use.IsLost:
		return Lost
	case len(at.holders) > 0, at.isReadableInBucket:
		return Available
	case at.hasSilent:
		return Unproven
	case len(t.downZones) > 0, at.isSaved:
		return Unavailable
	}
	return Lost
}

// locateWanted returns the locations and uses of the wanted blobs among ds. It reads the uses again after the
// members have answered, so that a blob that was deleted meanwhile does not look lost.
func (l *locator) locateWanted(ctx context.Context, ds []digest.Digest) ([]location, []metadata.BlobUse, error) {
	uses, err := l.cfg.Catalog.BlobUses(ds)
	if err != nil {
		return nil, nil, err
	}
	var wanted []digest.Digest
	for i, d := range ds {
		if uses[i].IsWanted {
			wanted = append(wanted, d)
		}
	}
	locations, err := l.locate(ctx, wanted)
	if err == nil {
		uses, err = l.cfg.Catalog.BlobUses(wanted)
	}
	return locations, uses, err
}

// Check asks the members now, and returns the availability of each of ds. It does not depend on any
// node's counts.
func (c *Census) Check(ctx context.Context, ds []digest.Digest) (map[digest.Digest]Availability, error) {
	l := newLocator(&c.cfg, newTopology(c.cfg.Members.Ring()))
	found := make(map[digest.Digest]Availability, len(ds))
	for batch := range slices.Chunk(sortedSet(ds), batchSize) {
		locations, uses, err := l.locateWanted(ctx, batch)
		if err != nil {
			return nil, err
		}
		for _, d := range batch {
			found[d] = Unwanted
		}
		for i := range locations {
			d := locations[i].digest
			found[d] = l.topology.availability(&locations[i], uses[i])
			if found[d] == Lost && !uses[i].IsLost {
				c.OnDamaged(d) // the status must not stay ok until the next reconcile pass
			}
		}
	}
	return found, nil
}

// sortedSet returns a sorted copy of ds without duplicates.
func sortedSet(ds []digest.Digest) []digest.Digest {
	return slices.Compact(slices.Sorted(slices.Values(ds)))
}
