package mesh

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxConcurrentRepairs hides the time that small blobs spend on the way.
const maxConcurrentRepairs = 4

// errRepairTimeUp ends the repairs of one pass.
var errRepairTimeUp = errors.New("the next pass goes on")

// repairTask is one blob of which copies are missing: here, or at some owners.
type repairTask struct {
	digest  digest.Digest
	size    int64
	copies  int      // that are known of, elsewhere or here
	targets []string // owners to send a copy to; none: it is wanted here
	lost    bool     // recorded as lost
	cause   Cause    // should bytes of it cross to another zone
	forPin  bool     // it is wanted here since the zone pins it

	isUnreferenced bool // nothing names it yet
}

// bytesToMove returns how many are to be moved, as far as that is known; of what
// nobody has, none.
func (r repairTask) bytesToMove() int64 {
	if r.copies == 0 {
		return 0
	}
	return max(r.size, 0) * int64(max(1, len(r.targets)))
}

// compare orders repairs by how near their blob is to being lost. What nobody
// has comes last: there is nothing to save, and each costs a search.
func (r repairTask) compare(o repairTask) int {
	none := func(r repairTask) int { return min(1, r.copies) }
	return cmp.Or(-cmp.Compare(none(r), none(o)), cmp.Compare(r.copies, o.copies))
}

// runRepairs makes the copies that were found missing, for as long as one pass may:
// the next one sees the mesh as it is by then, and makes room where that is
// needed. Downloads go on between the two.
func (p *reconcilePass) runRepairs(ctx context.Context) error {
	list := p.repairs.sorted()
	p.incoming = map[digest.Digest]repairTask{}
	for _, r := range list {
		if len(r.targets) == 0 {
			p.incoming[r.digest] = r
		}
	}
	if !p.repairs.truncated {
		p.b.failures.retainOnly(p.incoming)
	}
	arrived, _ := p.receivedRepairBytes()
	p.repairStart, p.initialBytesToMove = time.Now(), p.health.BytesToMove-arrived
	p.b.health.setRepairingPass(p)
	defer p.b.health.setRepairingPass(nil)
	within, cancel := context.WithTimeoutCause(ctx, p.b.timeouts.Repair, errRepairTimeUp)
	defer cancel()
	var working errgroup.Group
	working.SetLimit(maxConcurrentRepairs)
	defer func() {
		_ = working.Wait() // always nil
		if p.repairs.truncated && p.health.Repaired > 0 {
			p.b.Wake() // there is more to do, and some of it works
		}
	}()
	for _, r := range list {
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case p.refreshRing():
			return errMembershipChanged
		case within.Err() != nil:
			p.b.Wake()
			return nil
		}
		working.Go(func() error {
			p.repairBlob(within, r)
			return nil
		})
	}
	return nil
}

// shouldAskFormerOwners reports whether it matters which nodes held v before: there is another
// zone, and a copy is to be made here.
func (p *reconcilePass) shouldAskFormerOwners(v *blobState) bool {
	return v.refState == refWanted && v.isOwner && !v.held && len(v.holders) > 0 && countZones(p.ring.Nodes()) > 1
}

// formerOwners returns the next ranks, which owned v before a node joined.
func (p *reconcilePass) formerOwners(v *blobState) []ring.Node {
	others := slices.DeleteFunc(p.ring.Rank(v.digest), func(n ring.Node) bool { return n.Down || containsNode(v.owners, n.ID) })
	return others[:min(p.ring.Replicas(), len(others))]
}

// repairCause tells a repair from rebalancing: whether v has fewer copies than it
// should have, or none in a second zone, wherever they are. A copy for a pin is
// missing.
func (p *reconcilePass) repairCause(v *blobState) Cause {
	holders := slices.DeleteFunc(p.ring.Nodes(), func(n ring.Node) bool {
		return n.Leaves || !slices.Contains(v.holders, n.ID) && !(v.held && n.ID == p.b.id)
	})
	pinned := !v.held && !containsNode(v.owners[:v.ringOwners], p.b.id)
	if pinned || len(holders) < v.ringOwners || countZones(holders) < min(2, countZones(v.owners)) {
		return CauseRepair
	}
	return CauseRebalance
}

// repairBlob makes the missing copies of one blob, unless nothing names it any more.
func (p *reconcilePass) repairBlob(ctx context.Context, r repairTask) {
	named, err := p.b.names.Referenced([]digest.Digest{r.digest})
	if err != nil || !named[0] && !r.isUnreferenced {
		return
	}
	if len(r.targets) > 0 {
		err = p.sendMissingCopies(ctx, r)
	} else {
		err = p.fetchMissingCopy(ctx, r)
	}
	if err != nil && context.Cause(ctx) == errRepairTimeUp {
		p.b.Wake()
		return
	}
	if len(r.targets) == 0 {
		p.b.failures.recordResult(r.digest, r.size, err)
	}
	p.updateHealth(func(h *Health) {
		if !r.forPin {
			h.ShortBytes -= r.bytesToMove()
		}
		if err != nil {
			h.Failed++
			return
		}
		h.Repaired++
		h.BytesToMove -= r.bytesToMove()
		if r.forPin {
			h.Unkept--
		}
	})
	if err != nil {
		p.b.stats.update(func(s *Stats) { s.RepairFailed++ })
		p.b.log.Debug("copies of a blob are still missing", "digest", r.digest, "error", err)
		return
	}
	p.b.stats.update(func(s *Stats) { s.Repaired++ })
}

