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

// Health holds the findings of one node's last reconcile pass, and the work done since. Each wanted
// blob is counted by exactly one node, so the sum over all nodes describes the mesh.
type Health struct {
	At         time.Time `json:"at"`         // when the scan finished; zero before the first one
	Membership string    `json:"membership"` // fingerprint of the ring during the scan

	Blobs int64 `json:"blobs"` // wanted blobs that this node counts
	Short int64 `json:"short"` // counted blobs that lack a copy on a live owner
	// ShortOnes lists the blobs counted in Short. It is empty if there are more than
	// maxRecheckedShort.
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
	Received []Traffic `json:"received,omitempty"`
	// Saved is the traffic that deltas avoided. Deltas counts the received layers by outcome.
	Saved  []Traffic     `json:"saved,omitempty"`
	Deltas []DeltaResult `json:"deltas,omitempty"`
}

// add merges another node's figures into h.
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

// addToHealth counts v in the pass's health figures.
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
	if v.refState == refWanted && v.isOwnedOnlyForPin && !v.held {
		h.Unkept++
		p.missingPins.add(v.digest)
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

// pushLinkWindow is how long a push may take from replicating a blob to referencing it in the
// metadata. Both are steps of one request.
const pushLinkWindow = 5 * time.Minute

// mayBeLinkedSoon reports whether v is unreferenced, but so recently used that a push may be about
// to reference it.
func (p *reconcilePass) mayBeLinkedSoon(v *blobState) bool {
	return v.held && v.refState == refNone && time.Since(v.lastUsed) < pushLinkWindow
}

// needsHandover reports whether this node, if it owns no blobs, must pass v on before it leaves. That is the
// case if an owner has not reported a copy, or if this node keeps the blob for a pin. One other copy is
// enough for a mirrored blob and for a blob that a push is about to reference, because no repair adds more.
func (p *reconcilePass) needsHandover(v *blobState) bool {
	if p.ownsBlobs || !v.held {
		return false
	}
	if v.refState.isMirrorOnly() {
		return p.health.Leaves && len(v.holders) == 0
	}
	if v.isOwnedOnlyForPin {
		return true
	}
	copies, _ := p.countCopies(v, v.owners)
	if v.refState == refNone {
		return p.mayBeLinkedSoon(v) && copies == 0
	}
	return copies == 0 || copies < len(v.owners)
}

// countReplication counts v in the mesh-wide figures: as lost, short of copies, or stored in only
// one zone.
func (p *reconcilePass) countReplication(v *blobState) {
	h := &p.health
	h.Blobs++
	owners := v.owners[:v.ringOwners]
	copies, zones := p.countCopies(v, owners)
	switch {
	case v.lost:
		h.Lost++
	case copies < len(owners):
		h.Short++
		if h.Short <= maxRecheckedShort {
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

// recordLackingOwners queues a nudge for each owner that lacks v.
func (p *reconcilePass) recordLackingOwners(v *blobState) {
	for _, id := range v.ownersWithoutCopy() {
		p.lackingOwners[id] = true
	}
}

// countCopies returns how many of the given owners are known to hold v, and in how many zones they
// are.
func (p *reconcilePass) countCopies(v *blobState, owners []ring.Node) (copies, zones int) {
	holders := append(make([]ring.Node, 0, 8), owners...) // on the stack, because a pass calls this for most blobs
	holders = slices.DeleteFunc(holders, func(n ring.Node) bool {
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

// healthReport holds the figures that Health returns. The zero value has none.
type healthReport struct {
	mu            sync.Mutex
	last          Health
	repairingPass *reconcilePass // the pass that is running repairs, or nil
}

// updateHealth applies change to the pass's figures, and publishes them.
func (p *reconcilePass) updateHealth(change func(h *Health)) {
	r := &p.report
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&p.health)
	r.last = p.currentHealth()
}

// currentHealth returns the pass's figures, adjusted for running repairs: bytes already received no
// longer count as missing, and their rate gives the time estimates. The caller holds report.mu.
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

// receivedRepairBytes returns the bytes received so far by running repairs to this node, in total
// and for pins only.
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

// setRepairingPass records the pass that is running repairs; nil means that none is.
func (r *healthReport) setRepairingPass(p *reconcilePass) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.repairingPass = p
}

// Health returns the findings of this node's last pass, with current figures for repairs, pins and
// traffic.
func (b *Blobs) Health() Health { return b.reconciler.reportHealth() }

func (rc *reconciler) reportHealth() Health {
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
	h.ZoneRate, h.Inflow = rc.b.linkLimits.perSecond, rc.b.inbound.remoteRate()
	h.Received, _ = rc.b.Traffic()
	h.Deltas, h.Saved = rc.b.Deltas()
	return h
}

// HealthOf returns the result of Health on the given member.
func (b *Blobs) HealthOf(ctx context.Context, node string) (h Health, err error) {
	if node == b.id {
		return b.Health(), nil
	}
	err = b.callPeerJSON(ctx, statusTimeout, node, "/blobs/health", nil, &h)
	return h, err
}

// statusTimeout is how long a member may take to report its health or its transfers.
const statusTimeout = 2 * time.Second

// MeshHealth returns the sum of all members' Health. At is that of the oldest pass, and Membership
// is "" if the passes saw different memberships. silent lists the members that are missing from the
// sum, because they have no figures or did not answer.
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
	b.recheckUnderReplicated(ctx, &sum)
	return sum, silent
}

// maxRecheckedShort limits the under-replicated blobs that each call of MeshHealth checks again.
const maxRecheckedShort = 32

// recheckUnderReplicated removes blobs that are now fully replicated or unreferenced from h.Short and
// h.ShortOnes, because the passes that counted them as under-replicated may be minutes old. If there are too
// many to check, it keeps the count and clears h.ShortOnes.
func (b *Blobs) recheckUnderReplicated(ctx context.Context, h *Health) {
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
	r := b.members.Ring()
	short := []digest.Digest(nil)
	for i, d := range h.ShortOnes {
		if named[i] && slices.ContainsFunc(r.Owners(d), func(n ring.Node) bool { return !slices.Contains(where.Holders[d], n.ID) }) {
			short = append(short, d)
		}
	}
	h.ShortOnes = short
	h.Short = int64(len(short))
}

func (b *Blobs) serveHealth(w http.ResponseWriter, _ *http.Request) error {
	return b.writeJSON(w, b.Health())
}
