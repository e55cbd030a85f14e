package mirror

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// Only copies of a private repository can be withdrawn. Whether it is one must be learned while the
// account still works: Docker Hub answers 401 for a private repository and a deleted one alike.

const (
	visibilityTTL = 24 * time.Hour // how long the result of a probe is used
	// visibilityRetryDelay is the time until a probe without a result is repeated.
	visibilityRetryDelay = time.Minute
)

// visibility is the result of a probe.
type visibility int

const (
	visibilityUnknown visibility = iota
	visibilityPublic
	visibilityPrivate
)

// isPrivate reports whether the mesh has seen that only its account may read repo.
func (o *upstreamClient) isPrivate(repo string) bool {
	if v, _ := o.visibilities.Get(repo); v != visibilityUnknown {
		return v == visibilityPrivate
	}
	return o.m.privateRepos.has(o.m, reference{repo: repo})
}

// learnVisibility finds out whether repo, which has the manifest d, is private, unless that is known.
// It waits for the result for at most wait, and the probe continues in the background.
func (o *upstreamClient) learnVisibility(ctx context.Context, repo, name string, d digest.Digest, wait time.Duration) {
	if _, isProbed := o.visibilities.Get(repo); isProbed || !isRevocable(o.u) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	_, _ = o.shareLookup(ctx, reference{repo, "is private"}, func(ctx context.Context) (f lookupResult, err error) { // fails only if the wait ends
		v := o.probeVisibility(ctx, name, d)
		if v == visibilityUnknown {
			o.visibilities.Put(repo, v, visibilityRetryDelay)
			return f, nil
		}
		o.visibilities.Put(repo, v, visibilityTTL)
		o.m.privateRepos.set(ctx, o.m, reference{repo: repo}, v == visibilityPrivate)
		return f, nil
	})
}

// probeVisibility asks for the manifest d without the account. A refusal shows a private repository
// only if the account gets the manifest afterwards; otherwise an outage may have begun.
func (o *upstreamClient) probeVisibility(ctx context.Context, name string, d digest.Digest) visibility {
	_, err := o.anonymous.Head(ctx, name, d.String())
	if err == nil {
		return visibilityPublic
	}
	if upstream.IsRefusal(err) || oci.IsManifestUnknown(err) {
		if _, err := o.registry.Head(ctx, name, d.String()); err == nil {
			return visibilityPrivate
		}
	}
	return visibilityUnknown
}
