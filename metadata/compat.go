package metadata

import (
	"context"
	"time"
)

// Expirable lists up to n links and manifests that Expire would delete at the time now, according to
// the local replica. It changes nothing and works on any node.
//
// Deprecated: Use [Catalog.PreviewExpiry].
func (c *Catalog) Expirable(ctx context.Context, now time.Time, n int) ([]Candidate, error) {
	all, _, err := c.PreviewExpiry(ctx, now, n)
	return all, err
}

// Leftover summarizes the links that will expire within Timing.LinkAge unless they are used again.
//
// Deprecated: Use [Catalog.PreviewExpiry].
func (c *Catalog) Leftover(ctx context.Context, now time.Time) (l Leftover, err error) {
	_, l, err = c.PreviewExpiry(ctx, now, 0)
	return l, err
}
