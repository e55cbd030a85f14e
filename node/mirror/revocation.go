package mirror

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// If an upstream starts to refuse the mesh's account, the copies that were fetched with it are
// served for a grace period (Config.Withdrawn), and refused after that. Tag lookups notice the
// refusal by themselves. Pulls by digest never reach the upstream, so they trigger a periodic access
// check.

const (
	defaultGracePeriod   = 24 * time.Hour // default of Config.Withdrawn
	accessChecksPerGrace = 24             // access checks in one grace period
)

// accessState is the result of this node's last access check for a repository.
type accessState struct {
	err         error     // set once the grace period has ended
	deniedSince time.Time // when the upstream began to refuse the account; zero if it does not
	nextCheck   time.Time // when the next check is due
}

// checkNotRevoked returns an error if cached copies of q.Repo may no longer be served. If a check is
// due, it runs in the background and affects only later requests, so no client waits for the
// upstream.
func (m *Mirror) checkNotRevoked(ctx context.Context, u *upstreamConfig, q lookupRequest) error {
	if !u.IsOnline() || u.Username == "" && u.Helper == "" {
		return nil
	}
	state, _ := m.accessStates.get(q.Repo)
	if time.Now().Before(state.nextCheck) {
		return state.err
	}
	interval := m.Withdrawn / accessChecksPerGrace
	q.Denied = state.deniedSince
	currentErr := state.err
	state.nextCheck = time.Now().Add(interval) // keeps concurrent requests from starting a check too
	m.accessStates.put(q.Repo, state, 2*m.Withdrawn)
	m.goBackground(ctx, func(ctx context.Context) {
		f, err := m.askCoordinator(ctx, u, q)
		switch {
		case errors.Is(err, oci.ErrDenied):
			state.err = err
		case err != nil:
			return // other errors say nothing about the account
		default:
			state.err, state.deniedSince = nil, f.Denied
		}
		state.nextCheck = time.Now().Add(interval)
		m.accessStates.put(q.Repo, state, 2*m.Withdrawn)
	})
	return currentErr
}

// lookupAccess checks, as the coordinator, whether the account may still read a repository. It sends
// a HEAD for content that the mesh has, which does not count as a pull.
func (o *upstreamClient) lookupAccess(ctx context.Context, q lookupRequest) (lookupResult, error) {
	err, isCached := o.accessResults.get(q.Repo)
	if !isCached {
		_, err = o.withStaleTimeout(ctx, q, func(ctx context.Context) (lookupResult, error) {
			return o.lookups.do(ctx, o.m, reference{q.Repo, "access"}, func(ctx context.Context) (f lookupResult, err error) {
				if q.Blob {
					_, err = o.registry.HeadBlob(ctx, q.Name, q.Have)
				} else {
					_, err = o.registry.Head(ctx, q.Name, q.Reference)
				}
				o.recordResult(err)
				return f, err
			})
		})
		o.accessResults.put(q.Repo, err, o.m.Withdrawn/accessChecksPerGrace/2)
	}
	if since, isKnown := o.deniedSince.get(q.Repo); !q.Denied.IsZero() && (!isKnown || q.Denied.Before(since)) {
		o.deniedSince.put(q.Repo, q.Denied, 2*o.m.Withdrawn) // an earlier coordinator saw the refusal first
	}
	if o.trackRevocation(q.Repo, err) {
		return lookupResult{}, o.revokedError()
	}
	since, _ := o.deniedSince.get(q.Repo)
	return lookupResult{Digest: q.Have, Denied: since}, nil
}

// revokedError returns the error for copies whose grace period has ended.
func (o *upstreamClient) revokedError() error {
	return oci.ErrDenied.Because("%s has not let the account of this mesh read it for %s", o.u.Host, o.m.Withdrawn)
}

// trackRevocation records err, the upstream's latest result for repo. It reports whether the
// upstream has now refused the account for longer than the grace period.
func (o *upstreamClient) trackRevocation(repo string, err error) bool {
	switch {
	case o.u.Username == "" && o.u.Helper == "":
		return false
	case err == nil, errors.Is(err, oci.ErrManifestUnknown), errors.Is(err, oci.ErrBlobUnknown):
		o.deniedSince.remove(repo)
		return false
	}
	since, known := o.deniedSince.get(repo)
	switch {
	case !errors.Is(err, oci.ErrDenied) && !known:
		return false // other errors say nothing about the account
	case !known:
		since = time.Now()
		fallthrough
	case errors.Is(err, oci.ErrDenied):
		o.deniedSince.put(repo, since, 2*o.m.Withdrawn)
	}
	return time.Since(since) > o.m.Withdrawn
}
