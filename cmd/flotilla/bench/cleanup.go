package bench

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencontainers/go-digest"
)

// ledger records, by repository, what the benchmark may have created on a target. An entry is added
// before the request is sent, because an interrupted request may still take effect.
type ledger struct {
	mu    sync.Mutex
	repos map[string]*ledgerEntry
}

type ledgerEntry struct {
	uploads          []*url.URL
	tags             []string
	manifests, blobs []digest.Digest
}

func newLedger() *ledger { return &ledger{repos: map[string]*ledgerEntry{}} }

func (l *ledger) update(repo string, add func(*ledgerEntry)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.repos[repo]
	if h == nil {
		h = &ledgerEntry{}
		l.repos[repo] = h
	}
	add(h)
}

func (l *ledger) recordUpload(repo string, at *url.URL) {
	l.update(repo, func(h *ledgerEntry) { h.uploads = append(h.uploads, at) })
}

func (l *ledger) recordTag(repo, tag string) {
	l.update(repo, func(h *ledgerEntry) { h.tags = append(h.tags, tag) })
}

func (l *ledger) recordManifest(repo string, d digest.Digest) {
	l.update(repo, func(h *ledgerEntry) { h.manifests = append(h.manifests, d) })
}

func (l *ledger) recordBlob(repo string, d digest.Digest) {
	l.update(repo, func(h *ledgerEntry) { h.blobs = append(h.blobs, d) })
}

// drain removes and returns the entries of all repositories for which keep returns false.
func (l *ledger) drain(keep func(repo string) bool) map[string]*ledgerEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	taken := map[string]*ledgerEntry{}
	for repo, h := range l.repos {
		if !keep(repo) {
			taken[repo] = h
			delete(l.repos, repo)
		}
	}
	return taken
}

// Remains counts what the cleanup could not delete, and says why. Tags are not counted if their
// manifests were deleted, because a registry deletes them together.
type Remains struct {
	Uploads   int      `json:"uploads,omitempty"`
	Tags      int      `json:"tags,omitempty"`
	Manifests int      `json:"manifests,omitempty"`
	Blobs     int      `json:"blobs,omitempty"`
	Reasons   []string `json:"reasons"` // the first error for each kind of object
}

func (r *Remains) isEmpty() bool { return r.Uploads+r.Tags+r.Manifests+r.Blobs == 0 }

// cleanUp deletes what this run created in the registry, except in repositories for which keep
// returns true. The order is uploads, tags, manifests, blobs, because a registry may refuse to
// delete an object that is still referenced. Deleting tags first is also faster in registries that
// scan all tags for each deleted manifest.
func (st *targetState) cleanUp(ctx context.Context, keep func(repo string) bool) {
	st.disconnect()
	for name, h := range st.ledger.drain(keep) {
		r := repository{name, st.ledger}
		at := func(kind string) func(*session, string) *url.URL {
			return func(s *session, reference string) *url.URL { return r.url(s, kind, reference) }
		}
		slices.Sort(h.manifests)
		slices.Sort(h.blobs)
		uploads := map[string]*url.URL{}
		var keys []string
		for _, u := range h.uploads {
			uploads[u.String()] = u
			keys = append(keys, u.String())
		}
		st.remains.Uploads += st.deleteAll(ctx, "an upload", keys, func(_ *session, key string) *url.URL { return uploads[key] })
		tags := st.deleteAll(ctx, "a tag", h.tags, at("manifests"))
		manifests := st.deleteAll(ctx, "a manifest", digestStrings(slices.Compact(h.manifests)), at("manifests"))
		if manifests > 0 {
			st.remains.Tags += tags
			st.remains.Manifests += manifests
		}
		st.remains.Blobs += st.deleteAll(ctx, "a blob", digestStrings(slices.Compact(h.blobs)), at("blobs"))
	}
	st.disconnect()
}

func digestStrings(list []digest.Digest) []string {
	out := make([]string, len(list))
	for i, d := range list {
		out[i] = d.String()
	}
	return out
}

// deleteAll deletes objects of one kind, and returns how many are left. If the registry refuses the
// first deletion, no more of that kind are attempted.
func (st *targetState) deleteAll(ctx context.Context, kind string, names []string, urlFor func(*session, string) *url.URL) (left int) {
	if len(names) == 0 {
		return 0
	}
	if st.deleteRefused[kind] {
		return len(names)
	}
	var gone atomic.Int64
	attempt := func(ctx context.Context, s *session, i int) error {
		err := st.deleteURL(ctx, s, urlFor(s, names[i]))
		if err == nil {
			gone.Add(1)
		}
		return err
	}
	err := attempt(ctx, st.sessions[0], 0)
	st.recordDeleteError(kind, err)
	var status *statusError
	if errors.As(err, &status) && status.status != http.StatusTooManyRequests && status.status < 500 {
		st.deleteRefused[kind] = true
		return len(names)
	}
	var mu sync.Mutex
	err = st.forEachParallel(ctx, len(names)-1, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
		err := attempt(ctx, s, i+1)
		mu.Lock()
		defer mu.Unlock()
		st.recordDeleteError(kind, err)
		return ctx.Err() // only cancellation stops the other deletions
	})
	st.recordDeleteError(kind, err)
	return len(names) - int(gone.Load())
}

func (st *targetState) recordDeleteError(kind string, err error) {
	if err != nil && !st.reasonRecorded[kind] {
		st.reasonRecorded[kind] = true
		st.remains.Reasons = append(st.remains.Reasons, fmt.Sprintf("cannot delete %s: %v", kind, err))
	}
}

// deleteURL sends a DELETE. Any 2xx status counts as success, and so does 404.
func (st *targetState) deleteURL(ctx context.Context, s *session, u *url.URL) error {
	_, err := s.do(ctx, request{method: http.MethodDelete, url: u, wantStatus: http.StatusAccepted})
	var status *statusError
	if errors.As(err, &status) && (status.status/100 == 2 || status.status == http.StatusNotFound) {
		return nil
	}
	return err
}
