package bench

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// unit is the unit of a workload's values.
type unit string

const (
	throughput unit = "MiB/s"
	rate       unit = "req/s"
	latency    unit = "ms"
)

// lowerIsBetter reports whether the unit is a time.
func (u unit) lowerIsBetter() bool { return u == latency }

// value converts an amount of work and its duration to the unit.
func (u unit) value(w workDone, took time.Duration) float64 {
	switch u {
	case throughput:
		return float64(w.bytes) / float64(mib) / took.Seconds()
	case rate:
		return float64(w.ops) / took.Seconds()
	default:
		return took.Seconds() * 1000 / float64(w.ops)
	}
}

// workload is one kind of measurement, and one row of the report.
type workload struct {
	name        string
	unit        unit
	description string
	setup       setupFunc
}

// setupFunc runs once per target, and creates the data that the workload needs.
type setupFunc func(ctx context.Context, st *targetState) (prepareFunc, error)

// prepareFunc runs before each round, and is not timed. Round 0 is the warm-up.
type prepareFunc func(ctx context.Context, round int) (timedFunc, error)

// timedFunc is the measured part of a round. A workload that counts requests runs for span.
type timedFunc func(ctx context.Context, span time.Duration) (workDone, error)

// workDone is the amount of work that a timedFunc did.
type workDone struct {
	ops       int
	bytes     int64
	latencies []time.Duration // one per operation, in workloads that count requests
}

func workloads() []workload {
	return []workload{
		{"push-monolithic", throughput, "one large blob, POST and PUT", setupMonolithicPush},
		{"push-chunked", throughput, "one large blob, POST, a PATCH for each chunk, PUT", setupChunkedPush},
		{"push-parallel", throughput, "several blobs at once, POST and PUT", setupParallelPush},
		{"pull", throughput, "one large blob, digest checked while it arrives", singlePullSetup(true)},
		{"pull-raw", throughput, "one large blob, not checked", singlePullSetup(false)},
		{"pull-parallel", throughput, "several blobs at once, digests checked", setupParallelPull},
		{"range-get", rate, "small ranges at random offsets of one blob", setupRangeGet},
		{"manifest-put", rate, "new manifests under new tags", setupManifestPut},
		{"manifest-get", rate, "manifests by tag", manifestReadSetup("GET")},
		{"manifest-head", rate, "HEAD of manifests by tag", manifestReadSetup("HEAD")},
		{"blob-head", rate, "HEAD of one blob", setupBlobHead},
		{"tag-list", latency, "all tags of a large repository, page by page", setupTagList},
		{"tag-put", rate, "new manifests under existing tags of a large repository", setupTagPut},
		{"image-push", latency, "image: HEAD, POST and PUT for config and layers, then the manifest", setupImagePush},
		{"image-pull", latency, "image: manifest by tag, config and layers, digests checked", setupImagePull},
	}
}

// targetState holds the sessions, the ledger and the cleanup results of one target.
type targetState struct {
	opts      *Options
	target    *target
	prefix    string // common prefix of the repository names
	generator *blobGenerator
	sessions  []*session // one per worker
	ledger    *ledger

	manyTags    *manyTagsRepo
	manyTagsErr error

	remains        Remains
	deleteRefused  map[string]bool // kinds of objects that the registry refuses to delete
	reasonRecorded map[string]bool // kinds of objects that already have a reason in remains
}

func newTargetState(o *Options, t *target, prefix string, c *blobGenerator) *targetState {
	st := &targetState{
		opts: o, target: t, prefix: t.namespace + prefix, generator: c, ledger: newLedger(),
		deleteRefused: map[string]bool{}, reasonRecorded: map[string]bool{},
	}
	for i := range max(o.Workers, o.Transfers) {
		st.sessions = append(st.sessions, newSession(t.baseURLs[i%len(t.baseURLs)], o))
	}
	if o.HTTP2 {
		transport := newHTTP2Transport(o)
		for _, s := range st.sessions {
			s.http2 = transport
		}
	}
	return st
}

func (st *targetState) repository(name string) repository {
	return repository{st.prefix + "-" + name, st.ledger}
}

// connect opens the connections of all workers, so that no measured request has to dial, and checks
// that the registry answers.
func (st *targetState) connect(ctx context.Context) error {
	for _, s := range st.sessions {
		if err := ping(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// disconnect closes all connections. Call it before a pause, because servers close idle ones.
func (st *targetState) disconnect() {
	for _, s := range st.sessions {
		s.close()
	}
}

// forEachParallel calls do for each i from 0 to n-1, from the given number of workers. The first
// error stops it.
func (st *targetState) forEachParallel(ctx context.Context, n, workers int, do func(ctx context.Context, s *session, i int) error) error {
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for _, s := range st.sessions[:min(workers, len(st.sessions))] {
		group.Go(func() error {
			for {
				i := int(next.Add(1)) - 1
				if i >= n {
					return nil
				}
				if err := do(ctx, s, i); err != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}

// repeatFor calls do repeatedly from the given number of workers, with a unique i each time, until
// span has passed or Options.Requests calls were made.
func (st *targetState) repeatFor(ctx context.Context, span time.Duration, workers int, do func(ctx context.Context, s *session, i int) error) (workDone, error) {
	took := make([][]time.Duration, workers)
	var next atomic.Int64
	end := time.Now().Add(span)
	group, ctx := errgroup.WithContext(ctx)
	for worker, s := range st.sessions[:workers] {
		group.Go(func() error {
			for start := time.Now(); start.Before(end); {
				i := int(next.Add(1)) - 1
				if i >= st.opts.Requests {
					return nil
				}
				if err := do(ctx, s, i); err != nil {
					return err
				}
				now := time.Now()
				took[worker] = append(took[worker], now.Sub(start))
				start = now
			}
			return nil
		})
	}
	err := group.Wait()
	all := slices.Concat(took...)
	if err == nil && len(all) == 0 {
		err = fmt.Errorf("no request within %s", span)
	}
	return workDone{ops: len(all), latencies: all}, err
}
