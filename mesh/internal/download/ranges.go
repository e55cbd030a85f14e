package download

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// rangeFetcher carries out the plans of a schedule.Scheduler for one download of a large blob: it fetches ranges into
// the copy, and tells the download when its stream must end or start. Its goroutine belongs to Self.Tasks, and ends
// with the download.
type rangeFetcher struct {
	dl          *download
	size        int64
	createdAt   time.Time
	copy        SparseCopy
	start       func()        // starts the goroutine; later calls do nothing
	planDue     chan struct{} // wakes that goroutine
	progressed  chan struct{} // wakes a presentBody
	isThrottled atomic.Bool   // a fetch has waited for a rate limit since the last plan
	received    atomic.Int64  // bytes in the copy at the last plan

	mu           sync.Mutex
	scheduler    *schedule.Scheduler
	route        schedule.Route
	kind         schedule.StreamKind
	stream       *limitedStream // nil unless kind is PlainStream or DeltaStream
	plan         schedule.Plan  // the last one
	mayUseDelta  bool
	senders      map[string]bool // nodes that have sent a range
	failedRoutes int             // since a range last arrived, see maxFailedRoutes
	usedAt       time.Time       // when a reader last waited, or the rest of the blob could be fetched
	endErr       error           // why the download must end; see errAbandoned and errSourceMismatch
}

// quietDelay is how long a download waits for a client's next request before it counts as background work.
func quietDelay(p peers.Patience) time.Duration { return min(p.Stall/5, 2*time.Second) }

// AbandonDelay is how long a download that may not continue in the background waits for a reader.
func AbandonDelay(p peers.Patience) time.Duration { return p.Persist / 5 }

// newRangeFetcher returns the fetcher for dl, which has found its first source. It returns nil if the blob is small,
// or is not being stored in a sparse file.
func newRangeFetcher(ctx context.Context, dl *download, route schedule.Route) *rangeFetcher {
	svc := dl.svc
	if !dl.storesCopy() || dl.size <= smallBlobSize {
		return nil
	}
	file, err := svc.local.SparseCopy(dl.digest)
	if err != nil {
		return nil
	}
	cfg := schedule.Config{Size: dl.size, History: &svc.history, QuietDelay: quietDelay(svc.self.Timeouts), KeepAliveInterval: svc.self.Timeouts.Stall / 4}
	f := &rangeFetcher{
		dl: dl, size: dl.size, createdAt: time.Now(), copy: file, planDue: make(chan struct{}, 1), progressed: make(chan struct{}, 1),
		scheduler: schedule.New(cfg, time.Now(), route), senders: map[string]bool{}, usedAt: time.Now(),
	}
	if dl.startsPartial {
		f.scheduler.ExpectReads()
		f.mayUseDelta = route.IsRemote
	}
	f.start = sync.OnceFunc(func() {
		svc.demands.update(dl.digest, func(all *blobDemands) {
			all.fetcher, all.hadClient = f, all.hadClient || dl.kind == forClient || dl.startsPartial
		})
		svc.self.Tasks.Start(ctx, f.run)
	})
	return f
}

func (f *rangeFetcher) wake() { backoff.Wake(f.planDue) }

