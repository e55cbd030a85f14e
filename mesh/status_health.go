package mesh

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// addHealth merges another node's figures into h.
func addHealth(h *Health, o Health) {
	if h.At.IsZero() || o.At.Before(h.At) {
		h.At = o.At
	}
	if h.Membership != o.Membership {
		h.Membership = ""
	}
	h.Owns = h.Owns || o.Owns
	h.Leaves = h.Leaves || o.Leaves
	h.Synced = h.Synced && o.Synced
	h.TimeToGo, h.ShortTime = max(h.TimeToGo, o.TimeToGo), max(h.ShortTime, o.ShortTime)
	h.ZoneRate = 0
	h.Received = link.AddTraffic(h.Received, o.Received)
	h.Saved, h.Deltas = link.AddTraffic(h.Saved, o.Saved), deltas.AddResults(h.Deltas, o.Deltas)
	h.ShortOnes = slices.Concat(h.ShortOnes, o.ShortOnes)
	for _, f := range []struct {
		to   *int64
		from int64
	}{
		{&h.Blobs, o.Blobs}, {&h.Short, o.Short}, {&h.OneZone, o.OneZone}, {&h.Lost, o.Lost},
		{&h.HeldBlobs, o.HeldBlobs}, {&h.HeldBytes, o.HeldBytes},
		{&h.CacheBlobs, o.CacheBlobs}, {&h.CacheBytes, o.CacheBytes},
		{&h.Unkept, o.Unkept}, {&h.OnlyHere, o.OnlyHere}, {&h.BytesToMove, o.BytesToMove}, {&h.Pace, o.Pace},
		{&h.Inflow, o.Inflow}, {&h.ShortBytes, o.ShortBytes}, {&h.Dropped, o.Dropped}, {&h.Evicted, o.Evicted},
		{&h.Repaired, o.Repaired}, {&h.Failed, o.Failed},
	} {
		*f.to += f.from
	}
}

// Health returns the findings of this node's last pass, with current figures for repairs, pins and
// traffic.
func (b *Blobs) Health() Health {
	h := b.reconciler.Health()
	h.ZoneRate = b.links.Rate()
	h.Inflow = b.downloads.RemoteRate()
	h.Received, _ = b.links.Traffic()
	h.Deltas, h.Saved = b.deltas.Results()
	return h
}

// HealthOf returns the result of Health on the given member.
func (b *Blobs) HealthOf(ctx context.Context, node string) (h Health, err error) {
	if node == b.self.ID {
		return b.Health(), nil
	}
	err = b.peers.CallJSON(ctx, statusTimeout, node, "/blobs/health", nil, &h)
	return h, err
}

// statusTimeout is how long a member may take to report its health or its transfers.
const statusTimeout = 2 * time.Second

// Report is what a member contributes about blobs to the status of the mesh.
type Report struct {
	Health    Health    `json:"health"`
	Transfers Transfers `json:"transfers"`
}

// ReportOf returns the report of a member. For another member that takes two requests; for this one it cannot fail.
func (b *Blobs) ReportOf(ctx context.Context, node string) (Report, error) {
	health, err := b.HealthOf(ctx, node)
	if err != nil {
		return Report{}, err
	}
	transfers, _ := b.fetchTransfers(ctx, node) // the health counts without them
	return Report{health, transfers}, nil
}

// SumReports returns what MeshHealth and MeshTransfers do, from reports that the caller has collected, by member ID.
func (b *Blobs) SumReports(ctx context.Context, reports map[string]Report) (_ Report, silent []string) {
	var sum Health
	var transfers []Transfers
	r := b.self.Members.Ring()
	for _, n := range r.Nodes() {
		transfers = append(transfers, sanitizeTransfers(r, n.ID, reports[n.ID].Transfers))
		h := reports[n.ID].Health
		switch {
		case h.At.IsZero():
			silent = append(silent, n.ID)
			continue
		case sum.At.IsZero():
			sum = h
		default:
			addHealth(&sum, h)
		}
		if h.Unkept > 0 {
			sum.UnkeptAt = append(sum.UnkeptAt, n.ID)
		}
	}
	b.recheckUnderReplicated(ctx, &sum)
	return Report{sum, sumTransfers(transfers)}, silent
}

// recheckUnderReplicated removes blobs that are now fully replicated or unreferenced from h.Short and
// h.ShortOnes, because the passes that counted them as under-replicated may be minutes old. If there are too
// many to check, it keeps the count and clears h.ShortOnes.
func (b *Blobs) recheckUnderReplicated(ctx context.Context, h *Health) {
	if h.Short != int64(len(h.ShortOnes)) || h.Short > reconcile.MaxRecheckedShort {
		h.ShortOnes = nil
		return
	}
	if h.Short == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	short, err := b.reconciler.ListShort(ctx, h.ShortOnes)
	if err != nil {
		return
	}
	h.ShortOnes = short
	h.Short = int64(len(short))
}

func (b *Blobs) serveHealth(w http.ResponseWriter, _ *http.Request) error {
	return peers.WriteJSON(w, b.Health())
}