// sendMissingCopies sends this node's copy to owners that lack one, over a link once.
func (p *reconcilePass) sendMissingCopies(ctx context.Context, r repairTask) error {
	var to []ring.Node
	for _, id := range r.targets {
		if n, known := p.b.members.Ring().Node(id); known {
			to = append(to, n)
		}
	}
	copies := p.b.newPlacement(r.digest, to, nil)
	copies.limiter, copies.cause = p.b.repairLimiter, r.cause
	for _, nodes := range copies.lanes {
		copies.runLane(ctx, &lane{nodes: nodes})
	}
	if made := int(copies.copiesMade.Load()); made < len(r.targets) {
		return oci.ErrUnavailable.Because("only %d of %d missing copies were written", made, len(r.targets))
	}
	return nil
}

// fetchMissingCopy makes a copy here, and takes the record back that the blob is lost.
// Where nobody knew of a copy and the search for one ends with a proof that
// there is none, the blob is recorded as lost.
func (p *reconcilePass) fetchMissingCopy(ctx context.Context, r repairTask) error {
	b := p.b
	if !b.local.Has(r.digest) {
		err := b.local.Full()
		if err == nil {
			err = b.downloadAtRepairRate(ctx, r.digest, r.cause)
		}
		if errors.Is(err, oci.ErrBlobUnknown) && r.copies == 0 {
			err = errors.Join(err, p.recordLost(ctx, r.digest))
		}
		if err != nil {
			return err
		}
	}
	if r.lost {
		b.log.Info("a lost blob is found", "digest", r.digest)
		return b.names.Found(ctx, r.digest)
	}
	return nil
}

// recordLost records that d is lost, after every member denied having it. That
// counts only where none seems down and the members are those of the start,
// and against nothing that was pushed since.
func (p *reconcilePass) recordLost(ctx context.Context, d digest.Digest) error {
	r := p.b.members.Ring()
	down := slices.ContainsFunc(r.Nodes(), func(n ring.Node) bool { return n.Down })
	if !p.synced || down || r.Fingerprint() != p.membership {
		return nil
	}
	p.b.log.Error("no member holds a blob that the metadata names", "digest", d)
	return p.b.names.Lost(ctx, d, p.logTime)
}

// downloadAtRepairRate makes a durable copy of d here, for cause, or for a client that comes to
// wait for it meanwhile.
func (b *Blobs) downloadAtRepairRate(ctx context.Context, d digest.Digest, cause Cause) error {
	dl := b.newDownload(d, true)
	dl.isRepair, dl.cause = true, cause
	return b.local.ObtainFrom(ctx, d, dl)
}

// unthrottle lets repairs of d, and a copy of it that gives way, go as fast as they can: a
// client waits for it.
func (b *Blobs) unthrottle(d digest.Digest) {
	if dl := b.chains.lookup(d); dl != nil && !dl.clientWaiting.Swap(true) && dl.isRepair {
		dl.unthrottleSource()
	}
	if urgent, ok := b.repairSends.Load(d); ok {
		urgent.(*atomic.Bool).Store(true)
	}
}

// unthrottleSource has the source of the download send at full speed too: it may be another repair.
func (dl *download) unthrottleSource() {
	dl.position.mu.Lock()
	source, request := dl.position.source, dl.position.requestID
	dl.position.mu.Unlock()
	if source == "" {
		return // the one to come is asked in a client's name
	}
	dl.b.tasks.start(oci.WithRequestID(context.Background(), request), func(ctx context.Context) {
		if _, _, err := dl.b.requestBlob(ctx, http.MethodHead, blobRequest{node: source, digest: dl.digest}); err != nil {
			dl.b.log.Debug("could not prioritise a download at its source", "node", source, "digest", dl.digest, "error", err, "request", request)
		}
	})
}

// newRepairLimiter returns the limit that all repairs of a node share, in bytes a
// second. The burst is the largest piece that is read at once: so small that
// nobody takes the wait behind it for silence.
func newRepairLimiter(perSecond int64) *rate.Limiter {
	return rate.NewLimiter(rate.Limit(perSecond), int(max(4<<10, min(copyBufferSize, perSecond/8))))
}

// throttledReader reads at the pace of repairs, until a client waits for the same bytes.
type throttledReader struct {
	ctx           context.Context
	r             io.Reader
	limiter       *rate.Limiter
	clientWaiting *atomic.Bool
}

// Read implements io.Reader.
func (p throttledReader) Read(b []byte) (int, error) {
	if p.clientWaiting.Load() {
		return p.r.Read(b)
	}
	n, err := p.r.Read(b[:min(len(b), p.limiter.Burst())])
	if waitErr := p.limiter.WaitN(p.ctx, n); err == nil {
		err = waitErr
	}
	return n, err
}

// throttledBody is the body of a source at the pace of repairs.
type throttledBody struct {
	throttledReader
	io.Closer
}
