package census

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

// steppedWorker is the worker of a1 in an idle mesh. The test runs its steps.
type steppedWorker struct {
	*worker
	m   *testMesh
	now time.Time
}

func newSteppedWorker(t *testing.T, members string) *steppedWorker {
	m := newIdleMesh(t, members, "", "")
	return &steppedWorker{worker: &worker{Census: m.running["a1"]}, m: m, now: time.Now()}
}

func (w *steppedWorker) step() (hasMore bool) { return w.checkNextBlobs(w.m.t.Context(), w.now) }

func (w *steppedWorker) finishSteps() {
	w.m.t.Helper()
	for range 100 {
		if !w.step() {
			return
		}
	}
	w.m.t.Fatal("the worker does not come to rest")
}

// pushFor confirms a new blob that the member reporter counts.
func (w *steppedWorker) pushFor(reporter string, at time.Time, holders ...string) digest.Digest {
	for i := 0; ; i++ {
		name := string(rune('A' + i))
		d := digest.FromString(name)
		if _, isTaken := w.m.uses[d]; !isTaken && newTopology(w.m.ring).reporter(d) == reporter {
			return w.m.push(name, at, holders...)
		}
	}
}

// pagedReplica lists one blob on each page, or fails with err.
type pagedReplica struct {
	Catalog
	err error
}

func (r pagedReplica) WantedUnsized(after digest.Digest, _ int) ([]metadata.Want, error) {
	if r.err != nil {
		return nil, r.err
	}
	return r.Catalog.WantedUnsized(after, 1)
}

func TestAScanCountsOwnBlobsAndIsCompleteOnlyAfterTheLast(t *testing.T) {
	w := newSteppedWorker(t, "a1 a2")
	w.cfg.Catalog = pagedReplica{Catalog: w.cfg.Catalog}
	pushedAt := w.now.Add(-time.Hour)
	for range 8 {
		w.pushFor("a1", pushedAt, "a1")
		w.pushFor("a1", pushedAt, "a1", "a2")
		w.pushFor("a2", pushedAt, "a1")
	}
	w.takeInbox() // the pushes were before the start

	if hasMore := w.step(); !hasMore || w.Current().View != "" {
		t.Fatalf("after the first pages, the report is %+v, and more steps follow: %t; want an incomplete one, and more", w.Current(), hasMore)
	}
	w.finishSteps()

	if got := w.Current(); got.View == "" || got.Short != 8 || !got.ShortSince.Equal(pushedAt) {
		t.Errorf("after the scan, the report is %+v; want it complete, with 8 blobs short since %s", got, pushedAt)
	}
}

func TestAScanTakesEachBlobsUseFromAfterTheMembersAnswers(t *testing.T) {
	w := newSteppedWorker(t, "a1")
	ds := []digest.Digest{w.pushFor("a1", w.now), w.pushFor("a1", w.now), w.pushFor("a1", w.now, "a1")}
	w.m.commit(ds[0], metadata.BlobUse{})
	w.m.commit(ds[2], metadata.BlobUse{IsWanted: true, IsLost: true})
	w.startScanIfNeeded(w.m.ring, true, w.now)

	err := w.checkScanned(t.Context(), []metadata.Want{{Digest: ds[0]}, {Digest: ds[1]}, {Digest: ds[2], Lost: true}}, w.now)

	if losses := w.losses.takeAll(); err != nil || w.Current().Lost != 2 || !slices.Equal(losses, ds[1:]) {
		t.Errorf("of a deleted, a vanished and a recorded blob, %v are lost, %v; want the last two", losses, err)
	}
}

func TestCountsAreIncompleteAfterAStepThatMayHaveDroppedEvents(t *testing.T) {
	failRead := func(failing int) func(*steppedWorker) {
		return func(w *steppedWorker) {
			w.cfg.Catalog = hookedReplica{w.cfg.Catalog, new(int), func(number int) error {
				if number == failing {
					return oci.ErrUnavailable
				}
				return nil
			}}
		}
	}
	for name, disturb := range map[string]func(*steppedWorker){
		"the node is not ready": func(w *steppedWorker) { w.cfg.IsReady = func() bool { return false } },
		"no member is known":    func(w *steppedWorker) { w.cfg.Members = &testMesh{ring: ring.New(nil, 3)} },
		"a check fails":         failRead(1),
		"a check fails before a scan": func(w *steppedWorker) {
			w.inbox.needsScan = true
			failRead(1)(w)
		},
		"a scan cannot read the uses": func(w *steppedWorker) {
			w.OnBlobs(nil)
			failRead(1)(w)
		},
		"a scan cannot list the blobs": func(w *steppedWorker) {
			w.OnBlobs(nil)
			w.cfg.Catalog = pagedReplica{w.cfg.Catalog, oci.ErrUnavailable}
		},
	} {
		w := newSteppedWorker(t, "a1 a2")
		w.finishSteps()
		working := w.cfg
		w.pushFor("a1", w.now, "a1")

		disturb(w)
		if hasMore := w.step(); hasMore || w.Current().View != "" {
			t.Errorf("%s: the report is %+v, and a step follows at once: %t; want an incomplete one, and a pause", name, w.Current(), hasMore)
		}

		w.cfg = working
		w.finishSteps()
		if got := w.Current(); got.View == "" || got.Short != 1 {
			t.Errorf("%s: afterwards, the report is %+v; want it complete, with the short blob", name, got)
		}
	}
}

