package mesh

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// replanInterval is how often a push that waits for copies checks whether a zone has gone silent.
	replanInterval = 250 * time.Millisecond
	// minOverdueDelay is the least time that a push relies on one receiver in this zone. It outlasts a retransmission
	// timeout of TCP.
	minOverdueDelay = 300 * time.Millisecond
	// maxOverdueRounds limits the further copies if every receiver seems slow.
	maxOverdueRounds = 2
	// minRelayedSize is the size from which an unstaged blob leaves this node only once for its zone. For smaller blobs,
	// parallel copies cost less than the wait for a silent receiver.
	minRelayedSize = 128 << 10
	// maxStarvedAttempts is how often a copy of a bulk job may be slow to fail, and still count as new.
	maxStarvedAttempts = 4
)

// replicate sends the blob d to its homes among the live nodes. It returns when the
// durable copies form a ring.WriteQuorum; the rest continues in the background.
func (b *Blobs) replicate(ctx context.Context, d digest.Digest, repo string) error {
	return b.replicateStaged(ctx, d, repo, stagedUpload{})
}

// replicateStaged copies the pushed blob d to other nodes, and waits for a write quorum. The streams of staged
// may already have delivered the start of the blob during the upload. If the quorum spans zones, a failed
// attempt is retried; see mayRetry.
func (b *Blobs) replicateStaged(ctx context.Context, d digest.Digest, repo string, staged stagedUpload) error {
	defer b.reconciler.NotePush(d) // the push will reference the blob next
	began := time.Now()
	starvedAttempts := 0
	pauses := backoff.Exponential{First: b.self.Timeouts.Pause, Max: 8 * b.self.Timeouts.Pause}
	for pause := pauses.First; ; pause = pauses.Next(pause) {
		r := b.self.Members.Ring()
		if len(r.Nodes()) == 0 {
			return oci.ErrUnavailable.Because("the members of the mesh are not known yet")
		}

		attemptBegan := time.Now()
		c := b.newConfirmation(r, d, repo, staged)
		err := c.startAndWait(ctx)
		if oci.IsOutOfRoom(err) {
			err = oci.AwaitRoom(ctx, c.fullZone, c.size, err, func() error {
				b.reconciler.NotePush(d)
				return b.newConfirmation(b.self.Members.Ring(), d, repo, stagedUpload{}).startAndWait(ctx)
			})
		}
		if err == nil || ctx.Err() != nil {
			return err
		}

		// On a very thin link, the first copies of a job all starve each other, and some fail already in their handshakes.
		// The link's queue then admits fewer.
		isStarved := bulk.IsInGroup(ctx) && time.Since(attemptBegan) >= b.self.Timeouts.Stall/2
		if isStarved && starvedAttempts < maxStarvedAttempts {
			starvedAttempts++
			began = time.Now()
		}
		if c.quorum.Zones < 2 || oci.IsOutOfRoom(err) || !b.mayRetry(ctx, began) {
			b.self.Stats.Update(func(s *Stats) { s.PlaceShort++ })
			return err
		}
		select {
		case <-ctx.Done():
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		case <-time.After(pause):
		}
	}
}

// mayRetry reports whether a copy to another zone, whose first attempt was at began, is tried again. Patience.Stall bridges
// a short break of the link. A bulk job goes on while other copies arrive, because its own may have congested the link.
func (b *Blobs) mayRetry(ctx context.Context, began time.Time) bool {
	timeouts := b.self.Timeouts
	last := b.lastRemoteCopy.Load()
	isCongested := bulk.IsInGroup(ctx) && last != nil && time.Since(*last) <= timeouts.Stall
	return time.Since(began) <= timeouts.Stall || (isCongested && time.Since(began) <= timeouts.Durable)
}

// confirmation is a push's wait for the copies of one blob. Whenever the running transfers cannot
// be expected to complete the quorum, it starts one to another node. It never cancels a transfer, so
// a receiver that only seemed dead costs an extra copy and no time.
type confirmation struct {
	*placement
	quorum     ring.WriteQuorum
	self       ring.Node
	candidates []ring.Node // other live nodes that may store a confirming copy, best first
	entryLane  []ring.Node // the entry node of this zone and the targets to which it relays; may be nil
	fullZone   string      // of a node that lacks room, if the push has failed only for that
}

