package mesh

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Health is what the last pass of one node saw, and what it has done since.
// Each wanted blob is counted at one node, so that sums hold for the mesh.
type Health struct {
	At         time.Time `json:"at"`         // when all was seen; the zero time: never yet
	Membership string    `json:"membership"` // fingerprint of the ring it was seen under

	Blobs int64 `json:"blobs"` // wanted blobs that this node counts
	Short int64 `json:"short"` // of these, how many have fewer copies at live owners than they should
	// ShortOnes are the short ones, unless there are more than maxShort.
	ShortOnes []digest.Digest `json:"shortOnes,omitempty"`

	OneZone int64 `json:"oneZone"` // have several such copies, all in one zone, and owners in two
	Lost    int64 `json:"lost"`    // are recorded as lost

	HeldBlobs  int64 `json:"heldBlobs"` // copies here
	HeldBytes  int64 `json:"heldBytes"`
	CacheBlobs int64 `json:"cacheBlobs"` // of these, copies that need not be here
	CacheBytes int64 `json:"cacheBytes"`
	Unkept     int64 `json:"unkept"` // wanted blobs that this node lacks and is to hold since its zone pins them
	// UnkeptAt are the ids of the nodes that lack such blobs; only a sum has them.
	UnkeptAt []string `json:"-"`

	Synced   bool  `json:"synced"`   // the metadata was proven current before the look
	Owns     bool  `json:"owns"`     // whether this node owns blobs; else OnlyHere is counted
	Leaves   bool  `json:"leaves"`   // this node was being drained throughout
	OnlyHere int64 `json:"onlyHere"` // blobs held here that would be missed if this node left, see missed

	BytesToMove int64         `json:"bytesToMove"` // for the copies that this node is to make
	TimeToGo    time.Duration `json:"timeToGo"`    // for these, in nanoseconds
	Pace        int64         `json:"pace"`        // bytes a second: as copies were made in the pass, or else may be
	// ShortBytes is BytesToMove without the copies for pins and those that failed, and
	// ShortTime how long these bytes take.
	ShortBytes int64         `json:"shortBytes,omitempty"`
	ShortTime  time.Duration `json:"shortTime,omitempty"`

	Dropped  int64 `json:"dropped"`  // garbage
	Evicted  int64 `json:"evicted"`  // copies that took too much space
	Repaired int64 `json:"repaired"` // blobs of which no copy is missing any more
	Failed   int64 `json:"failed"`   // blobs of which they could not be made

	// ZoneRate is the node's own setting of what its zone takes from each other
	// one, in bytes a second; 0 is no limit. A sum has none.
	ZoneRate int64 `json:"zoneRate,omitempty"`
	// Inflow is how many bytes of blobs arrive a second from outside the zone now.
	Inflow int64 `json:"inflow,omitempty"`
	// Received is what came here from other zones since the start, in order.
	Received []Traffic `json:"received,omitempty"`
	// Saved is what did not have to, since deltas did, and Deltas how many layers came so.
	Saved  []Traffic     `json:"saved,omitempty"`
	Deltas []DeltaResult `json:"deltas,omitempty"`
}

// add adds the figures of another node.
func (h *Health) add(o Health) {
	if h.At.IsZero() || o.At.Before(h.At) {
		h.At = o.At
	}
	if h.Membership != o.Membership {
		h.Membership = ""
	}
	h.Owns = h.Owns || o.Owns
	h.Leaves = h.Leaves || o.Leaves
	h.Synced = h.Synced && o.Synced
	h.TimeToGo, h.ShortTime = max(h.TimeToGo, o.TimeToGo), max(h.ShortTime, o.ShortTime)
	h.ZoneRate = 0
	h.Received = addTraffic(h.Received, o.Received)
	h.Saved, h.Deltas = addTraffic(h.Saved, o.Saved), addDeltaResults(h.Deltas, o.Deltas)
	h.ShortOnes = slices.Concat(h.ShortOnes, o.ShortOnes)
	for _, f := range []struct {
		to   *int64
		from int64
	}{
		{&h.Blobs, o.Blobs}, {&h.Short, o.Short}, {&h.OneZone, o.OneZone}, {&h.Lost, o.Lost},
		{&h.HeldBlobs, o.HeldBlobs}, {&h.HeldBytes, o.HeldBytes},
		{&h.CacheBlobs, o.CacheBlobs}, {&h.CacheBytes, o.CacheBytes},
		{&h.Unkept, o.Unkept}, {&h.OnlyHere, o.OnlyHere}, {&h.BytesToMove, o.BytesToMove}, {&h.Pace, o.Pace},
		{&h.Inflow, o.Inflow}, {&h.ShortBytes, o.ShortBytes}, {&h.Dropped, o.Dropped}, {&h.Evicted, o.Evicted},
		{&h.Repaired, o.Repaired}, {&h.Failed, o.Failed},
	} {
		*f.to += f.from
	}
}

