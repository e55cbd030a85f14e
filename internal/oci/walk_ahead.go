package oci

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencontainers/go-digest"
)

// These limits bound what WalkAhead has loaded, or is loading, before its visit.
const (
	maxManifestsAhead = 32
	maxBytesAhead     = 1 << 20 // by the sizes that the indexes state
)

// WalkAhead is Walk for a loader that waits for the network, and is safe for concurrent use. It makes the same visits in
// the same order, but loads the children of an index at once. After a failure it loads each manifest only at its visit, so
// that a failing registry is not asked for all of them. No load outlasts the iteration.
func WalkAhead(ctx context.Context, root digest.Digest, load ManifestLoader, filter WalkFilter) iter.Seq2[Visit, error] {
	return func(yield func(Visit, error) bool) {
		ahead := &aheadLoader{load: load, started: map[digest.Digest]*earlyLoad{}}
		defer ahead.running.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		walk(ctx, root, ahead.take, filter, func(stack []Visit) { ahead.start(ctx, stack) })(yield)
	}
}

// aheadLoader holds the manifests that one walk loads before their visits.
type aheadLoader struct {
	load      ManifestLoader
	started   map[digest.Digest]*earlyLoad // only the walk's goroutine uses the map
	bytes     int64                        // the sum of the sizes in started
	running   sync.WaitGroup
	hasFailed atomic.Bool
}

// earlyLoad is a load in the background. Its results are valid once done is closed.
type earlyLoad struct {
	size     int64
	done     chan struct{}
	manifest Manifest
	body     []byte
	err      error
}

// start begins to load the manifests that follow the next visit, as far as the limits allow.
func (a *aheadLoader) start(ctx context.Context, stack []Visit) {
	following := stack[max(0, len(stack)-1-maxManifestsAhead) : len(stack)-1]
	for _, v := range slices.Backward(following) {
		if v.State == VisitOtherPlatform || a.started[v.Digest] != nil {
			continue
		}
		isFull := len(a.started) == maxManifestsAhead || v.Size > maxBytesAhead-a.bytes
		if isFull || a.hasFailed.Load() || ctx.Err() != nil {
			return
		}

		early := &earlyLoad{size: max(v.Size, 0), done: make(chan struct{})}
		a.started[v.Digest] = early
		a.bytes += early.size
		a.running.Go(func() {
			defer close(early.done)
			early.manifest, early.body, early.err = a.loadAndNoteFailure(ctx, v.Digest)
		})
	}
}

// take is the walk's ManifestLoader. It waits for the early load of d, or else loads d itself.
func (a *aheadLoader) take(ctx context.Context, d digest.Digest) (Manifest, []byte, error) {
	early := a.started[d]
	if early == nil {
		return a.loadAndNoteFailure(ctx, d)
	}

	<-early.done
	delete(a.started, d)
	a.bytes -= early.size
	return early.manifest, early.body, early.err
}

func (a *aheadLoader) loadAndNoteFailure(ctx context.Context, d digest.Digest) (Manifest, []byte, error) {
	m, body, err := a.load(ctx, d)
	if err != nil && !IsManifestUnknown(err) {
		a.hasFailed.Store(true)
	}
	return m, body, err
}