// run plans after each change, and at least every schedule.StepInterval, until the download or ctx ends.
func (f *rangeFetcher) run(ctx context.Context) {
	var fetching sync.WaitGroup
	var cancels sync.Map // *schedule.Fetch -> context.CancelFunc
	ctx, cancelAll := context.WithCancel(ctx)
	defer fetching.Wait()
	defer cancelAll()
	defer f.finish()
	tick := time.NewTicker(schedule.StepInterval)
	defer tick.Stop()
	for {
		plan, route := f.step()
		for _, fetch := range plan.Cancel {
			if cancel, ok := cancels.Load(fetch); ok {
				cancel.(context.CancelFunc)()
			}
		}
		for _, fetch := range plan.Start {
			ctx, cancel := context.WithCancel(ctx)
			cancels.Store(fetch, cancel)
			fetching.Go(func() {
				defer cancels.Delete(fetch)
				defer cancel()
				f.runFetch(ctx, fetch, route)
			})
		}
		select {
		case <-f.planDue:
		case <-tick.C:
		case <-f.copy.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}

func (f *rangeFetcher) finish() {
	f.dl.svc.demands.update(f.dl.digest, func(all *blobDemands) {
		if all.fetcher == f {
			all.fetcher = nil
		}
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.scheduler.Finish()
}

// step makes a plan, and applies it to the stream. The caller starts and cancels the fetches.
func (f *rangeFetcher) step() (schedule.Plan, schedule.Route) {
	dl := f.dl
	now := time.Now()
	demands := f.readDemands(now)
	isInChain := dl.svc.chains.relays.Load() > 0 || dl.keepsOneSource()
	expectsReferral := dl.expectsReferral(now)
	f.mu.Lock()
	state := schedule.State{
		Present: f.copy.Present(), Wants: demands.wants, Whole: demands.whole,
		Stream: f.kind, IsThrottled: f.isThrottled.Swap(false), MayUseDelta: f.mayUseDelta, IsRelaying: isInChain,
		ExpectsReferral: expectsReferral,
	}
	stream, route := f.stream, f.route
	state.Offset = state.Present.RunAt(0)
	if stream != nil {
		_, isHeld := stream.LinkState()
		state.Offset, state.IsThrottled = stream.off.Load(), state.IsThrottled || isHeld
	}
	plan := f.scheduler.Step(now, state)
	if demands.hasClient || demands.whole != schedule.Unwanted || len(demands.wants) > 0 {
		f.usedAt = now
	}
	if min(now.Sub(f.usedAt), now.Sub(demands.clientLeftAt)) > AbandonDelay(dl.svc.self.Timeouts) && f.endErr == nil {
		f.endErr = errAbandoned
	}
	if f.endErr != nil {
		plan.StreamEnd = 0
	}
	f.plan = plan
	f.mu.Unlock()

	f.received.Store(state.Present.Len())
	if stream != nil {
		stream.setEnd(plan.StreamEnd) // first, or a limit for background work could end it like a failure
	}
	if demands.hadClient {
		f.setStreamPriority(demands.importers, plan.IsStreamAwaited || (plan.NeedsSource && demands.hasClient))
	}
	backoff.Wake(f.progressed)
	return plan, route
}

// readDemands returns who waits for the blob, with the rest of it as background work where that is allowed.
func (f *rangeFetcher) readDemands(now time.Time) demandSummary {
	svc := f.dl.svc
	demands := svc.demands.summarize(f.dl.digest)
	mayGetFirstReader := !demands.hadClient && now.Sub(f.createdAt) < quietDelay(svc.self.Timeouts)
	switch {
	case demands.whole == schedule.LongRead:
	case demands.hadClient && svc.upstreams.DescribeFetch(f.dl.digest).IsBackgroundPaused:
		// Without readers, the stream ends with the upstream's own error.
		demands.whole = schedule.Unwanted
		demands.wants = slices.DeleteFunc(demands.wants, func(w schedule.Want) bool { return w.Priority == schedule.Background })
	case demands.isRequired(), svc.reconciler.FitsCache(f.size), mayGetFirstReader:
		demands.whole = schedule.Background
	}
	return demands
}

func (f *rangeFetcher) setStreamPriority(importers []*Interest, isAwaited bool) {
	for _, one := range importers {
		one.SetAwaited(isAwaited)
	}
	if isAwaited {
		f.dl.promote()
	} else {
		f.dl.demote()
	}
}

// isFedBy reports whether the download gets its bytes from node, which must then not wait for it in turn.
func (f *rangeFetcher) isFedBy(node string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.route.Source == node
}

// isSeekingSource reports whether the download's source has failed, and no other has answered yet.
func (f *rangeFetcher) isSeekingSource() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.kind == schedule.OpeningStream && f.failedRoutes > 0
}

// checkNotEnded returns why the download must end, or nil. f may be nil.
func (f *rangeFetcher) checkNotEnded() error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.endErr
}

// SlowHolders returns the IDs of the nodes in this zone that have lately sent blobs far more slowly than other holders.
func (svc *Service) SlowHolders() []string { return svc.history.SlowHolders(time.Now()) }
