package mirror

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Lists of tags and referrers also go through the coordinator. They are not stored in the mesh. If
// the upstream is unavailable, clients get its last complete list, or else that of what the mesh has.

const (
	listTags      = "tags"
	listReferrers = "referrers"

	metadataPageSize = 10_000 // entries per read of a list in the metadata
	maxCachedLists   = 100    // per upstream; work.MaxCacheBytes bounds their size

	// lastListTTL is how long the last complete list is kept, for when the upstream is slow or fails.
	lastListTTL = 24 * time.Hour
	// listTimeout bounds the download of a list, which continues after its clients have given up.
	listTimeout = 10 * time.Minute

	// listIdleTimeout is how long the upstream may be silent before the mesh's own list is served.
	// It is longer than staleTimeout, because that list may lack many entries.
	listIdleTimeout = 2 * staleTimeout
)

// cachedList is an upstream's last complete list, and when it arrived.
type cachedList struct {
	lookupResult
	at        time.Time
	recheckID string // of the request that fetched it
}

// lookupList fetches a list of tags or referrers, as the coordinator.
func (o *upstreamClient) lookupList(ctx context.Context, q lookupRequest) (lookupResult, error) {
	key := reference{q.Repo, q.List + " " + q.Reference}
	last, hasLast := o.lists.Get(o.scopedKey(ctx, key))
	needsRecheck := q.IsRecheck && q.RecheckID != last.recheckID
	if hasLast && !needsRecheck && time.Since(last.at) < o.u.CheckAfter {
		return last.lookupResult, nil
	}
	var stop func()
	switch {
	case hasLast && !q.IsRecheck: // the last list is of no use to a recheck, so that waits
		ctx, stop = context.WithTimeout(ctx, listIdleTimeout)
		defer stop()
	case q.Listed:
		ctx, stop = o.cancelWhenIdle(ctx)
		defer stop()
	}
	flight := o.scopedKey(ctx, q.flightKey(key))
	f, err := o.lookups.Do(ctx, o.m.background, flight, listTimeout, func(ctx context.Context) (f lookupResult, err error) {
		if err := o.cachedFailure(ctx, q, key); err != nil {
			return f, err
		}
		if q.List == listReferrers {
			f.Referrers, err = o.registry.Referrers(ctx, q.Name, digest.Digest(q.Reference))
		} else {
			for tag, failed := range o.registry.Tags(ctx, q.Name) {
				if failed != nil {
					err = failed
					break
				}
				o.recordResult(nil) // each tag counts as a response, which resets listIdleTimeout
				f.Tags = append(f.Tags, tag)
			}
		}
		o.recordResult(err)
		if err == nil {
			list := cachedList{f, time.Now(), q.RecheckID}
			o.lists.PutSized(o.scopedKey(ctx, key), list, estimateListBytes(f), max(lastListTTL, o.u.CheckAfter))
		} else if !isUnavailable(err) && !isRateLimited(err) { // the repository is gone or forbidden
			o.lists.Remove(o.scopedKey(ctx, key))
		}
		return f, o.cacheFailure(ctx, key, err)
	})
	if hasLast && (isUnavailable(err) || isRateLimited(err)) {
		last.Warning = o.u.Host + " does not send the list now: this one is from " + time.Since(last.at).Round(time.Second).String() + " ago"
		return last.lookupResult, nil
	}
	if err != nil {
		return lookupResult{}, clientError(o.u, err)
	}
	return f, nil
}

// estimateListBytes estimates the memory that the lists in f take.
func estimateListBytes(f lookupResult) (n int) {
	const stringHeader, mapEntry, descriptor = 16, 64, 256 // bytes of overhead
	addAll := func(texts []string) {
		for _, text := range texts {
			n += stringHeader + len(text)
		}
	}
	addAll(f.Tags)
	for _, d := range f.Referrers {
		n += descriptor + len(d.MediaType) + len(d.Digest) + len(d.ArtifactType) + len(d.Data)
		addAll(d.URLs)
		for name, value := range d.Annotations {
			n += mapEntry + len(name) + len(value)
		}
		if p := d.Platform; p != nil {
			addAll([]string{p.Architecture, p.OS, p.OSVersion, p.Variant})
			addAll(p.OSFeatures)
		}
	}
	return n
}

