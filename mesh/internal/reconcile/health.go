package reconcile

import (
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Health holds the findings of one node's last reconcile pass, and the work done since. Each wanted
// blob is counted by exactly one node, so the sum over all nodes describes the mesh.
type Health struct {
	At         time.Time `json:"at"`         // when the scan finished; zero before the first one
	Membership string    `json:"membership"` // fingerprint of the ring during the scan

	Blobs int64 `json:"blobs"` // wanted blobs that this node counts
	Short int64 `json:"short"` // counted blobs that lack a copy on a live home, and are not merely moving there
	// ShortOnes lists the blobs counted in Short. It is empty if there are more than
	// MaxRecheckedShort.
	ShortOnes []digest.Digest `json:"shortOnes,omitempty"`

	OneZone int64 `json:"oneZone"` // counted blobs whose copies are all in one zone, although the owners span two
	Lost    int64 `json:"lost"`    // counted blobs that are recorded as lost

	HeldBlobs  int64 `json:"heldBlobs"` // copies on this node
	HeldBytes  int64 `json:"heldBytes"`
	CacheBlobs int64 `json:"cacheBlobs"` // copies on this node that it is not required to keep
	CacheBytes int64 `json:"cacheBytes"`
	Unkept     int64 `json:"unkept"` // pinned blobs that this node must keep for its zone, but lacks
	// UnkeptAt lists the IDs of the nodes whose Unkept is not 0. It is set only in a sum.
	UnkeptAt []string `json:"-"`

	Synced   bool  `json:"synced"`   // the metadata was confirmed current before the scan
	Owns     bool  `json:"owns"`     // this node owns blobs; only if it does not is OnlyHere counted
	Leaves   bool  `json:"leaves"`   // this node was draining during the whole pass
	OnlyHere int64 `json:"onlyHere"` // blobs that must be handed over before this node can leave
	// Awaited names the members for which the blobs in OnlyHere wait. Only this node's own Health has it.
	Awaited AwaitedMembers `json:"-"`

	BytesToMove int64         `json:"bytesToMove"` // bytes of the copies that this node still has to make
	TimeToGo    time.Duration `json:"timeToGo"`    // estimated time for BytesToMove, in nanoseconds
	Pace        int64         `json:"pace"`        // bytes per second: measured in the pass, or else the repair rate
	// ShortBytes is BytesToMove without copies for pins and without failed copies. ShortTime is the
	// estimated time for these bytes.
	ShortBytes int64         `json:"shortBytes,omitempty"`
	ShortTime  time.Duration `json:"shortTime,omitempty"`

	Dropped  int64 `json:"dropped"`  // copies deleted as garbage
	Evicted  int64 `json:"evicted"`  // copies deleted to free cache space
	Repaired int64 `json:"repaired"` // blobs whose missing copies were made
	Failed   int64 `json:"failed"`   // blobs whose missing copies could not be made

	// ZoneRate is this node's setting of BlobsConfig.ZoneRate, in bytes per second; 0 means no
	// limit. It is 0 in a sum.
	ZoneRate int64 `json:"zoneRate,omitempty"`
	// Inflow is the current rate of blob bytes from outside the zone, per second.
	Inflow int64 `json:"inflow,omitempty"`
	// Received is the traffic from other zones since this node started, sorted by route.
	Received []link.Traffic `json:"received,omitempty"`
	// Saved is the traffic that deltas avoided. Deltas counts the received layers by outcome.
	Saved  []link.Traffic       `json:"saved,omitempty"`
	Deltas []deltas.DeltaResult `json:"deltas,omitempty"`
}

// AwaitedMembers holds the IDs of the members that lack copies, by the reason.
type AwaitedMembers struct {
	Copying []string // they have room
	Full    []string // they have none, and no node can stand in
	Silent  []string // they are down, or did not answer
	Bucket  bool     // the bucket has not confirmed a blob
}

// addOwnersOf adds the members that keep this node from giving up its copy of v.
func (a *AwaitedMembers) addOwnersOf(v *blobState) {
	awaited := v.owners
	if v.isNeededHere {
		awaited = slices.Concat(awaited, v.placement.Refusing)
	}
	for _, n := range awaited {
		list := &a.Silent
		switch {
		case slices.Contains(v.holders, n.ID):
			continue
		case slices.Contains(v.refusers, n.ID):
			list = &a.Full
		case slices.Contains(v.nonHolders, n.ID):
			list = &a.Copying
		}
		if !slices.Contains(*list, n.ID) {
			*list = append(*list, n.ID)
		}
	}
}

// MaxRecheckedShort limits the under-replicated blobs that each call of MeshHealth checks again.
const MaxRecheckedShort = 32

// addToHealth counts v in the pass's health figures.
func (p *pass) addToHealth(v *blobState) {
	h := &p.health
	if v.held {
		h.HeldBlobs++
		h.HeldBytes += v.size
		if v.isSurplus() {
			h.CacheBlobs++
			h.CacheBytes += v.size
		}
	}
	if v.refState == refWanted && v.isOwnedOnlyForPin && !v.held {
		h.Unkept++
		p.missingPins.add(v.digest)
	}
	if p.needsHandover(v) {
		h.OnlyHere++
		h.Awaited.addOwnersOf(v)
		if v.reliesOnBucket() && p.isConfirmedByOwners(v) {
			h.Awaited.Bucket = true
		}
		if v.refState == refWanted {
			p.recordLackingOwners(v)
		}
	}
	if v.refState == refWanted && v.isReporter {
		p.countReplication(v)
	}
}

// pushLinkWindow is how long a push may take from replicating a blob to referencing it in the
// metadata. Both are steps of one request.
const pushLinkWindow = 5 * time.Minute

// mayBeLinkedSoon reports whether v is unreferenced, but so recently used that a push may be about
// to reference it.
func (p *pass) mayBeLinkedSoon(v *blobState) bool {
	return v.held && v.refState == refNone && time.Since(v.lastUsed) < pushLinkWindow
}

// needsHandover reports whether this node, if it owns no blobs, must pass v on before it leaves. That is the
// case until its copy is dispensable. One other copy is
// enough for a mirrored blob and for a blob that a push is about to reference, because no repair adds more.
func (p *pass) needsHandover(v *blobState) bool {
	if p.ownsBlobs || !v.held {
		return false
	}
	if v.refState.isMirrorOnly() {
		return p.health.Leaves && len(v.holders) == 0 && !v.isConfirmedInBucket
	}
	if v.isOwnedOnlyForPin {
		return true
	}
	if v.refState == refNone {
		copies, _ := p.countCopies(v, v.owners)
		return p.mayBeLinkedSoon(v) && copies == 0
	}
	if !p.health.Leaves { // only a drain is worth a request to the bucket for each blob
		return !p.isConfirmedByOwners(v)
	}
	return !p.isDispensable(v)
}

// countReplication counts v in the mesh-wide figures: as lost, short of copies, or stored in only
// one zone.
func (p *pass) countReplication(v *blobState) {
	h := &p.health
	h.Blobs++
	copies, zones := p.countCopies(v, v.placement.Homes)
	switch {
	case v.lost:
		h.Lost++
	case p.isShort(v):
		h.Short++
		if h.Short <= MaxRecheckedShort {
			h.ShortOnes = append(h.ShortOnes, v.digest)
		} else {
			h.ShortOnes = nil
		}
	}
	if copies > 1 && zones == 1 && countZones(append(slices.Clip(v.placement.Homes), v.placement.Refusing...)) > 1 {
		h.OneZone++
	}
	if v.held {
		p.recordLackingOwners(v)
	}
}

// isShort reports whether v lacks a copy, and is not merely moving to a new home.
func (p *pass) isShort(v *blobState) bool {
	stateOf := p.copyStates(v)
	if v.placement.IsComplete(stateOf) {
		return false
	}
	holders := slices.DeleteFunc(p.ring.Nodes(), func(n ring.Node) bool { return n.Down || stateOf(n) != ring.CopyHeld })
	return !v.placement.IsAsSafeOn(append(holders, v.placement.BucketCopies()...))
}

// recordLackingOwners queues a nudge for each owner that lacks v, and meanwhile for the full ones, which fill their stand-ins.
func (p *pass) recordLackingOwners(v *blobState) {
	for _, id := range v.ownersWithoutCopy() {
		p.lackingOwners[id] = true
		for _, n := range v.placement.Refusing {
			p.lackingOwners[n.ID] = true
		}
	}
}

// countCopies returns how many of the given owners are known to hold v, and in how many zones they
// are.
func (p *pass) countCopies(v *blobState, owners []ring.Node) (copies, zones int) {
	holders := append(make([]ring.Node, 0, 8), owners...) // on the stack, because a pass calls this for most blobs
	holders = slices.DeleteFunc(holders, func(n ring.Node) bool {
		return !slices.Contains(v.holders, n.ID) && !(v.held && n.ID == p.self.ID)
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

// healthReport holds the figures that Health returns. The zero value has none.
type healthReport struct {
	mu            sync.Mutex
	last          Health
	repairingPass *pass // the pass that is running repairs, or nil
}

// updateHealth applies change to the pass's figures, and publishes them.
func (p *pass) updateHealth(change func(h *Health)) {
	r := &p.report
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&p.health)
	r.last = p.currentHealth()
}

// currentHealth returns the pass's figures, adjusted for running repairs: bytes already received no
// longer count as missing, and their rate gives the time estimates. The caller holds report.mu.
func (p *pass) currentHealth() Health {
	h := p.health
	all, pinned := p.receivedRepairBytes()
	h.BytesToMove, h.ShortBytes = max(h.BytesToMove-all, 0), max(h.ShortBytes-(all-pinned), 0)
	perByte := float64(time.Second) / float64(p.repairRate)
	if moved := p.initialBytesToMove - h.BytesToMove; moved > 0 {
		perByte = float64(time.Since(p.repairStart)) / float64(moved)
	}
	h.TimeToGo = time.Duration(perByte * float64(h.BytesToMove))
	h.ShortTime = time.Duration(perByte * float64(h.ShortBytes))
	h.Pace = int64(float64(time.Second) / perByte)
	return h
}

// receivedRepairBytes returns the bytes received so far by running repairs to this node, in total
// and for pins only.
func (p *pass) receivedRepairBytes() (all, pinned int64) {
	if len(p.incoming) == 0 {
		return 0, 0
	}
	for _, t := range p.copier.Transfers() {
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

// setRepairingPass records the pass that is running repairs; nil means that none is.
func (r *healthReport) setRepairingPass(p *pass) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.repairingPass = p
}

// Health returns the findings of the last pass, with current figures for repairs and pins. It has none for traffic.
func (rc *Reconciler) Health() Health {
	unkept, all := rc.recountMissingPins()
	rc.report.mu.Lock()
	defer rc.report.mu.Unlock()
	if p := rc.report.repairingPass; p != nil { // the estimates must include the time since the last finished copy
		rc.report.last = p.currentHealth()
	}
	h := rc.report.last
	if all || unkept > h.Unkept {
		h.Unkept = unkept
	}
	return h
}
