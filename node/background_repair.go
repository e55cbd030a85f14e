package node

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"
)

// expireAndReconcile expires unused metadata if this node is the leader, and then runs one reconcile
// pass over the blobs. A successful pass may complete a drain.
func (n *Node) expireAndReconcile(ctx context.Context) {
	expired, err := n.catalog.Expire(ctx)
	switch {
	case err != nil && ctx.Err() == nil:
		n.log.Warn("expiry of unused metadata failed, will retry", "error", err)
	case expired.Links+expired.Manifests > 0:
		n.log.Info("unused metadata expired", "links", expired.Links, "manifests", expired.Manifests)
	}
	began := time.Now()
	if err := n.blobs.Reconcile(ctx); err != nil {
		if ctx.Err() == nil {
			n.log.Warn("blob check failed", "error", err)
		}
		return
	}
	h := n.blobs.Health()
	n.census.OnPass(h.Short, h.ShortOnes)
	n.leaveWhenDrained(ctx, began)
}

// scrubBlobs verifies the stored blobs. A read error is logged and does not stop the node, which can
// still serve the readable blobs.
func (n *Node) scrubBlobs(ctx context.Context) {
	if err := n.disk.Scrub(ctx); err != nil && ctx.Err() == nil {
		n.log.Error("could not check the stored blobs", "error", err)
	}
}

// onDamagedBlob triggers a reconcile pass when the disk store finds a damaged blob.
func (n *Node) onDamagedBlob(d digest.Digest) {
	n.log.Warn("a stored blob is damaged; another copy is fetched where this node owns one", "digest", d)
	if n.blobs != nil { // nil only during startup, before any blob is read
		n.census.OnDamaged(d)
		n.blobs.Wake()
	}
}
