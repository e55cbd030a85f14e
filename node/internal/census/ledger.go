package census

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxEntries limits the blobs that a node tracks one by one, at about 250 bytes each.
const maxEntries = 20_000

// Tally is a number of blobs in some condition.
type Tally struct {
	Blobs int64     `json:"blobs"`
	Since time.Time `json:"since,omitzero"` // when the condition began for the first of them
}

func (t Tally) plus(o Tally) Tally {
	if t.Blobs == 0 || (o.Blobs > 0 && o.Since.Before(t.Since)) {
		t.Since = o.Since
	}
	t.Blobs += o.Blobs
	return t
}

// Counts are the numbers of blobs at risk. A blob may be in several of them.
type Counts struct {
	Short       int64 `json:"short,omitempty"`       // not lost, but not on every home, nor merely moving there
	OneZone     int64 `json:"oneZone,omitempty"`     // all live copies are in one zone, although the owners span two
	OneDomain   int64 `json:"oneDomain,omitempty"`   // all live copies are in one named failure domain, although the homes span two
	Unproven    int64 `json:"unproven,omitempty"`    // see Availability
	Unavailable int64 `json:"unavailable,omitempty"` // see Availability
	Lost        int64 `json:"lost,omitempty"`        // see Availability

	OnlyInBucket int64 `json:"onlyInBucket,omitempty"` // see admin.CopiesStatus

	// ShortSince and OneZoneSince are when the condition began for the first blob in the count.
	ShortSince   time.Time `json:"shortSince,omitzero"`
	OneZoneSince time.Time `json:"oneZoneSince,omitzero"`

	OnlyInZone map[string]Tally `json:"onlyInZone,omitempty"` // without a live copy outside a zone, by its name
	OnlyOnNode map[string]int64 `json:"onlyOnNode,omitempty"` // with a single live copy, by the holder's ID
}

func (c *Counts) add(o Counts) {
	c.addShort(Tally{o.Short, o.ShortSince})
	c.addOneZone(Tally{o.OneZone, o.OneZoneSince})
	c.OneDomain += o.OneDomain
	c.OnlyInBucket += o.OnlyInBucket
	c.Unproven, c.Unavailable, c.Lost = c.Unproven+o.Unproven, c.Unavailable+o.Unavailable, c.Lost+o.Lost
	for zone, t := range o.OnlyInZone {
		c.OnlyInZone[zone] = c.OnlyInZone[zone].plus(t)
	}
	for id, n := range o.OnlyOnNode {
		c.OnlyOnNode[id] += n
	}
}

func (c *Counts) addShort(t Tally) {
	t = t.plus(Tally{c.Short, c.ShortSince})
	c.Short = t.Blobs
	c.ShortSince = t.Since
}

func (c *Counts) addOneZone(t Tally) {
	t = t.plus(Tally{c.OneZone, c.OneZoneSince})
	c.OneZone = t.Blobs
	c.OneZoneSince = t.Since
}

func (c *Counts) addEntry(e entry) {
	one := Tally{1, e.since}
	switch e.availability {
	case Unproven:
		c.Unproven++
	case Unavailable:
		c.Unavailable++
	case Lost:
		c.Lost++
	}
	if e.isShort {
		c.addShort(one)
	}
	if e.isOneZone {
		c.addOneZone(one)
	}
	if e.isOneDomain {
		c.OneDomain++
	}
	if e.isOnlyInBucket {
		c.OnlyInBucket++
	}
	if e.onlyZone != "" {
		c.OnlyInZone[e.onlyZone] = c.OnlyInZone[e.onlyZone].plus(one)
	}
	if e.onlyNode != "" {
		c.OnlyOnNode[e.onlyNode]++
	}
}

func newCounts() Counts {
	return Counts{OnlyInZone: map[string]Tally{}, OnlyOnNode: map[string]int64{}}
}

// risk describes the problems of one blob. The zero value means that it has none.
type risk struct {
	onlyZone, onlyNode string // see Counts
	availability       Availability
	isShort, isOneZone bool
	isOneDomain        bool
	isOnlyInBucket     bool
	// isAwaited is set if a copy may arrive at any moment, or a member must be asked again.
	isAwaited bool
	// dependsOnRoster is set if a member that owns nothing may change the result by going down,
	// returning, joining or leaving.
	dependsOnRoster bool
}

// standInWindow is how long after a push a copy may still be in transit to a node that stands in for
// an owner that is down.
const standInWindow = 10 * time.Minute

// assessRisk returns the risk of a blob.
func (t *topology) assessRisk(at *location, use metadata.BlobUse, now time.Time) risk {
	r := risk{availability: t.availability(at, use)}
	if r.availability == Unwanted {
		return risk{}
	}
	isDown := func(n ring.Node) bool { return n.Down }
	switch {
	case len(at.holders) > 0 && t.isMultiZone && !spansZones(at.holders):
		r.onlyZone, r.isOneZone = at.holders[0].Zone, spansZones(at.owners)
	case r.availability == Unavailable && t.isMultiZone && len(at.placement.BucketZones) == 1 && !slices.ContainsFunc(at.placement.Homes, isDown):
		r.onlyZone = at.placement.BucketZones[0]
	case r.availability == Unavailable && t.isMultiZone && len(t.downZones) == 1:
		r.onlyZone = t.downZones[0]
	}
	if len(at.holders) == 1 && t.isMultiNode {
		r.onlyNode = at.holders[0].ID // "" for the bucket
	}
	r.isOneDomain = len(at.holders) > 0 && at.holders[0].Domain != "" && !ring.SpansDomains(at.holders) && ring.SpansDomains(at.owners)
	hasWeightlessHolder := slices.ContainsFunc(at.holders, func(n ring.Node) bool { return n.Weight == 0 })
	if at.isComplete() && !r.isOneZone && !r.isOneDomain && !hasWeightlessHolder {
		return r
	}
	r.isShort = r.availability != Lost && at.isShort()
	r.isOnlyInBucket = at.isReadableInBucket && len(at.holders) == len(at.placement.BucketZones)
	r.dependsOnRoster = len(at.holders) == 0 || hasWeightlessHolder
	liveOwnerLacks := slices.ContainsFunc(at.owners, func(n ring.Node) bool { return !n.Down && !containsNode(at.holders, n.ID) })
	r.isAwaited = !use.IsLost && (liveOwnerLacks || at.hasSilent || now.Sub(use.LinkedAt) < standInWindow)
	return r
}

