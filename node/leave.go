package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// How a node stops being a member: by a drain, by its removal, or since its mesh was recovered
// without it.

// ErrRemoved ends a node that is not a member of its mesh any more, each time that it is
// started.
var ErrRemoved = errors.New("this node was removed from its mesh: to join again as a new node, delete everything but mesh.secret in its data folder, and start it with --join")

// uploadPause is how long a client may take between two requests of an upload for which
// a drained node waits. An upload ends with its node: the client would have to begin again.
func (n *Node) uploadPause() time.Duration {
	if n.cfg.Quick {
		return 2 * time.Second
	}
	return 5 * time.Second
}

// leaveWhenDrained ends the membership of a node that is being drained, once a complete check
// that started at began has found that every blob here, named or used lately, has its copies
// elsewhere.
func (n *Node) leaveWhenDrained(ctx context.Context, began time.Time) {
	m, err := n.member(n.id())
	if err != nil || !m.Draining {
		return
	}
	// Others make the copies, or a leader is elected; then it is time to check again. A
	// check walks over all stored blobs, and should take a fifth of the time at most.
	wait := min(max(n.pause(), 4*time.Since(began)), time.Minute)
	if !n.handedOver(began) {
		n.lookAgain.Reset(wait)
		return
	}
	if n.disk.Receiving(n.uploadPause()) { // new uploads begin at other nodes
		n.lookAgain.Reset(min(wait, time.Second))
		return
	}
	// The drain may have been cancelled.
	err = n.catalog.Sync(ctx)
	if err == nil {
		if m, err = n.member(n.id()); err == nil && m.Draining {
			n.drained.Store(true)
			err = n.catalog.Remove(ctx, n.id())
		}
	}
	if err != nil && ctx.Err() == nil {
		n.log.Warn("drained, but could not leave the mesh yet; retrying", "error", err)
		n.lookAgain.Reset(wait)
	}
}

// handedOver reports whether a check that began at since or later covered all stored blobs,
// with current metadata and the current members, and found none that the mesh would miss. A
// blob that came later was acknowledged only with copies elsewhere, since this node was known
// to be draining all the time.
func (n *Node) handedOver(since time.Time) bool {
	h := n.blobs.Health()
	return !h.At.Before(since) && h.Synced && h.Leaves && !h.Owns && h.OnlyHere == 0 &&
		h.Membership == n.members.Ring().Fingerprint()
}

// outOfTouch is how long a member has no contact with a leader before it asks others whether it
// is still a member: one that was removed while it was down gets no message of that.
const outOfTouch = time.Minute

// stillMember ends a node that was removed while it could not be reached.
func (n *Node) stillMember(ctx context.Context) {
	raft := n.catalog.Status()
	if raft.State != "leader" && raft.LastContact >= outOfTouch && n.isRemoved(ctx) {
		n.fail(ErrRemoved)
	}
}

// isRemoved reports whether another member answers that this node is not a member any more. A
// few answers are enough: a member that is not certain does not say so.
func (n *Node) isRemoved(ctx context.Context) bool {
	const answers = 3
	got := 0
	for _, p := range n.members.Peers() {
		if got == answers || n.clusterID() == "" {
			break
		}
		if p.ID == n.id() || p.Cluster != n.clusterID() {
			continue
		}
		if hello, err := n.hello(ctx, p.ID); err == nil {
			if hello.Gone {
				return true
			}
			got++
		}
	}
	return false
}

// outlived ends a node whose mesh was recovered without it. Other nodes of its epoch may run
// too, and even be a majority of that epoch: pushes that they accept would be lost.
func (n *Node) outlived(epoch metadata.Epoch) {
	n.fail(fmt.Errorf("this mesh was recovered without this node, and is of epoch %s now: run flotilla recover on this node too if --voters named it; else start it with an empty data folder and --join", epoch))
}
