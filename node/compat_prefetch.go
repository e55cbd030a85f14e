package node

import (
	"context"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// Pins implements api.Pinner.
func (n *Node) Pins(ctx context.Context) ([]Pin, error) { return n.prefetch.Pins(ctx) }

// AddPin implements api.Pinner.
func (n *Node) AddPin(ctx context.Context, actor string, p Pin) (PinChange, error) {
	return n.prefetch.AddPin(ctx, actor, p)
}

// RemovePin implements api.Pinner.
func (n *Node) RemovePin(ctx context.Context, actor string, p Pin) (PinChange, error) {
	return n.prefetch.RemovePin(ctx, actor, p)
}

// PinStatus implements api.Pinner.
func (n *Node) PinStatus(ctx context.Context) (PinsStatus, error) { return n.prefetch.PinStatus(ctx) }

// Where returns which members hold the image that ref names in repo.
func (n *Node) Where(ctx context.Context, repo string, ref oci.Reference) (Whereabouts, error) {
	return n.prefetch.Where(ctx, repo, ref)
}

// WhereFor implements api.Sites.
func (n *Node) WhereFor(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) (Whereabouts, error) {
	return n.prefetch.WhereFor(ctx, repo, ref, platform)
}

// FetchAt implements api.Sites.
func (n *Node) FetchAt(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) error {
	return n.prefetch.FetchAt(ctx, repo, ref, platform, zone)
}

// AddProgress implements api.Sites.
func (n *Node) AddProgress(ctx context.Context, found *Whereabouts, only string) {
	n.prefetch.AddProgress(ctx, found, only)
}

// Holdings is Where for several images, from a cache that may be some minutes old.
func (n *Node) Holdings(ctx context.Context, images []api.ImageID) map[api.ImageID]Whereabouts {
	return n.prefetch.Holdings(ctx, images)
}
