package mirror

import (
	"context"

	"github.com/opencontainers/go-digest"
)

// RecheckTag implements api.Mirror. The back-off after a failure of the upstream applies as for a pull.
func (m *Mirror) RecheckTag(ctx context.Context, repo, tag string) (digest.Digest, string, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return "", "", err
	}

	key := reference{repo, tag}
	m.tagCache.Remove(key)

	result, err := m.resolveTag(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: tag, IsRecheck: true, IsNoPull: true})
	if err != nil {
		return "", "", err
	}
	return m.chooseImage(key, result.Digest), result.Warning, nil
}