func TestANodeThatIsNotReadyReportsNoLoss(t *testing.T) {
	w := newSteppedWorker(t, "a1")
	w.cfg.IsReady = func() bool { return false }
	w.pushFor("a1", w.now)

	w.step()

	if losses := w.losses.takeAll(); len(losses) > 0 || w.Current().Lost > 0 {
		t.Errorf("the losses are %v, and the report is %+v; want none before the other members may be known", losses, w.Current())
	}
}

func TestEachPushedBlobCountsOnceWithItsOwnRisk(t *testing.T) {
	for _, limit := range []int{maxEntries, 0} {
		w := newSteppedWorker(t, "a1 a2")
		w.ledger.limit = limit
		w.finishSteps()
		var own []digest.Digest
		for range 8 {
			own = append(own, w.pushFor("a1", w.now, "a1"))
			w.pushFor("a1", w.now, "a1", "a2")
			w.pushFor("a2", w.now, "a1")
		}

		w.step()
		if got := w.Current(); got.Short != 8 {
			t.Errorf("limit %d: after the pushes, the report is %+v; want 8 short blobs", limit, got)
		}
		for d := range w.ledger.entries {
			if !slices.Contains(own, d) {
				t.Errorf("limit %d: %s is at risk; want only %v", limit, d, own)
			}
		}

		w.cfg.Catalog = pagedReplica{Catalog: w.cfg.Catalog}
		w.OnBlobs(nil)
		w.step()
		if got := w.Current(); got.Short != 8 {
			t.Errorf("limit %d: during a scan, the report is %+v; want 8 short blobs", limit, got)
		}
	}
}

func TestAScanStartsWhenTheCountsMayBeOutOfDate(t *testing.T) {
	setDomain := func(w *steppedWorker) { w.m.changeNodes(func() { w.m.nodes[1].Domain = "r1" }) }
	restoreAndLoseWitness := func(w *steppedWorker) {
		w.OnBlobs(nil)
		w.m.setDown("w1", true)
	}
	wait := func(d time.Duration) func(*steppedWorker) {
		return func(w *steppedWorker) { w.now = w.now.Add(d) }
	}
	idle := overflow{hasBlobs: true}
	awaited := overflow{hasBlobs: true, isAwaited: true}
	for name, row := range map[string]struct {
		overflow              overflow
		scanTook              time.Duration
		change                func(*steppedWorker)
		wantsScan, isOutdated bool
	}{
		"time passes":                 {change: wait(time.Hour)},
		"the same members":            {overflow: overflow{dependsOnRoster: true}, change: func(w *steppedWorker) { w.m.changeNodes(func() {}) }},
		"an owner goes down":          {change: func(w *steppedWorker) { w.m.setDown("a2", true) }, wantsScan: true, isOutdated: true},
		"an owner gets a domain":      {change: setDomain, wantsScan: true, isOutdated: true},
		"a witness goes down":         {change: func(w *steppedWorker) { w.m.setDown("w1", true) }},
		"a needed witness goes down":  {overflow: overflow{dependsOnRoster: true}, change: func(w *steppedWorker) { w.m.setDown("w1", true) }, wantsScan: true, isOutdated: true},
		"all blobs may have changed":  {change: func(w *steppedWorker) { w.OnBlobs(nil) }, wantsScan: true, isOutdated: true},
		"the same, with new members":  {change: restoreAndLoseWitness, wantsScan: true, isOutdated: true},
		"too many blobs have changed": {change: func(w *steppedWorker) { w.OnBlobs(make([]digest.Digest, maxPending+1)) }, wantsScan: true, isOutdated: true},
		"a recent overflow":           {overflow: idle, change: wait(overflowScanInterval - 1)},
		"an old overflow":             {overflow: idle, change: wait(overflowScanInterval), wantsScan: true},
		"a recent awaited overflow":   {overflow: awaited, change: wait(awaitedOverflowScanInterval - 1)},
		"an old awaited overflow":     {overflow: awaited, change: wait(awaitedOverflowScanInterval), wantsScan: true},
		"the same, after a slow scan": {overflow: awaited, scanTook: time.Minute, change: wait(awaitedOverflowScanInterval)},
	} {
		w := newSteppedWorker(t, "a1 a2 w1")
		w.finishSteps()
		w.ledger.overflow = row.overflow
		w.scanTook = row.scanTook

		row.change(w)
		_, _, needsScan := w.takeInbox()
		w.startScanIfNeeded(w.m.ring, needsScan, w.now)

		if isScanning := w.scan != nil; isScanning != row.wantsScan || (w.view == "") != row.isOutdated {
			t.Errorf("%s: a scan runs: %t, and the view is %q; want a scan: %t, and no view: %t", name, isScanning, w.view, row.wantsScan, row.isOutdated)
		}
	}
}

