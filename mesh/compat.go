package mesh

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/peer"
)

// WithCaller returns a context that tells PeerHandler the UUID of the authenticated node that sent
// the request. A request without it counts as coming from a non-member.
//
// Deprecated: Use [peer.WithCaller].
func WithCaller(ctx context.Context, id string) context.Context {
	return peer.WithCaller(ctx, id)
}