// cancelWhenIdle returns a context that ends once the upstream has not responded for
// listIdleTimeout.
func (o *upstreamClient) cancelWhenIdle(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		for left := listIdleTimeout; left > 0; left = listIdleTimeout - time.Since(o.statusReport().At) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(left):
			}
		}
	})
	return ctx, func() {
		cancel()
		watching.Wait()
	}
}

// readAllPages returns all items of a paged list in the metadata. key returns the sort key of an
// item.
func readAllPages[T any](page func(metadata.Page) (metadata.List[T], error), key func(T) string) (all []T, err error) {
	for p := (metadata.Page{N: metadataPageSize}); ; p.Last = key(all[len(all)-1]) {
		l, err := page(p)
		if err != nil {
			return nil, err
		}
		all = append(all, l.Items...)
		if !l.More || len(l.Items) == 0 {
			return all, nil
		}
	}
}

// Tags implements api.Mirror. The list includes tags that the mesh still has but the upstream has
// deleted. Of a repository on a site's list it has only the listed tags that the site holds, so that a client which
// picks the highest version stays within the pin, and can pull it without the link.
func (m *Mirror) Tags(ctx context.Context, repo string) ([]string, string, error) {
	u, _, err := m.upstreamFor(repo)
	if err != nil {
		return nil, "", err
	}
	local, err := readAllPages(func(p metadata.Page) (metadata.List[string], error) {
		return m.Catalog.Tags(ctx, repo, p)
	}, func(tag string) string { return tag })
	if !u.IsOnline() {
		return local, "", err
	}
	if m.upstreams.Current().IsFollowed(repo) {
		if errors.Is(err, oci.ErrNameUnknown) { // the first image is still being copied
			err = nil
		}
		return slices.DeleteFunc(local, func(tag string) bool { return !m.SiteList.HasTag(repo, tag) }), "", err
	}
	f, upstreamErr := m.askCoordinator(ctx, u, lookupRequest{Repo: repo, List: listTags, Listed: len(local) > 0})
	switch {
	case upstreamErr != nil && err == nil:
		return local, u.Host + " does not list its tags now: these are the cached ones", nil
	case upstreamErr != nil:
		return nil, "", upstreamErr
	}
	all := slices.Concat(f.Tags, local) // a copy, because f.Tags is shared with the cache
	slices.Sort(all)
	return slices.Compact(all), f.Warning, nil
}

// Referrers implements api.Mirror. The list includes referrers that the mesh still has but the
// upstream has deleted.
func (m *Mirror) Referrers(ctx context.Context, repo string, subject digest.Digest) ([]v1.Descriptor, string, error) {
	u, _, err := m.upstreamFor(repo)
	if err != nil {
		return nil, "", err
	}
	local, err := readAllPages(func(p metadata.Page) (metadata.List[v1.Descriptor], error) {
		return m.Catalog.Referrers(ctx, repo, subject, "", p)
	}, func(d v1.Descriptor) string { return d.Digest.String() })
	if errors.Is(err, oci.ErrNameUnknown) {
		err = nil
	}
	if !u.IsOnline() || m.isPartOfCurrentImage(ctx, repo, subject) {
		return local, "", err
	}
	q := lookupRequest{Repo: repo, Reference: subject.String(), List: listReferrers, Listed: len(local) > 0 || m.hasManifest(repo, subject)}
	f, upstreamErr := m.askCoordinator(ctx, u, q)
	switch {
	case errors.Is(upstreamErr, oci.ErrNameUnknown), errors.Is(upstreamErr, oci.ErrManifestUnknown):
		return local, "", err
	case upstreamErr != nil:
		return local, u.Host + " does not list the referrers now: these are the cached ones", err
	}
	all := slices.Concat(f.Referrers, local)
	slices.SortStableFunc(all, func(a, b v1.Descriptor) int { return cmp.Compare(a.Digest, b.Digest) })
	return slices.CompactFunc(all, func(a, b v1.Descriptor) bool { return a.Digest == b.Digest }), f.Warning, nil
}