func TestARunningScanFollowsTheMembers(t *testing.T) {
	w := newSteppedWorker(t, "a1 a2 w1")
	w.startScanIfNeeded(w.m.ring, false, w.now)
	first := w.scan

	w.m.setDown("w1", true)
	w.startScanIfNeeded(w.m.ring, false, w.now)
	if w.scan != first || w.scan.locator.topology.Ring != w.m.ring {
		t.Error("after a witness went down, the scan starts again or has the old members; want it continued with the new ones")
	}

	w.m.setDown("a2", true)
	w.startScanIfNeeded(w.m.ring, false, w.now)
	if w.scan == first {
		t.Error("after an owner went down, the scan continues; want a new one")
	}
}

func TestARiskDatesFromThePushOrFromTheLastChangeOfOwners(t *testing.T) {
	w := newSteppedWorker(t, "a1 a2 a3 w1")
	w.finishSteps()
	pushedAt := w.now.Add(-time.Hour)
	w.m.setDown("w1", true)
	w.finishSteps()

	w.pushFor("a1", pushedAt, "a1")
	w.pushFor("a2", pushedAt, "a1")
	w.finishSteps()
	if got := w.Current(); got.Short != 1 || !got.ShortSince.Equal(pushedAt) {
		t.Errorf("after the pushes, the report is %+v; want its own blob short since %s", got, pushedAt)
	}

	w = newSteppedWorker(t, "a1")
	w.pushFor("a1", pushedAt, "a1")
	w.finishSteps()
	w.m.changeNodes(func() { w.m.nodes = append(w.m.nodes, ring.Node{ID: "a2", Zone: "a", Weight: 1}) })
	w.pushFor("a1", pushedAt, "a1")
	w.finishSteps()
	if got := w.Current(); !got.ShortSince.Equal(w.now) {
		t.Errorf("after an owner has joined, the report is %+v; want blobs short since %s", got, w.now)
	}
}

func TestALossIsReportedOnceAndForgottenWithItsBlob(t *testing.T) {
	w := newSteppedWorker(t, "a1")
	for i, step := range []struct {
		availability Availability
		isReported   bool
	}{{Unproven, false}, {Unavailable, true}, {Unavailable, false}, {Lost, false}, {Available, false}, {Lost, true}} {
		w.recordRisk("layer", risk{availability: step.availability}, w.now, w.now, false)

		if losses := w.losses.takeAll(); slices.Contains(losses, "layer") != step.isReported {
			t.Errorf("step %d: the losses are %v; want %+v", i, losses, step)
		}
	}

	w.finishSteps()
	if got := w.Current(); got.Lost != 0 {
		t.Errorf("after a scan without the blob, the report is %+v; want no loss", got)
	}
}

func TestAReportWaitsForItsOwnStepAndForTheScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSteppedWorker(t, "a1 a2")
		d := w.pushFor("a1", w.now, "a1")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		results := make(chan bool, 1)
		request := func() {
			go func() { results <- w.awaitChecks(ctx) }()
			synctest.Wait()
		}
		isAnswered := func() bool {
			synctest.Wait()
			return len(results) > 0
		}

		request()
		w.cfg.IsReady = func() bool { return false }
		w.step()
		if isAnswered() || len(w.wake) == 0 {
			t.Fatal("the request is answered before the first scan, or does not wake the worker")
		}

		w.cfg.IsReady = func() bool { return true }
		w.finishSteps()
		if !isAnswered() || !<-results {
			t.Fatal("the request is not answered after the scan")
		}

		w.m.replicate(d)
		w.step()
		request()
		if isAnswered() || w.Current().Short != 1 {
			t.Fatalf("before the next step, the second request is answered, or the report is %+v; want the blob not yet due", w.Current())
		}

		w.step()
		if !isAnswered() || !<-results || w.Current().Short != 0 {
			t.Errorf("after the next step, the report is %+v; want an answer that covers the new copy", w.Current())
		}
	})
}
