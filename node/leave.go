package node

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// This file handles the three ways in which a membership ends: a drain, a removal, and a recovery of
// the mesh without this node.

// ErrRemoved stops a node that is no longer a member of its mesh. Every later start fails with it
// too, unless the node is managed.
var ErrRemoved = datadir.ErrRemoved

// leaveWhenDrained removes a draining node from the mesh once every referenced or recently used blob
// on it has its copies elsewhere. began is the start time of the reconcile pass that has just
// completed.
func (n *Node) leaveWhenDrained(ctx context.Context, began time.Time) {
	m, err := n.findMember(n.id())
	if err != nil || !m.Draining {
		n.shutdownDelay.isLeaving.Store(false)
		return
	}
	// Recheck after other nodes have had time to make copies or elect a leader. A pass visits all
	// stored blobs, so the delay keeps passes to about a fifth of the time.
	wait := min(max(n.cfg.timing().minTriggerGap, 4*time.Since(began)), time.Minute)
	if !n.areBlobsHandedOver(began) {
		n.drainRecheck.Reset(wait)
		return
	}
	n.shutdownDelay.failReadinessAndWait(ctx, n.cfg)
	if n.disk.Receiving(n.cfg.timing().uploadIdleTimeout) { // wait for open uploads; new ones start on other nodes
		n.drainRecheck.Reset(min(wait, time.Second))
		return
	}
	switch err := n.removeIfDraining(ctx); {
	case err == nil || ctx.Err() != nil:
	case n.isDrained.Load() && n.isRemoved(ctx):
		// The leader soon stops replicating to a removed member, which can therefore miss its own removal.
		n.fail(ErrRemoved)
	default:
		n.log.Warn("drained, but could not leave the mesh yet; retrying", "error", err)
		n.drainRecheck.Reset(wait)
	}
}

// leaveTimeout bounds one attempt of a drained node to remove itself. A node that has missed its own
// removal waits this long before it asks its peers.
const leaveTimeout = 10 * time.Second

// removeIfDraining removes this node from the mesh, unless the current metadata says that the drain
// was cancelled.
func (n *Node) removeIfDraining(ctx context.Context) error {
	if err := n.catalog.Sync(ctx); err != nil {
		return err
	}
	m, err := n.findMember(n.id())
	if err != nil {
		return err
	}
	if !m.Draining {
		n.shutdownDelay.isLeaving.Store(false)
		return nil
	}
	n.isDrained.Store(true)
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	return n.catalog.Remove(ctx, n.id())
}

// areBlobsHandedOver reports whether a reconcile pass that began at or after since found no blob
// that the mesh would miss. The pass must have covered all stored blobs, with current metadata and
// the current members. Blobs that arrived later are safe: this node was known to be draining
// throughout, so they were acknowledged only with copies elsewhere.
func (n *Node) areBlobsHandedOver(since time.Time) bool {
	h := n.blobs.Health()
	return !h.At.Before(since) && h.Synced && h.Leaves && !h.Owns && h.OnlyHere == 0 &&
		h.Membership == n.members.Ring().Fingerprint()
}

// describeDrainWait says what keeps a draining node, whose last pass found h, from leaving. It returns "" if nothing does,
// or no pass has run since the drain began.
func describeDrainWait(h mesh.Health, members map[string]admin.NodeName, hasOpenUploads bool) string {
	switch {
	case !h.Leaves:
		return ""
	case !h.Synced:
		return "the drain waits for a leader"
	case h.OnlyHere == 0 && hasOpenUploads:
		return "the drain waits for clients to finish their uploads"
	case h.OnlyHere == 0:
		return ""
	}
	parts := []string{"the drain waits for copies of " + admin.Pluralize(h.OnlyHere, "blob", "blobs")}
	add := func(reason string, ids []string) {
		var names []string
		for _, id := range ids {
			names = append(names, members[id].Name)
		}
		slices.Sort(names)
		if len(names) > 0 {
			parts = append(parts, reason+health.AbbreviateNames(names))
		}
	}
	add("no room on ", h.Awaited.Full)
	add("no answer from ", h.Awaited.Silent)
	add("copying to ", h.Awaited.Copying)
	if h.Awaited.Bucket {
		parts = append(parts, "no confirmation from the bucket")
	}
	return strings.Join(parts, "; ")
}

// leaderSilenceTimeout is how long a member goes without contact with a leader before it asks its
// peers whether it was removed. A member that was removed while it was down gets no notification.
const leaderSilenceTimeout = time.Minute

// failIfRemoved stops this node if it has lost contact with the leader and a peer confirms its
// removal.
func (n *Node) failIfRemoved(ctx context.Context) {
	raft := n.catalog.Status()
	if raft.State != "leader" && raft.LastContact >= leaderSilenceTimeout && n.isRemoved(ctx) {
		n.fail(ErrRemoved)
	}
}

// isRemoved reports whether this node was removed from the mesh, according to its own metadata or to a peer.
// It stops asking after three peers have answered. One credible confirmation is enough, because a peer confirms a
// removal only when it is certain.
func (n *Node) isRemoved(ctx context.Context) bool {
	if isRemoved, err := n.catalog.WasRemoved(n.id()); isRemoved && err == nil {
		return true
	}
	const answers = 3
	got := 0
	for _, p := range n.members.Peers() {
		if got == answers || n.clusterID() == "" {
			break
		}
		if p.ID == n.id() || p.Cluster != n.clusterID() {
			continue
		}
		if hello, err := n.fetchHello(ctx, p.ID); err == nil {
			if hello.Gone && n.strays.IsRemovalCredible(ctx, p.ID) {
				return true
			}
			got++
		}
	}
	return false
}

// failOnLaterEpoch fences and stops the node once its mesh was recovered without it. The old epoch may still
// have a quorum of running nodes, and any pushes that they accepted would be lost.
func (n *Node) failOnLaterEpoch(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case member := <-n.laterEpochs:
			isClone := n.clones.IsRecoveredClone(ctx, member.ID, n.dataDir.CurrentState().Epoch, member.Epoch)
			if !isClone && ctx.Err() == nil {
				n.fail(n.dataDir.Fence(member.Epoch))
			}
		}
	}
}
