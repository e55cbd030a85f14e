package node

import (
	"context"
	"io"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Backup implements api.Archive.
func (n *Node) Backup(ctx context.Context, w io.Writer, blobs bool) error {
	return n.archiver.Backup(ctx, w, blobs)
}

// Restore implements api.Archive.
func (n *Node) Restore(ctx context.Context, r io.Reader) (any, error) {
	return n.archiver.Restore(ctx, r)
}

// The following methods forward to package mirror. Node also passes them to the admin API.

// UpstreamSettings implements api.UpstreamKeeper.
func (n *Node) UpstreamSettings() ([]admin.Upstream, error) { return n.mirror.Settings() }

// CheckUpstream implements api.UpstreamKeeper.
func (n *Node) CheckUpstream(u admin.Upstream) (admin.Upstream, error) { return mirror.Check(u) }

// AddUpstream implements api.UpstreamKeeper.
func (n *Node) AddUpstream(ctx context.Context, actor string, u admin.Upstream) (admin.UpstreamChange, error) {
	return n.mirror.Add(ctx, actor, u)
}

// RemoveUpstream implements api.UpstreamKeeper.
func (n *Node) RemoveUpstream(ctx context.Context, actor, host string) (admin.UpstreamChange, error) {
	return n.mirror.Remove(ctx, actor, host)
}

// Syncs implements api.Syncer.
func (n *Node) Syncs(ctx context.Context) ([]admin.Sync, error) { return n.mirror.Syncs(ctx) }

// AddSync implements api.Syncer.
func (n *Node) AddSync(ctx context.Context, actor string, s admin.Sync) (admin.SyncChange, error) {
	return n.mirror.AddSync(ctx, actor, s)
}

// RemoveSync implements api.Syncer.
func (n *Node) RemoveSync(ctx context.Context, actor, repo string) (admin.SyncChange, error) {
	return n.mirror.RemoveSync(ctx, actor, repo)
}

// RunSync implements api.Syncer.
func (n *Node) RunSync(ctx context.Context, repo string) error { return n.mirror.RunSync(ctx, repo) }

// The following methods forward to package prefetch.

// Pins implements api.Pinner.
func (n *Node) Pins(ctx context.Context) ([]admin.Pin, error) { return n.prefetch.Pins(ctx) }

// AddPin implements api.Pinner.
func (n *Node) AddPin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error) {
	return n.prefetch.AddPin(ctx, actor, p)
}

// RemovePin implements api.Pinner.
func (n *Node) RemovePin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error) {
	return n.prefetch.RemovePin(ctx, actor, p)
}

// PinStatus implements api.Pinner.
func (n *Node) PinStatus(ctx context.Context) (admin.PinsStatus, error) {
	return n.prefetch.PinStatus(ctx)
}

// Where returns which members hold the image that ref names in repo.
func (n *Node) Where(ctx context.Context, repo string, ref oci.Reference) (admin.Whereabouts, error) {
	return n.prefetch.Where(ctx, repo, ref)
}

// WhereFor implements api.Sites.
func (n *Node) WhereFor(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) (admin.Whereabouts, error) {
	return n.prefetch.WhereFor(ctx, repo, ref, platform)
}

// FetchAt implements api.Sites.
func (n *Node) FetchAt(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) error {
	return n.prefetch.FetchAt(ctx, repo, ref, platform, zone)
}

// AddProgress implements api.Sites.
func (n *Node) AddProgress(ctx context.Context, found *admin.Whereabouts, only string) {
	n.prefetch.AddProgress(ctx, found, only)
}

// Holdings is Where for several images, from a cache that may be some minutes old.
//
// Deprecated: use Where.
func (n *Node) Holdings(ctx context.Context, images []api.ImageID) map[api.ImageID]admin.Whereabouts {
	return n.prefetch.Holdings(ctx, images)
}