// entry is a blob at risk.
type entry struct {
	risk
	since time.Time // when the blob came to be at risk or, if onlyZone is set, to be only there
	due   time.Time // when to check it again
	scan  uint64    // the value of ledger.scan at its last check
}

// overflow sums the blobs for which a ledger had no room. They cannot be checked one by one, so the
// sum stays until the next scan ends, and a blob that is pushed again counts twice.
type overflow struct {
	Counts
	hasBlobs, isAwaited, dependsOnRoster bool
}

func (o *overflow) addEntry(e entry) {
	o.Counts.addEntry(e)
	o.hasBlobs, o.isAwaited, o.dependsOnRoster = true, o.isAwaited || e.isAwaited, o.dependsOnRoster || e.dependsOnRoster
}

// ledger holds the blobs at risk whose reporter is this node. A scan updates it in place, so that
// the counts do not drop to zero meanwhile.
type ledger struct {
	limit    int
	entries  map[digest.Digest]entry
	overflow overflow
	scan     uint64   // number of the latest scan
	scanned  overflow // replaces overflow when that scan ends
}

func newLedger(limit int) ledger {
	return ledger{limit: limit, entries: map[digest.Digest]entry{}, overflow: overflow{Counts: newCounts()}, scanned: overflow{Counts: newCounts()}}
}

// Delays before a blob at risk is checked again. An awaited blob waits for a quarter of the time for
// which it has been at risk, within the first two.
const (
	minRecheckDelay  = time.Second
	maxRecheckDelay  = 10 * time.Second
	idleRecheckDelay = 10 * time.Minute
)

// recordRisk stores r as the risk of blob d, and reports whether it differs from the previous risk. since is
// used as the start time only if the risk is new. fromScan is true if the running scan found the blob.
func (l *ledger) recordRisk(d digest.Digest, r risk, since, now time.Time, fromScan bool) (changed bool) {
	old, isKnown := l.entries[d]
	delete(l.entries, d)
	if r == (risk{}) {
		return isKnown
	}
	e := entry{risk: r, since: since, due: now.Add(idleRecheckDelay), scan: l.scan}
	if isKnown && (r.onlyZone == "" || r.onlyZone == old.onlyZone) {
		e.since = old.since
	}
	room := l.limit / 2 // blobs that will stay as they are leave room for those that will change
	if r.isAwaited {
		e.due = now.Add(min(max(now.Sub(e.since)/4, minRecheckDelay), maxRecheckDelay))
		room = l.limit
	}
	if len(l.entries) < room {
		l.entries[d] = e
		return r != old.risk
	}
	l.scanned.addEntry(e)
	if isKnown || !fromScan { // otherwise the previous scan has put it there
		l.overflow.addEntry(e)
	}
	return true
}

func (l *ledger) beginScan() { l.scan, l.scanned = l.scan+1, overflow{Counts: newCounts()} }

// finishScan drops the blobs that the scan did not find: they are deleted, or have another reporter.
func (l *ledger) finishScan() {
	maps.DeleteFunc(l.entries, func(_ digest.Digest, e entry) bool { return e.scan != l.scan })
	l.overflow, l.scanned = l.scanned, overflow{Counts: newCounts()}
}

func (l *ledger) counts() Counts {
	c := newCounts()
	c.add(l.overflow.Counts)
	for _, e := range l.entries {
		c.addEntry(e)
	}
	return c
}

func (l *ledger) dependsOnRoster() bool {
	for _, e := range l.entries {
		if e.dependsOnRoster {
			return true
		}
	}
	return l.overflow.dependsOnRoster || l.scanned.dependsOnRoster
}

// pickDue returns up to n blobs that are due for a recheck by the given time. Blobs whose state is expected
// to change (isAwaited) come first, and within each class the longest overdue.
func (l *ledger) pickDue(by time.Time, n int) []digest.Digest {
	type candidate struct {
		digest digest.Digest
		rank   int
		due    time.Time
	}
	var all []candidate
	for d, e := range l.entries {
		switch {
		case e.due.After(by):
		case e.isAwaited:
			all = append(all, candidate{d, 0, e.due})
		default:
			all = append(all, candidate{d, 1, e.due})
		}
	}
	slices.SortFunc(all, func(a, b candidate) int { return cmp.Or(a.rank-b.rank, a.due.Compare(b.due)) })
	ds := make([]digest.Digest, min(n, len(all)))
	for i := range ds {
		ds[i] = all[i].digest
	}
	return ds
}
