package mesh

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/api/progress"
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

// Garbage lists up to n local copies that a pass would delete now because nothing references them.
// It does not list copies that would be evicted, because their blobs remain in the mesh.
func (b *Blobs) Garbage(ctx context.Context, n int) ([]Candidate, error) {
	return b.reconciler.listGarbage(ctx, n)
}

func (rc *reconciler) listGarbage(ctx context.Context, n int) ([]Candidate, error) {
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
				list = append(list, Candidate{v.digest, v.size, v.lastUsed, fmt.Sprintf("no manifest names it, and it was not used for %v", rc.grace)})
			}
		}
	}
	return list, nil
}

// acquireGarbageListSlot waits until earlier calls of Garbage have finished, and takes the slot. While it
// waits, it reports their progress on ctx, so that the waiting client gives up only if those calls hang.
func (rc *reconciler) acquireGarbageListSlot(ctx context.Context) error {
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

// Purge deletes the unreferenced local copies without waiting for the grace period, and returns the
// bytes freed. fence replaces the grace period: once it returns, each blob placed before it is
// either referenced in this replica, or must be placed again, which marks it as used.
func (b *Blobs) Purge(ctx context.Context, fence func(context.Context) error) (freed int64, err error) {
	return b.reconciler.purgeGarbage(ctx, fence)
}

func (rc *reconciler) purgeGarbage(ctx context.Context, fence func(context.Context) error) (freed int64, err error) {
	began := rc.currentUseTime().Add(-purgeMargin)
	if err := fence(ctx); err != nil {
		return 0, err
	}
	defer rc.wake() // a new pass updates Health
	p := &reconcilePass{reconciler: rc}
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
				rc.b.stats.update(func(s *Stats) { s.Dropped++; s.DroppedBytes += v.size })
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
func (b *Blobs) GarbageOf(ctx context.Context, node string, n int) (list []Candidate, err error) {
	if node == b.id {
		return b.Garbage(ctx, n)
	}
	err = peer.Call(ctx, b.client, peer.Request{
		Method: http.MethodGet, Node: node, Path: fmt.Sprintf("/blobs/garbage?n=%d", n),
		Idempotent: true, IsLong: true, MaxResponse: maxCallResponseSize,
	}, &list)
	return list, unavailableIfUnreadable(err)
}

func (b *Blobs) serveGarbage(w http.ResponseWriter, r *http.Request) error {
	n, err := strconv.Atoi(r.URL.Query().Get("n"))
	if err != nil || n < 0 {
		return oci.ErrUnsupported.Because("n %.40q", r.URL.Query().Get("n"))
	}
	w, r, finish := progress.Serve(w, r)
	defer finish(true)
	list, err := b.Garbage(r.Context(), n)
	if err != nil {
		writePeerError(w, err) // through w, because the response may have begun
		return nil
	}
	return b.writeJSON(w, list)
}
