package mirror

import (
	"context"
	"crypto/rand"

	"github.com/opencontainers/go-digest"
)

type recheckKey struct{}

// WithRecheck returns a context whose lookups of tags and lists take no answer that the upstream gave before this call.
// They renew the caches for everybody else.
func WithRecheck(ctx context.Context) context.Context {
	return context.WithValue(ctx, recheckKey{}, rand.Text())
}

// applyRecheck makes q a recheck if ctx is from WithRecheck.
func (q *lookupRequest) applyRecheck(ctx context.Context) {
	if id, isSet := ctx.Value(recheckKey{}).(string); isSet {
		q.IsRecheck = true
		q.RecheckID = id
	}
}

// flightKey returns the key under which q may share a request for key. A recheck must not join one that began before it.
func (q lookupRequest) flightKey(key reference) reference {
	if q.RecheckID != "" {
		key.name += " " + q.RecheckID
	}
	return key
}

// RecheckTag implements api.Mirror. The back-off after a failure of the upstream applies as for a pull.
func (m *Mirror) RecheckTag(ctx context.Context, repo, tag string) (digest.Digest, string, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return "", "", err
	}

	result, err := m.resolveTag(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: tag, IsRecheck: true, IsNoPull: true})
	if err != nil {
		return "", "", err
	}
	return m.chooseImage(reference{repo, tag}, result.Digest), result.Warning, nil
}
