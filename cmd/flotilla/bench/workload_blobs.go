package bench

import (
	"context"
	"math/rand/v2"
	"net/http"
	"time"
)

func setupMonolithicPush(_ context.Context, st *targetState) (prepareFunc, error) {
	r := st.repository("push")
	return newBlobPushRound(st, 1, st.opts.Size, func(ctx context.Context, s *session, b blob) error {
		return r.push(ctx, s, b)
	}), nil
}

func setupChunkedPush(_ context.Context, st *targetState) (prepareFunc, error) {
	r := st.repository("chunked")
	return newBlobPushRound(st, 1, st.opts.Size, func(ctx context.Context, s *session, b blob) error {
		return r.pushChunked(ctx, s, b, int64(st.opts.Chunk))
	}), nil
}

func setupParallelPush(_ context.Context, st *targetState) (prepareFunc, error) {
	r := st.repository("parallel")
	return newBlobPushRound(st, st.opts.Parts, st.opts.PartSize, func(ctx context.Context, s *session, b blob) error {
		return r.push(ctx, s, b)
	}), nil
}

// newBlobPushRound returns a round that pushes n newly generated blobs with the function push.
func newBlobPushRound(st *targetState, n int, size Size, push func(context.Context, *session, blob) error) prepareFunc {
	return func(context.Context, int) (timedFunc, error) {
		blobs := st.generator.generate(repeatSize(size, n)...)
		return func(ctx context.Context, _ time.Duration) (workDone, error) {
			err := st.forEachParallel(ctx, n, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
				return push(ctx, s, blobs[i])
			})
			return workDone{ops: n, bytes: totalSize(blobs)}, err
		}, nil
	}
}

func singlePullSetup(verify bool) setupFunc {
	return func(ctx context.Context, st *targetState) (prepareFunc, error) {
		return setupPull(ctx, st, 1, st.opts.Size, verify)
	}
}

func setupParallelPull(ctx context.Context, st *targetState) (prepareFunc, error) {
	return setupPull(ctx, st, st.opts.Parts, st.opts.PartSize, true)
}

// setupPull pushes n blobs once, and returns a round that pulls them.
func setupPull(ctx context.Context, st *targetState, n int, size Size, verify bool) (prepareFunc, error) {
	r := st.repository("pull")
	blobs, err := st.pushRandomBlobs(ctx, r, repeatSize(size, n))
	if err != nil {
		return nil, err
	}
	return sameEveryRound(func(ctx context.Context, _ time.Duration) (workDone, error) {
		err := st.forEachParallel(ctx, n, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
			return r.pull(ctx, s, blobs[i], verify)
		})
		return workDone{ops: n, bytes: totalSize(blobs)}, err
	}), nil
}

// pushRandomBlobs generates blobs of the given sizes and pushes them to r.
func (st *targetState) pushRandomBlobs(ctx context.Context, r repository, sizes []int64) ([]blob, error) {
	blobs := st.generator.generate(sizes...)
	return blobs, st.forEachParallel(ctx, len(blobs), st.opts.Workers, func(ctx context.Context, s *session, i int) error {
		return r.push(ctx, s, blobs[i])
	})
}

// sameEveryRound wraps a timed function whose rounds need no preparation.
func sameEveryRound(t timedFunc) prepareFunc {
	return func(context.Context, int) (timedFunc, error) { return t, nil }
}

func setupRangeGet(ctx context.Context, st *targetState) (prepareFunc, error) {
	r := st.repository("range")
	blobs, err := st.pushRandomBlobs(ctx, r, repeatSize(st.opts.PartSize, 1))
	if err != nil {
		return nil, err
	}
	n := int64(st.opts.Range)
	return sameEveryRound(func(ctx context.Context, span time.Duration) (workDone, error) {
		w, err := st.repeatFor(ctx, span, st.opts.Workers, func(ctx context.Context, s *session, _ int) error {
			return r.pullRange(ctx, s, blobs[0], rand.Int64N(blobs[0].size-n+1), n)
		})
		w.bytes = int64(w.ops) * n
		return w, err
	}), nil
}

func setupBlobHead(ctx context.Context, st *targetState) (prepareFunc, error) {
	r := st.repository("head")
	blobs, err := st.pushRandomBlobs(ctx, r, repeatSize(st.opts.LayerSize, 1))
	if err != nil {
		return nil, err
	}
	return sameEveryRound(func(ctx context.Context, span time.Duration) (workDone, error) {
		return st.repeatFor(ctx, span, st.opts.Workers, func(ctx context.Context, s *session, _ int) error {
			return r.headBlob(ctx, s, blobs[0].digest, http.StatusOK)
		})
	}), nil
}
