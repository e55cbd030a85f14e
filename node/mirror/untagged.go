package mirror

import (
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Content that a client pulls by digest alone is untagged (in exported names, "loose"): no tag and
// no other manifest in the mesh leads to it. Upstreams have more such content than the mesh can
// store.
//
// Every node stores every manifest in its metadata. So untagged manifests are limited for each
// upstream, until retention deletes some. Untagged blobs are evicted like other cached blobs,
// although the metadata does not show that they are mirrored.

const (
	defaultMaxUntagged = 50_000 // default of Config.Loose
	maxUntaggedBlobs   = 100_000
	untaggedBlobTTL    = 48 * time.Hour // by then, garbage collection has deleted a blob that nothing names
	recountInterval    = 10 * time.Minute
)

// untaggedCount is the coordinator's count of one upstream's untagged manifests.
type untaggedCount struct {
	mu         sync.Mutex
	n          int
	countedAt  time.Time
	isCounting bool
}

func (l *untaggedCount) add(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.n += n
}

// checkUntaggedLimit reports whether the manifest d would be untagged once stored. It returns an error if d
// would be untagged and the mesh already has the maximum number of untagged manifests from this upstream.
func (o *upstreamClient) checkUntaggedLimit(ctx context.Context, repo string, d digest.Digest) (isUntagged bool, err error) {
	if by, err := o.m.Catalog.NamedBy(repo, d); err != nil || len(by) > 0 {
		return false, err
	}
	l := &o.untagged
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isCounting && time.Since(l.countedAt) > recountInterval {
		l.isCounting = o.m.background.Start(ctx, o.recountUntagged)
	}
	if l.n >= o.m.Loose {
		return true, oci.ErrDenied.Because("the mesh has %d manifests of %s that no tag names, which is the limit: pull by tag, or have those without a tag expire (flotilla gc --keep-untagged)", l.n, o.u.Host)
	}
	return true, nil
}

// recountUntagged counts the untagged manifests from the metadata. The running count drifts, because
// tags move and retention deletes manifests.
func (o *upstreamClient) recountUntagged(ctx context.Context) {
	all := o.m.upstreams.Current()
	n := 0
	err := o.m.Catalog.Images(ctx, func(repo string) bool {
		u := all.Lookup(repo)
		return u != nil && u.Folder == o.u.Folder
	}, func(repo string, d digest.Digest, tags []string) bool {
		if len(tags) == 0 {
			if by, err := o.m.Catalog.NamedBy(repo, d); err == nil && len(by) == 1 { // only the manifest itself names d
				n++
			}
		}
		return n < o.m.Loose && ctx.Err() == nil
	})
	o.untagged.mu.Lock()
	defer o.untagged.mu.Unlock()
	o.untagged.isCounting = false
	if err == nil && ctx.Err() == nil {
		o.untagged.n = n
		o.untagged.countedAt = time.Now()
	}
}

// IsLoose implements mesh.Outside.
func (m *Mirror) IsLoose(d digest.Digest) bool {
	_, loose := m.untaggedBlobs.Get(d)
	return loose
}
