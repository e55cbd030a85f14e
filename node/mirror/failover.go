package mirror

import (
	"context"
	"errors"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// maxNodeFailures is how many nodes may fail one request before tryNodes gives up.
const maxNodeFailures = 3

// tryNodes calls try for one candidate node after another, until a call succeeds or reports its
// error as final, or maxNodeFailures have failed. A node that may not contact upstreams is skipped
// and is no failure. candidates is called before each attempt, because membership can change
// during a long download.
//
// If all attempts fail, the result is the last error that a node reported, since that names the
// cause. It is upstreams.ErrNoNodeReachable only if no node could be reached.
func (m *Mirror) tryNodes(ctx context.Context, u *upstreamConfig, candidates func() []string, try func(id string) (isFinal bool, err error)) error {
	var tried []string
	var lastErr error = upstreams.ErrNoNodeReachable
	for failures := 0; failures < maxNodeFailures && ctx.Err() == nil; {
		ids := candidates()
		i := slices.IndexFunc(ids, func(id string) bool { return !slices.Contains(tried, id) })
		if i < 0 {
			break
		}
		tried = append(tried, ids[i])
		isFinal, err := try(ids[i])
		if err == nil || isFinal {
			return err
		}
		if errors.Is(err, upstreams.ErrNoEgress) {
			continue
		}
		failures++
		if !isNodeUnreachable(err) {
			lastErr = err
		}
		m.Log.Info("a node failed a request for an upstream", "upstream", u.Host, "node", ids[i], "error", err, "request", oci.RequestID(ctx))
	}
	return lastErr
}

// isNodeUnreachable reports whether a request failed between this node and a peer. Such an error
// says nothing about the upstream or the client.
func isNodeUnreachable(err error) bool {
	return errors.Is(err, peer.ErrNoResponse) || errors.Is(err, peer.ErrBadResponse) || errors.Is(err, peer.ErrRefused)
}

// isNodeVerdict reports whether a node handled the request and returned err as its result.
func isNodeVerdict(err error) bool {
	var verdict *oci.Error
	return errors.As(err, &verdict) && !isNodeUnreachable(err)
}