// addToHealth adds v to the figures of the pass.
func (p *reconcilePass) addToHealth(v *blobState) {
	h := &p.health
	if v.held {
		h.HeldBlobs++
		h.HeldBytes += v.size
		if v.isSurplus() {
			h.CacheBlobs++
			h.CacheBytes += v.size
		}
	}
	if v.refState == refWanted && v.isOwnedOnlyForPin() && !v.held {
		h.Unkept++
		p.b.missingPins.add(v.digest)
	}
	if p.needsHandover(v) {
		h.OnlyHere++
		if v.refState == refWanted {
			p.recordLackingOwners(v)
		}
	}
	if v.refState == refWanted && v.isReporter {
		p.countReplication(v)
	}
}

// pushLinkWindow is how long a push may take from a blob's being placed to its being
// named. Both are steps of one request.
const pushLinkWindow = 5 * time.Minute

// mayBeLinkedSoon reports whether a push may be about to name v.
func (p *reconcilePass) mayBeLinkedSoon(v *blobState) bool {
	return v.held && v.refState == refNone && time.Since(v.lastUsed) < pushLinkWindow
}

// needsHandover reports whether copies of v would be missing if this node left, which
// the ring has own none: not every owner said that it has one, or this node is
// the one to keep it for its zone. Of what a push is about to name nobody makes
// copies, so one other must do, as it does for what is cached.
func (p *reconcilePass) needsHandover(v *blobState) bool {
	if p.ownsBlobs || !v.held {
		return false
	}
	if v.refState.isMirrorOnly() {
		return p.health.Leaves && len(v.holders) == 0
	}
	if v.isOwnedOnlyForPin() {
		return true
	}
	copies, _ := p.countCopies(v, v.owners)
	if v.refState == refNone {
		return p.mayBeLinkedSoon(v) && copies == 0
	}
	return copies == 0 || copies < len(v.owners)
}

// countReplication counts v for the whole mesh.
func (p *reconcilePass) countReplication(v *blobState) {
	h := &p.health
	h.Blobs++
	owners := v.owners[:v.ringOwners]
	copies, zones := p.countCopies(v, owners)
	switch {
	case v.lost:
		h.Lost++
	case copies < len(owners):
		if h.Short++; h.Short <= maxRecheckedShort {
			h.ShortOnes = append(h.ShortOnes, v.digest)
		} else {
			h.ShortOnes = nil
		}
	}
	if copies > 1 && zones == 1 && countZones(owners) > 1 {
		h.OneZone++
	}
	if v.held {
		p.recordLackingOwners(v)
	}
}

// recordLackingOwners notes that the owners of v that lack it are to hear of that.
func (p *reconcilePass) recordLackingOwners(v *blobState) {
	for _, id := range v.ownersWithoutCopy() {
		p.lackingOwners[id] = true
	}
}

// countCopies returns how many of some owners hold v, as far as they said so, and in
// how many zones these lie.
func (p *reconcilePass) countCopies(v *blobState, owners []ring.Node) (copies, zones int) {
	holders := slices.DeleteFunc(slices.Clone(owners), func(n ring.Node) bool {
		return !slices.Contains(v.holders, n.ID) && !(v.held && n.ID == p.b.id)
	})
	return len(holders), countZones(holders)
}

func countZones(nodes []ring.Node) int {
	n := 0
	for i := range nodes {
		if !slices.ContainsFunc(nodes[:i], func(o ring.Node) bool { return o.Zone == nodes[i].Zone }) {
			n++
		}
	}
	return n
}

// healthReport is the figures that others see; the zero value has none.
type healthReport struct {
	mu            sync.Mutex
	last          Health
	repairingPass *reconcilePass // that makes copies now, or nil
}

// updateHealth changes the figures of the pass and shows them.
func (p *reconcilePass) updateHealth(change func(h *Health)) {
	r := &p.b.health
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&p.health)
	r.last = p.currentHealth()
}

