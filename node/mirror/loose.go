package mirror

import (
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// What clients ask for by its digest alone is loose: no tag and no other manifest here leads
// to it. Upstreams have more of that than the mesh can hold.
//
// Each manifest becomes an entry of the metadata, which all nodes store. So there is a most
// of them for each upstream, until retention removes some. Blobs make room like others that
// are mirrored, though nothing in the metadata says that they are.

const (
	maxLoose      = 50_000 // manifests
	maxLooseBlobs = 100_000
	looseTime     = 48 * time.Hour // until a blob that nothing names has gone anyway
	countTime     = 10 * time.Minute
)

// loose is how many manifests of an upstream here are loose, as its coordinator counts them.
type loose struct {
	mu       sync.Mutex
	n        int
	counted  time.Time
	counting bool
}

func (l *loose) add(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.n += n
}

// admit reports whether a manifest that is to come will be loose, and returns an error where
// there are too many of them.
func (o *upstreamClient) admit(ctx context.Context, repo string, d digest.Digest) (isLoose bool, err error) {
	if by, err := o.m.Catalog.NamedBy(repo, d); err != nil || len(by) > 0 {
		return false, err
	}
	l := &o.loose
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.counting && time.Since(l.counted) > countTime {
		l.counting = o.m.background(ctx, o.count)
	}
	if l.n >= o.m.Loose {
		return true, oci.ErrDenied.Because("the mesh has %d manifests of %s that no tag names, which is the most: pull by tag, or have those without a tag expire (flotilla gc --keep-untagged)", l.n, o.u.Host)
	}
	return true, nil
}

// count counts the loose manifests anew: tags move, and retention removes some.
func (o *upstreamClient) count(ctx context.Context) {
	all, n := o.m.upstreamSet(), 0
	err := o.m.Catalog.Images(ctx, func(repo string) bool {
		u := all.Lookup(repo)
		return u != nil && u.Folder == o.u.Folder
	}, func(repo string, d digest.Digest, tags []string) bool {
		if len(tags) == 0 {
			if by, err := o.m.Catalog.NamedBy(repo, d); err == nil && len(by) == 1 { // itself
				n++
			}
		}
		return n < o.m.Loose && ctx.Err() == nil
	})
	o.loose.mu.Lock()
	defer o.loose.mu.Unlock()
	if o.loose.counting = false; err == nil && ctx.Err() == nil {
		o.loose.n, o.loose.counted = n, time.Now()
	}
}

// IsLoose implements mesh.Outside.
func (m *Mirror) IsLoose(d digest.Digest) bool {
	_, loose := m.loose.get(d)
	return loose
}