// newConfirmation plans the replication of d, which is durable on this node, for a push.
func (b *Blobs) newConfirmation(r *ring.Ring, d digest.Digest, repo string, staged stagedUpload) *confirmation {
	others := func(nodes []ring.Node) []ring.Node {
		return slices.DeleteFunc(slices.Clone(nodes), func(n ring.Node) bool { return n.ID == b.self.ID || n.Down })
	}
	live := slices.DeleteFunc(r.Rank(d), func(n ring.Node) bool { return n.Down })
	targets := r.Place(d, refuseIfDown).Homes
	fallbacks := slices.DeleteFunc(others(live), func(n ring.Node) bool { return peers.ContainsNode(targets, n.ID) })
	c := &confirmation{quorum: r.WriteQuorum(), candidates: others(slices.Concat(live, r.StandIns()))}
	c.self, _ = r.Node(b.self.ID)
	size, _ := b.local.Touch(d)
	entries := staged.entryNodes(others(live))
	if size >= minRelayedSize && !slices.ContainsFunc(entries, func(n ring.Node) bool { return n.Zone == b.self.Zone }) {
		// The usual entry node comes first, because a copy relayed to it would share its link with the other uploads.
		ranked := slices.DeleteFunc(r.Rank(b.entryKey()), func(n ring.Node) bool { return !peers.ContainsNode(targets, n.ID) })
		local := preferOtherDomains(b.filterStageReceivers(others(ranked), b.self.Zone), c.self)
		entries = append(entries, local[:min(len(local), 1)]...)
	}
	c.placement = b.newPlacement(d, others(targets), fallbacks, entries...)
	c.size = size
	c.repo, c.staged, c.needsTwoZones = repo, staged, c.quorum.Zones > 1
	for _, lane := range c.lanes[:len(entries)] {
		if lane[0].Zone == b.self.Zone {
			c.entryLane = lane
		}
	}
	return c
}

// refuseIfDown treats a node that is down as refusing its copy. Unlike a repair, a push cannot wait for a node to return.
func refuseIfDown(n ring.Node) ring.CopyState {
	if n.Down {
		return ring.CopyRefused
	}
	return ring.CopyMissing
}

// startAndWait starts the transfers, and blocks until the push is confirmed or no node is left to
// try.
func (c *confirmation) startAndWait(ctx context.Context) error {
	if c.countLocalLanes() > 0 {
		select {
		case c.b.placementSlots <- struct{}{}:
		case <-ctx.Done():
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}
	}
	c.pushWaiting.Store(true)
	defer c.pushWaiting.Store(false)
	c.activeLanes.Add(1) // keeps the placement open for lanes that start later
	defer c.finishLane(ctx, false)
	extras, _, _ := c.claimNodesAndCheckQuorum() // before any lane starts, because it sets the priority of remote copies
	c.spares = c.planSpareCopies(ctx)
	c.start(ctx)
	if c.entryLane != nil {
		var watching sync.WaitGroup
		defer watching.Wait()
		watchCtx, stop := context.WithCancel(ctx)
		defer stop()
		watching.Go(func() { c.watchLocalCopies(watchCtx) })
	}
	tick := time.NewTicker(replanInterval)
	defer tick.Stop()
	for began := time.Now(); ; {
		more, isDone, err := c.claimNodesAndCheckQuorum()
		for _, n := range append(extras, more...) {
			c.logFurtherCopy(ctx, n, "the running copies may not confirm the push")
			c.activeLanes.Add(1)
			c.startLane(ctx, []ring.Node{n}, false)
		}
		extras = nil
		if isDone {
			return err
		}
		select {
		case <-ctx.Done():
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		case <-c.changed:
		case <-tick.C:
			if c.hasTimelyTransfer() {
				progress.Advance(ctx)
			}
			if time.Since(began) >= link.SilenceProbeDelay {
				c.probeAwaitedZones(ctx)
			}
		}
	}
}

// watchLocalCopies marks the running copies in this zone as overdue whenever they leave most of this node's uplink unused,
// until ctx ends. The time between its checks grows with the age of the push, as does the cost of another copy.
func (c *confirmation) watchLocalCopies(ctx context.Context) {
	began := cmp.Or(c.staged.began, time.Now())
	for rounds := 0; rounds < maxOverdueRounds; {
		sample := c.b.peers.SampleUplink()
		receivers, ackedBefore := c.localProgress()
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(max(time.Since(began)/4, minOverdueDelay), slowReceiverDelay)):
		}
		_, acked := c.localProgress()
		isAboutToEnd := c.size-acked < acked-ackedBefore
		if len(receivers) == 0 || isAboutToEnd || !c.b.peers.HasSpareUplink(ctx, sample, receivers) {
			continue
		}
		c.bypassSlowNode(ctx, c.entryLane, "the running copies leave the uplink unused")
		c.markOverdue(receivers)
		rounds++
	}
}

// localProgress returns the receivers in this zone, and the most bytes that one of them has acknowledged, unless it is overdue.
func (c *confirmation) localProgress() (receivers []ring.Node, acked int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	receivers = slices.DeleteFunc(c.receivers(), func(n ring.Node) bool { return n.Zone != c.b.self.Zone })
	for _, n := range receivers {
		if t := c.transferTo(n); !t.isOverdue {
			acked = max(acked, t.acked.Load()+c.staged.countAcked(n.ID))
		}
	}
	return receivers, acked
}

func (c *confirmation) markOverdue(receivers []ring.Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range receivers {
		c.transferTo(n).isOverdue = true
	}
	backoff.Wake(c.changed)
}