// currentHealth returns the figures of the pass as they are now: bytes that have arrived of a
// blob are not missing any more, and the others take as long as those did. The caller
// holds report.mu.
func (p *reconcilePass) currentHealth() Health {
	h := p.health
	all, pinned := p.receivedRepairBytes()
	h.BytesToMove, h.ShortBytes = max(h.BytesToMove-all, 0), max(h.ShortBytes-(all-pinned), 0)
	perByte := float64(time.Second) / float64(p.b.repairLimiter.Limit())
	if moved := p.initialBytesToMove - h.BytesToMove; moved > 0 {
		perByte = float64(time.Since(p.repairStart)) / float64(moved)
	}
	h.TimeToGo = time.Duration(perByte * float64(h.BytesToMove))
	h.ShortTime = time.Duration(perByte * float64(h.ShortBytes))
	h.Pace = int64(float64(time.Second) / perByte)
	return h
}

// receivedRepairBytes returns how much is here of the blobs that the repairs copy to this node, and of
// those that they copy for pins.
func (p *reconcilePass) receivedRepairBytes() (all, pinned int64) {
	if len(p.incoming) == 0 {
		return 0, 0
	}
	for _, t := range p.b.Transfers() {
		r, comes := p.incoming[t.Digest]
		if comes {
			all += t.Received
		}
		if r.forPin {
			pinned += t.Received
		}
	}
	return all, pinned
}

// setRepairingPass notes that p makes copies, or nil that none does.
func (r *healthReport) setRepairingPass(p *reconcilePass) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.repairingPass = p
}

// Health returns what this node's last pass saw, and what came here until now and
// may come.
func (b *Blobs) Health() Health {
	unkept, all := b.recountMissingPins()
	b.health.mu.Lock()
	defer b.health.mu.Unlock()
	if p := b.health.repairingPass; p != nil { // the time since the last copy counts too
		b.health.last = p.currentHealth()
	}
	h := b.health.last
	if all || unkept > h.Unkept {
		h.Unkept = unkept
	}
	h.ZoneRate, h.Inflow = b.linkLimits.perSecond, b.inbound.remoteRate()
	h.Received, _ = b.Traffic()
	h.Deltas, h.Saved = b.Deltas()
	return h
}

// HealthOf returns what a member's last pass saw.
func (b *Blobs) HealthOf(ctx context.Context, node string) (h Health, err error) {
	if node == b.id {
		return b.Health(), nil
	}
	err = b.callPeerJSON(ctx, statusTimeout, node, "/blobs/health", nil, &h)
	return h, err
}

// statusTimeout is how long the members are given to tell their health, or what
// they receive.
const statusTimeout = 2 * time.Second

// MeshHealth adds up what the members' last passes saw. Its time is that of the
// oldest, its membership "" where they saw different ones. Members that have no
// figures, or do not tell them, are silent: the sum lacks theirs.
func (b *Blobs) MeshHealth(ctx context.Context) (sum Health, silent []string) {
	asking, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	nodes := b.members.Ring().Nodes()
	all := make([]Health, len(nodes))
	b.forEachLiveNode(nodes, func(i int, node string) {
		if h, err := b.HealthOf(asking, node); err == nil {
			all[i] = h
		}
	})
	for i, h := range all {
		switch {
		case h.At.IsZero():
			silent = append(silent, nodes[i].ID)
		case sum.At.IsZero():
			sum = h
		default:
			sum.add(h)
		}
		if !h.At.IsZero() && h.Unkept > 0 {
			sum.UnkeptAt = append(sum.UnkeptAt, nodes[i].ID)
		}
	}
	b.recheckShortBlobs(ctx, &sum)
	return sum, silent
}

// maxRecheckedShort bounds the blobs with too few copies that are looked at again for each sum.
const maxRecheckedShort = 32

// recheckShortBlobs takes blobs out of h.Short that have all their copies by now, or that nothing
// names any more: the passes that counted them may be minutes old. Where there are
// many it leaves the figure, and h.ShortOnes empty.
func (b *Blobs) recheckShortBlobs(ctx context.Context, h *Health) {
	if h.Short != int64(len(h.ShortOnes)) || h.Short > maxRecheckedShort {
		h.ShortOnes = nil
		return
	}
	if h.Short == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	where, err := b.Where(ctx, h.ShortOnes)
	if err != nil {
		return
	}
	named, err := b.names.Referenced(h.ShortOnes)
	if err != nil {
		return
	}
	r, short := b.members.Ring(), []digest.Digest(nil)
	for i, d := range h.ShortOnes {
		if named[i] && slices.ContainsFunc(r.Owners(d), func(n ring.Node) bool { return !slices.Contains(where.Holders[d], n.ID) }) {
			short = append(short, d)
		}
	}
	h.ShortOnes, h.Short = short, int64(len(short))
}

func (b *Blobs) serveHealth(w http.ResponseWriter, _ *http.Request) error {
	return b.writeJSON(w, b.Health())
}
