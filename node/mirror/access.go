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
	deniedTime   = 24 * time.Hour // default of Config.Withdrawn
	accessChecks = 24             // access checks in one grace period
)

// accessState is the result of this node's last access check for a repository.
type access struct {
	err    error     // set once the grace period has ended
	denied time.Time // when the upstream began to refuse the account; zero if it does not
	next   time.Time // when the next check is due
}

// checkNotRevoked returns an error if cached copies of q.Repo may no longer be served. If a check is
// due, it runs in the background and affects only later requests, so no client waits for the
// upstream.
func (m *Mirror) readable(ctx context.Context, u *upstreamConfig, q question) error {
	if !u.IsOnline() || u.Username == "" && u.Helper == "" {
		return nil
	}
	known, _ := m.access.get(q.Repo)
	if time.Now().Before(known.next) {
		return known.err
	}
	every := m.Withdrawn / accessChecks
	q.Denied = known.denied
	now := known.err
	known.next = time.Now().Add(every) // keeps concurrent requests from starting a check too
	m.access.put(q.Repo, known, 2*m.Withdrawn)
	m.background(ctx, func(ctx context.Context) {
		f, err := m.askCoordinator(ctx, u, q)
		switch {
		case errors.Is(err, oci.ErrDenied):
			known.err = err
		case err != nil:
			return // other errors say nothing about the account
		default:
			known.err, known.denied = nil, f.Denied
		}
		known.next = time.Now().Add(every)
		m.access.put(q.Repo, known, 2*m.Withdrawn)
	})
	return now
}

// lookupAccess checks, as the coordinator, whether the account may still read a repository. It sends
// a HEAD for content that the mesh has, which does not count as a pull.
func (o *upstreamClient) access(ctx context.Context, q question) (found, error) {
	err, known := o.looked.get(q.Repo)
	if !known {
		_, err = o.briefly(ctx, q, func(ctx context.Context) (found, error) {
			return o.checks.do(ctx, o.m, reference{q.Repo, "access"}, func(ctx context.Context) (f found, err error) {
				if q.Blob {
					_, err = o.registry.HeadBlob(ctx, q.Name, q.Have)
				} else {
					_, err = o.registry.Head(ctx, q.Name, q.Reference)
				}
				o.heard(err)
				return f, err
			})
		})
		o.looked.put(q.Repo, err, o.m.Withdrawn/accessChecks/2)
	}
	if since, heard := o.denied.get(q.Repo); !q.Denied.IsZero() && (!heard || q.Denied.Before(since)) {
		o.denied.put(q.Repo, q.Denied, 2*o.m.Withdrawn) // an earlier coordinator saw the refusal first
	}
	if o.takenBack(q.Repo, err) {
		return found{}, o.withdrawn()
	}
	since, _ := o.denied.get(q.Repo)
	return found{Digest: q.Have, Denied: since}, nil
}

// revokedError returns the error for copies whose grace period has ended.
func (o *upstreamClient) withdrawn() error {
	return oci.ErrDenied.Because("%s has not let the account of this mesh read it for %s", o.u.Host, o.m.Withdrawn)
}

// trackRevocation records err, the upstream's latest result for repo. It reports whether the
// upstream has now refused the account for longer than the grace period.
func (o *upstreamClient) takenBack(repo string, err error) bool {
	switch {
	case o.u.Username == "" && o.u.Helper == "":
		return false
	case err == nil, errors.Is(err, oci.ErrManifestUnknown), errors.Is(err, oci.ErrBlobUnknown):
		o.denied.forget(repo)
		return false
	}
	since, known := o.denied.get(repo)
	switch {
	case !errors.Is(err, oci.ErrDenied) && !known:
		return false // other errors say nothing about the account
	case !known:
		since = time.Now()
		fallthrough
	case errors.Is(err, oci.ErrDenied):
		o.denied.put(repo, since, 2*o.m.Withdrawn)
	}
	return time.Since(since) > o.m.Withdrawn
}