// claimNodesAndCheckQuorum claims the further nodes that the push needs, and returns them. isDone
// means that the push is confirmed or, with an error, that it has failed.
//
// This zone provides as many copies as it can, on nodes that do not own the blob if necessary, so a
// push waits for a link only if the quorum requires it. A second failure domain is awaited only while
// a node there is responding: it is not worth refusing a push.
func (c *confirmation) claimNodesAndCheckQuorum() (claimed []ring.Node, isDone bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	isLocal := func(n ring.Node) bool { return n.Zone == c.b.self.Zone }
	isTimely := func(n ring.Node) bool {
		return isLocal(n) && (c.transfers[n.ID] == nil || !c.transfers[n.ID].isOverdue)
	}
	isAudible := func(n ring.Node) bool { return !c.b.silentZones.Has(n.Zone) }
	claim := func(scope func(ring.Node) bool, missing func([]ring.Node) int) {
		expected := c.expectedHolders(scope)
		for _, n := range c.candidates {
			lacking := missing(expected)
			if lacking == 0 {
				return
			}
			if scope(n) && c.isUntried(n) && missing(append(expected, n)) < lacking {
				claimed = append(claimed, n)
				if c.markSending(n) == copySending {
					expected = append(expected, n)
				}
			}
		}
	}
	holders := c.expectedHolders(func(ring.Node) bool { return false })
	claim(isTimely, c.missingDomains)
	claim(isTimely, c.quorum.Missing)
	local := c.expectedHolders(isLocal)
	c.needsRemoteCopy.Store(c.quorum.Missing(local) > 0)
	claim(isAudible, c.quorum.Missing)
	claim(func(ring.Node) bool { return true }, c.quorum.Missing)

	switch {
	case c.quorum.Missing(holders) == 0:
		return claimed, c.missingDomains(holders) == c.missingDomains(local), nil
	case len(c.receivers()) > 0:
		return claimed, false, nil
	}
	return claimed, true, c.shortfallError(holders)
}

// expectedHolders returns the nodes that have a durable copy, plus the nodes that match scope and are
// receiving a copy that is not marked as slow. The caller holds c.mu.
func (c *confirmation) expectedHolders(scope func(ring.Node) bool) []ring.Node {
	nodes := []ring.Node{c.self}
	for _, t := range c.transfers {
		if t.state == copyStored || (t.state == copySending && scope(t.node)) {
			nodes = append(nodes, t.node)
		}
	}
	return nodes
}

// missingDomains returns 1 if the holders are all in one failure domain, and otherwise 0. It also
// returns 0 if the quorum is a single copy, or spans zones anyway.
func (c *confirmation) missingDomains(holders []ring.Node) int {
	staying := slices.DeleteFunc(slices.Clone(holders), func(n ring.Node) bool { return n.Leaves })
	if c.quorum.Copies < 2 || c.needsTwoZones || ring.SpansDomains(staying) {
		return 0
	}
	return 1
}

// hasTimelyTransfer reports whether a receiver accepts the bytes of a copy, or the copy waits for its turn on a link.
func (c *confirmation) hasTimelyTransfer() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.transfers {
		if t.state == copySending {
			return true
		}
	}
	return false
}

// probeAwaitedZones checks in the background that the zones whose copies the push waits for still
// answer. Gossip takes much longer to notice that a zone has vanished.
func (c *confirmation) probeAwaitedZones(ctx context.Context) {
	if !c.needsRemoteCopy.Load() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.receivers() {
		if n.Zone != c.b.self.Zone {
			c.b.silentZones.ProbeAsync(ctx, n)
		}
	}
}

// shortfallError returns the error for a push whose holders do not form a write quorum. The caller holds
// c.mu.
func (c *confirmation) shortfallError(holders []ring.Node) error {
	written := c.quorum.Copies - ring.WriteQuorum{Copies: c.quorum.Copies}.Missing(holders)
	switch {
	case len(c.busyZones) > 0:
		return oci.ErrUnavailable.Because("%v", linkqueue.ErrBusy)
	case c.quorum.Missing(slices.Concat(holders, c.fullNodes)) == 0:
		c.fullZone = c.fullNodes[0].Zone
		return oci.ErrDiskFull.Because("%s: too few other nodes have room for a copy", oci.ErrDiskFull.Message)
	case c.needsTwoZones:
		return oci.ErrUnavailable.Because("the blob must be durable in two zones, but no node in another zone has stored it. " +
			"If that zone is lost, run flotilla settings set survive node to accept pushes in one zone, unless that zone has taken over")
	}

	err := oci.ErrUnavailable.Because("only %d of %d required copies were written: "+
		"start the nodes that flotilla status shows as down, free space on full ones, or remove those that are lost",
		written, c.quorum.Copies)
	if written > 0 && !slices.ContainsFunc(c.candidates, func(n ring.Node) bool { return !n.Leaves }) {
		return err.Wrap(errOthersDown)
	}
	return err
}

// errOthersDown is the cause of a missed write quorum if this node has its copy, and no other is up to store one.
var errOthersDown = errors.New("no other node is up")

// IgnoreDownNodes returns the result of Put, Renew or Adopt, or nil if only nodes that are down lack their copies. The
// repair adds those. It is for blobs that still exist at their source, such as a centre or a bundle, and never for a push.
func IgnoreDownNodes(err error) error {
	if errors.Is(err, errOthersDown) {
		return nil
	}
	return err
}
