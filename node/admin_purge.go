package node

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// purgePath is the peer route that makes a member delete all unreferenced blobs, however recent they
// are.
const purgePath = "/node/purge"

// purgeTimeout limits a purge on all members for a client that cannot see its progress. It is below
// the minute that such a client waits.
const purgeTimeout = 45 * time.Second

// purgeDelay outlasts the time for which a purge spares a blob that was just used, so that an image that was
// pushed or pulled right before its deletion is destroyed too.
const purgeDelay = 1100 * time.Millisecond

// DropUnneeded implements api.Dropper.
func (n *Node) DropUnneeded(ctx context.Context) (done admin.Dropped, err error) {
	delay := time.After(purgeDelay)
	if done.Links, err = n.catalog.DropUnneeded(ctx); err != nil {
		return done, err
	}
	select {
	case <-delay:
	case <-ctx.Done():
		return done, context.Cause(ctx)
	}
	done.Bytes, done.Unfinished = n.purgeBlobsOnAllMembers(ctx)
	return done, nil
}

// purgeBlobsOnAllMembers deletes the unreferenced blobs of the mesh. It returns the bytes freed, and the
// names of the members that failed.
func (n *Node) purgeBlobsOnAllMembers(ctx context.Context) (bytes int64, unfinished []string) {
	if !progress.IsWatched(ctx) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, purgeTimeout)
		defer cancel()
	}
	progress.Begin(ctx, "deleting unused blobs")
	var total atomic.Int64 // a member that fails may have freed some bytes too
	silent := peer.Broadcast(ctx, n.catalog.Members(), nil, 0, func(ctx context.Context, m metadata.Member) error {
		freed, err := n.purgeBlobsOnMember(ctx, m.ID)
		total.Add(freed)
		return err
	})
	for _, s := range silent {
		n.log.Info("a member did not delete all unused blobs", "member", s.Member.ID, "error", s.Err)
		unfinished = append(unfinished, s.Member.Name)
	}
	slices.Sort(unfinished)
	return total.Load(), unfinished
}

// purgeBlobsOnMember deletes the unreferenced blobs and idle uploads of the member id, which may be this node, and
// returns the bytes freed.
func (n *Node) purgeBlobsOnMember(ctx context.Context, id string) (freed int64, err error) {
	if id == n.id() {
		freed, err = n.blobs.Purge(ctx, n.catalog.Fence)
		return freed + n.disk.RemoveIdleUploads(), err
	}
	err = peer.Call(ctx, n.memberClient, peer.Request{Node: id, Path: purgePath, IsLong: true}, &freed)
	return freed, err
}

// servePurge handles purgePath and responds with the bytes freed.
func (n *Node) servePurge(w http.ResponseWriter, r *http.Request) {
	w, r, finish := progress.Serve(w, r)
	defer finish(true)
	freed, err := n.purgeBlobsOnMember(r.Context(), n.id())
	if err != nil {
		writePeerError(w, err)
		return
	}
	_ = json.NewEncoder(w).Encode(freed) // fails only if the caller has disconnected
}
