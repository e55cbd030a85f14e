package mesh

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Candidate is a copy that the next pass drops as garbage.
type Candidate struct {
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size"`
	Used   time.Time     `json:"used"`
	Why    string        `json:"why"`
}

// MaxCandidates bounds a list of garbage, but for one that shows that there are
// more.
const MaxCandidates = 1000

// Garbage lists up to n copies that a pass now would drop here since nothing
// names their bytes. Copies that would be evicted are no garbage: their blobs
// stay.
func (b *Blobs) Garbage(ctx context.Context, n int) ([]Candidate, error) {
	select {
	case b.garbageListSlot <- struct{}{}:
		defer func() { <-b.garbageListSlot }()
	case <-ctx.Done():
		return nil, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	p, err := b.newPass(ctx)
	if err != nil {
		return nil, err
	}
	if !p.synced {
		return nil, oci.ErrUnavailable.Because("cannot confirm the latest metadata with the leader")
	}
	p.mayDelete = true // or will be
	list := []Candidate{}
	for batch, err := range b.blobBatches(ctx) {
		if err == nil {
			err = p.classifyUnwanted(batch)
		}
		if err != nil {
			return nil, err
		}
		for i := range batch {
			v := &batch[i]
			if len(list) == min(n, MaxCandidates+1) {
				return list, nil
			}
			if decideAction(p.gatherFacts(v)) == actionDrop {
				list = append(list, Candidate{v.digest, v.size, v.lastUsed, fmt.Sprintf("no manifest names it, and it was not used for %v", b.grace)})
			}
		}
	}
	return list, nil
}

// purgeMargin allows for the times of files, which come from a coarse clock.
const purgeMargin = time.Second

// Purge drops the copies here that nothing names, without waiting for the grace, and returns
// their bytes. fence takes the place of the grace: once it returns, what was placed before it
// is either named in this replica, or has to be placed again, which marks it used.
func (b *Blobs) Purge(ctx context.Context, fence func(context.Context) error) (freed int64, err error) {
	began := time.Now().Add(-purgeMargin)
	if err := fence(ctx); err != nil {
		return 0, err
	}
	defer b.Wake() // for the figures of Health
	p := &reconcilePass{b: b}
	for batch, err := range b.blobBatches(ctx) {
		if err == nil {
			err = p.classifyUnwanted(batch)
		}
		if err != nil {
			return freed, err
		}
		for i := range batch {
			if v := &batch[i]; v.held && v.refState == refNone && p.removeCopy(v, adjustForClockSetBack(began)) {
				freed += v.size
				b.stats.update(func(s *Stats) { s.Dropped++; s.DroppedBytes += v.size })
			}
		}
	}
	return freed, nil
}

// adjustForClockSetBack returns t, or less by as much as the clock was set back since.
func adjustForClockSetBack(t time.Time) time.Time {
	now := time.Now()
	return t.Add(min(now.Round(0).Sub(t)-now.Sub(t), 0))
}

// GarbageOf is Garbage at a member.
func (b *Blobs) GarbageOf(ctx context.Context, node string, n int) (list []Candidate, err error) {
	if node == b.id {
		return b.Garbage(ctx, n)
	}
	err = b.callPeerJSON(ctx, b.timeouts.Persist, node, fmt.Sprintf("/blobs/garbage?n=%d", n), nil, &list)
	return list, err
}

func (b *Blobs) serveGarbage(w http.ResponseWriter, r *http.Request) error {
	n, err := strconv.Atoi(r.URL.Query().Get("n"))
	if err != nil || n < 0 {
		return oci.ErrUnsupported.Because("n %.40q", r.URL.Query().Get("n"))
	}
	list, err := b.Garbage(r.Context(), n)
	if err != nil {
		return err
	}
	return b.writeJSON(w, list)
}
