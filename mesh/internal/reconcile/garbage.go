package reconcile

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// Candidate is a copy that the next pass would delete as garbage.
type Candidate struct {
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size"`
	Used   time.Time     `json:"used"`
	Why    string        `json:"why"`
}

// MaxCandidates limits a list of garbage. A list may have one more entry, to show that it is
// incomplete.
const MaxCandidates = 1000

// ListGarbage returns up to n local copies that a pass would delete because nothing references them.
func (rc *Reconciler) ListGarbage(ctx context.Context, n int) ([]Candidate, error) {
	if err := rc.acquireGarbageListSlot(ctx); err != nil {
		return nil, err
	}
	defer func() { <-rc.garbageListSlot }()
	p, err := rc.newPass(ctx)
	if err != nil {
		return nil, err
	}
	if !p.synced {
		return nil, oci.ErrUnavailable.Because("cannot confirm the latest metadata with the leader")
	}
	p.mayDelete = true // list what a pass will delete once the settle delay is over
	list := []Candidate{}
	for batch, err := range rc.blobBatches(ctx, "") {
		if err == nil {
			err = p.resolveRefStates(batch)
		}
		if err != nil {
			return nil, err
		}
		rc.garbageBatches.Add(1)
		for i := range batch {
			v := &batch[i]
			if len(list) == min(n, MaxCandidates+1) {
				return list, nil
			}
			if decideAction(p.gatherFacts(v)) == actionDrop {
				list = append(list, Candidate{v.digest, v.size, v.lastUsed,
					fmt.Sprintf("no manifest names it, and it was not used for %v", rc.grace)})
			}
		}
	}
	return list, nil
}

// acquireGarbageListSlot waits until earlier calls of Garbage have finished, and takes the slot. While it
// waits, it reports their progress on ctx, so that the waiting client gives up only if those calls hang.
func (rc *Reconciler) acquireGarbageListSlot(ctx context.Context) error {
	for seen := rc.garbageBatches.Load(); ; {
		select {
		case rc.garbageListSlot <- struct{}{}:
			return nil
		case <-ctx.Done():
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		case <-time.After(time.Second):
		}
		if batches := rc.garbageBatches.Load(); batches != seen {
			seen = batches
			progress.Advance(ctx)
		}
	}
}

// purgeMargin allows for file times, which come from a coarse clock.
const purgeMargin = time.Second

// PurgeGarbage deletes the unreferenced copies that were last used before it called fence, and returns the bytes freed.
func (rc *Reconciler) PurgeGarbage(ctx context.Context, fence func(context.Context) error) (freed int64, err error) {
	began := rc.local.Now().Add(-purgeMargin)
	if err := fence(ctx); err != nil {
		return 0, err
	}
	defer rc.Wake() // a new pass updates Health
	p := &pass{Reconciler: rc}
	for batch, err := range rc.blobBatches(ctx, "") {
		if err == nil {
			err = p.resolveRefStates(batch)
		}
		if err != nil {
			return freed, err
		}
		for i := range batch {
			if v := &batch[i]; v.held && v.refState == refNone && p.removeCopy(v, adjustForClockSetBack(began)) {
				freed += v.size
				rc.self.Stats.Update(func(s *peers.Stats) { s.Dropped++; s.DroppedBytes += v.size })
			}
		}
	}
	return freed, nil
}

// adjustForClockSetBack returns t, moved back by as much as the wall clock has been set back since
// t. A t without a monotonic reading is returned unchanged.
func adjustForClockSetBack(t time.Time) time.Time {
	now := time.Now()
	return t.Add(min(now.Round(0).Sub(t)-now.Sub(t), 0))
}

// GarbageOf returns the result of Garbage on the given member.
func (rc *Reconciler) GarbageOf(ctx context.Context, node string, n int) (list []Candidate, err error) {
	if node == rc.self.ID {
		return rc.ListGarbage(ctx, n)
	}
	err = rc.peers.GetLong(ctx, node, fmt.Sprintf("/blobs/garbage?n=%d", n), &list)
	return list, err
}

// ServeGarbage handles the request of GarbageOf.
func (rc *Reconciler) ServeGarbage(w http.ResponseWriter, r *http.Request) error {
	n, err := strconv.Atoi(r.URL.Query().Get("n"))
	if err != nil || n < 0 {
		return oci.ErrUnsupported.Because("n %.40q", r.URL.Query().Get("n"))
	}
	w, r, finish := progress.Serve(w, r)
	defer finish(true)
	list, err := rc.ListGarbage(r.Context(), n)
	if err != nil {
		peers.WriteError(w, err) // through w, because the response may have begun
		return nil
	}
	return peers.WriteJSON(w, list)
}
