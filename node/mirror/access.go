package mirror

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// What the mesh read with an account is served for a while after the upstream refuses that
// account, and then no more. Tags are checked anyway. For what is pulled by digest, and is
// here, the upstream is asked now and then.

const (
	deniedTime   = 24 * time.Hour // until copies are refused too
	accessChecks = 24             // within that time
)

// access is what a node heard of a repository.
type access struct {
	err    error     // why its copies are refused
	denied time.Time // since when the upstream refuses the account
	next   time.Time // when to ask again
}

// readable returns an error where copies of a repository are not to be served any more.
// Clients do not wait for the upstream: what it says counts for those that come after.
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
	known.next = time.Now().Add(every) // only this request asks
	m.access.put(q.Repo, known, 2*m.Withdrawn)
	m.background(ctx, func(ctx context.Context) {
		f, err := m.askCoordinator(ctx, u, q)
		switch {
		case errors.Is(err, oci.ErrDenied):
			known.err = err
		case err != nil:
			return // it says nothing about the account
		default:
			known.err, known.denied = nil, f.Denied
		}
		known.next = time.Now().Add(every)
		m.access.put(q.Repo, known, 2*m.Withdrawn)
	})
	return now
}

// access says whether the account of the mesh may still read a repository, by something in
// it that the mesh has. Only the headers are asked for, which is no pull.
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
		o.denied.put(q.Repo, q.Denied, 2*o.m.Withdrawn) // another coordinator knew it
	}
	if o.takenBack(q.Repo, err) {
		return found{}, o.withdrawn()
	}
	since, _ := o.denied.get(q.Repo)
	return found{Digest: q.Have, Denied: since}, nil
}

// withdrawn is the error for copies that are not served any more.
func (o *upstreamClient) withdrawn() error {
	return oci.ErrDenied.Because("%s has not let the account of this mesh read it for %s", o.u.Host, o.m.Withdrawn)
}

// takenBack reports whether copies of a repository are not to be served any more, err being
// what the upstream says now: the account of the mesh may not read it, and that for long.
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
		return false // it says nothing about the account
	case !known:
		since = time.Now()
		fallthrough
	case errors.Is(err, oci.ErrDenied):
		o.denied.put(repo, since, 2*o.m.Withdrawn)
	}
	return time.Since(since) > o.m.Withdrawn
}
