package node

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"
)

// reconcile is one round over the blobs, and over the metadata where this node leads.
func (n *Node) reconcile(ctx context.Context) {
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
	n.leaveWhenDrained(ctx, began)
}

// scrub re-reads stored blobs. A disk that cannot be read is logged and does not end the node,
// which still serves the blobs that can be read.
func (n *Node) scrub(ctx context.Context) {
	if err := n.disk.Scrub(ctx); err != nil && ctx.Err() == nil {
		n.log.Error("could not check the stored blobs", "error", err)
	}
}

// damaged is called by the disk when a stored blob turns out to be damaged.
func (n *Node) damaged(d digest.Digest) {
	n.log.Warn("a stored blob is damaged; another copy is fetched where this node owns one", "digest", d)
	if n.blobs != nil { // nothing is read before it is set
		n.blobs.Wake()
	}
}
