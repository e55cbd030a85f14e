package prefetch

import (
	"context"
	"sync"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A check decides about one tag after another, within its limits. So that it does not wait for a round trip each time, it
// first makes the lookups of several tags at once, and remembers their answers.

const (
	maxTagsAhead     = 32
	maxListsAhead    = 16
	maxSubjectsAhead = 24 // of one image
)

// listTagsAhead requests the tag lists of repos at once. listTags then gets them, or their failures, as remembered answers.
func (c *upstreamCheck) listTagsAhead(ctx context.Context, repos []string) {
	var lookups sync.WaitGroup
	for _, repo := range repos {
		lookups.Go(func() { _, _ = c.cfg.Mirror.UpstreamTags(ctx, repo) })
	}
	lookups.Wait()
}

// lookUpAhead makes the lookups that fetchTagManifests will need for tags, except those that come out of the budget.
// It ignores failures, which fetchTagManifests then gets as remembered answers.
func (c *upstreamCheck) lookUpAhead(ctx context.Context, tags []repoTag, listed map[repoTag]bool) {
	var lookups sync.WaitGroup
	for _, tag := range tags {
		if !listed[tag] {
			continue
		}
		lookups.Go(func() {
			d, err := c.cfg.Mirror.FetchManifest(ctx, tag.repo, tag.reference())
			if err == nil && !c.checked[d] && !c.verified[d] {
				c.fetchImageAhead(ctx, tag.repo, d)
			}
		})
	}
	lookups.Wait()
}

// fetchImageAhead is fetchImage for lookUpAhead. It searches for the attachments of all platforms at once.
func (c *upstreamCheck) fetchImageAhead(ctx context.Context, repo string, root digest.Digest) {
	f := newManifestFetcher(c.cfg, repo)
	subjects, _, err := f.fetchTree(ctx, root, c.pin.platforms)
	if err != nil {
		return
	}

	searches, failed := errgroup.WithContext(ctx)
	searches.SetLimit(maxSubjectsAhead)
	_, _ = f.listTags(ctx) // once for all searches, which handle its failure
	for _, subject := range subjects {
		searches.Go(func() error {
			if failed.Err() != nil {
				return nil
			}
			search := *f
			search.moving = map[string]digest.Digest{}
			_, err := search.findAttachments(ctx, subject, nil)
			return err
		})
	}
	if searches.Wait() == nil {
		_ = f.fetchAttachments(ctx, subjects, nil)
	}
}

// reference returns the tag, or the digest that a pin names in its place.
func (t repoTag) reference() oci.Reference {
	if isDigest(t.name) {
		return oci.Reference{Digest: digest.Digest(t.name)}
	}
	return oci.Reference{Tag: t.name}
}

// rememberingMirror is a Mirror that makes each lookup of one check only once.
type rememberingMirror struct {
	Mirror
	manifests answers[digest.Digest]
	tags      answers[[]string]
	referrers answers[[]v1.Descriptor]
}

// FetchManifest implements Mirror.
func (m *rememberingMirror) FetchManifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, error) {
	return m.manifests.get(repoTag{repo, ref.String()}, func() (digest.Digest, error) {
		return m.Mirror.FetchManifest(ctx, repo, ref)
	})
}

// UpstreamTags implements Mirror.
func (m *rememberingMirror) UpstreamTags(ctx context.Context, repo string) ([]string, error) {
	return m.tags.get(repoTag{repo: repo}, func() ([]string, error) { return m.Mirror.UpstreamTags(ctx, repo) })
}

// UpstreamReferrers implements Mirror. The result has only the digests, since annotations can be large.
func (m *rememberingMirror) UpstreamReferrers(ctx context.Context, repo string, subject digest.Digest) ([]v1.Descriptor, error) {
	return m.referrers.get(repoTag{repo, subject.String()}, func() (digests []v1.Descriptor, _ error) {
		referrers, err := m.Mirror.UpstreamReferrers(ctx, repo, subject)
		for _, referrer := range referrers {
			digests = append(digests, v1.Descriptor{Digest: referrer.Digest})
		}
		return digests, err
	})
}

// forgetImages drops all answers but the tag lists. No lookup may be running.
func (m *rememberingMirror) forgetImages() {
	m.manifests.byKey = nil
	m.referrers.byKey = nil
}

// answers holds the results of lookups. It is safe for concurrent use, and the zero value is empty.
type answers[V any] struct {
	mu    sync.Mutex
	byKey map[repoTag]*answer[V]
}

type answer[V any] struct {
	done  chan struct{}
	value V
	err   error
}

// get returns the answer for key. Only the first caller calls lookUp, and the others wait for it.
func (a *answers[V]) get(key repoTag, lookUp func() (V, error)) (V, error) {
	a.mu.Lock()
	if known := a.byKey[key]; known != nil {
		a.mu.Unlock()
		<-known.done
		return known.value, known.err
	}
	first := &answer[V]{done: make(chan struct{})}
	if a.byKey == nil {
		a.byKey = map[repoTag]*answer[V]{}
	}
	a.byKey[key] = first
	a.mu.Unlock()

	defer close(first.done)
	first.value, first.err = lookUp()
	return first.value, first.err
}
