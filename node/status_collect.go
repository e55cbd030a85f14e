package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// snapshotTTL is how long a meshSnapshot is reused, so that the load on the members does not grow
// with the number of status requests.
const snapshotTTL = time.Second

// meshSnapshot is the part of the status that is collected from all members.
type meshSnapshot struct {
	copies        admin.CopiesStatus
	backlog       repairBacklog
	zones         []admin.ZoneTraffic
	transfers     []admin.TransferStatus
	transferCount int                      // number of transfers in the mesh, which may exceed len(transfers)
	clockSkews    map[string]time.Duration // by member ID; see Catalog.Clocks
	reports       map[string]selfReport
}

// repairBacklog is the copying that remains until no blob has too few copies; see mesh.Health.ShortBytes.
type repairBacklog struct {
	bytes    int64
	timeLeft time.Duration
	isNew    bool // no reconcile pass has missed a copy, and none has been missing for shortNoteDelay
}

// shortNoteDelay is how long a copy may be missing before the status warns. After every push, the
// last copy is missing for a moment.
const shortNoteDelay = time.Minute

func (n *Node) cachedMeshSnapshot(ctx context.Context) meshSnapshot {
	ctx = context.WithoutCancel(ctx) // other requests share the snapshot; so Get cannot fail either
	snapshot, _ := n.snapshots.Get(ctx, 0, func() (cached.Entry[meshSnapshot], error) {
		var s meshSnapshot
		var wg sync.WaitGroup
		wg.Go(func() { s.clockSkews = n.catalog.Clocks(ctx, n.members.Alive()) })
		reports, silent := n.gatherSelfReports(ctx, n.members.Alive(), true)
		for id := range reports {
			n.silences.Forget(id)
		}
		n.recordMissedReports(silent)

		blobReports := map[string]mesh.Report{}
		for id, report := range reports {
			if report.Blobs != nil {
				blobReports[id] = *report.Blobs
			}
		}
		blobs, uncounted := n.blobs.SumReports(ctx, blobReports)

		s.reports = reports
		s.copies, s.backlog = describeCopies(blobs.Health, uncounted, n.catalog.Members())
		s.zones = sumZoneTraffic(blobs.Health)
		s.transfers = describeTransfers(blobs.Transfers, n.nodeNames())
		s.transferCount = blobs.Transfers.Total
		wg.Wait()
		return cached.Entry[meshSnapshot]{Value: s, Expiry: time.Now().Add(snapshotTTL)}, nil
	})
	return snapshot
}

func describeCopies(h mesh.Health, silent []string, members []metadata.Member) (admin.CopiesStatus, repairBacklog) {
	c := admin.CopiesStatus{
		At: h.At, Blobs: h.Blobs, Short: h.Short, OneZone: h.OneZone, Lost: h.Lost, Unkept: h.Unkept,
		BytesToMove: h.BytesToMove, TimeToGo: h.TimeToGo, Recent: h.Short == int64(len(h.ShortOnes)),
	}
	for _, m := range members {
		if slices.Contains(h.UnkeptAt, m.ID) {
			c.UnkeptAt = append(c.UnkeptAt, m.Name)
		}
		if slices.Contains(silent, m.ID) {
			c.Silent = append(c.Silent, m.Name)
		}
	}
	slices.Sort(c.UnkeptAt)
	return c, repairBacklog{bytes: h.ShortBytes, timeLeft: h.ShortTime}
}

// sumZoneTraffic returns one row for each direction between two zones. It relies on h.Received being
// sorted by zones.
func sumZoneTraffic(h mesh.Health) (rows []admin.ZoneTraffic) {
	for _, t := range h.Received {
		if n := len(rows); n == 0 || rows[n-1].From != t.From || rows[n-1].To != t.To {
			rows = append(rows, admin.ZoneTraffic{From: t.From, To: t.To})
		}
		row := &rows[len(rows)-1]
		switch t.Cause {
		case mesh.CausePull:
			row.Pull += t.Bytes
		case mesh.CausePush:
			row.Push += t.Bytes
		case mesh.CauseRepair:
			row.Repair += t.Bytes
		case mesh.CauseRebalance:
			row.Rebalance += t.Bytes
		}
	}
	for i := range rows { // a link with savings has also received bytes, so its row exists
		row := &rows[i]
		for _, t := range h.Saved {
			if t.From == row.From && t.To == row.To {
				row.Saved += t.Bytes
			}
		}
		for _, d := range h.Deltas {
			if d.From == row.From && d.To == row.To {
				if row.Deltas == nil {
					row.Deltas = map[string]int64{}
				}
				row.Deltas[d.Result] += d.Layers
			}
		}
	}
	return rows
}

func describeTransfers(all mesh.Transfers, names map[string]admin.NodeName) []admin.TransferStatus {
	name := func(id string) admin.NodeName {
		if known, ok := names[id]; ok {
			return known
		}
		return admin.NodeName{Name: id}
	}
	list := make([]admin.TransferStatus, len(all.List))
	for i, t := range all.List {
		list[i] = admin.TransferStatus{
			Digest: t.Digest, From: name(t.From), To: name(t.To), Received: t.Received, Size: t.Size, Rate: t.Rate,
			Repair: t.Repair, Background: t.IsBackground,
			Delta: sitelist.DeltaProgress{Stage: sitelist.DeltaStage(t.DeltaStage), Percent: t.DeltaPercent},
		}
	}
	return list
}

// nodeNames returns the name and zone of each member, by ID.
func (n *Node) nodeNames() map[string]admin.NodeName {
	names := map[string]admin.NodeName{}
	for _, m := range n.catalog.Members() {
		names[m.ID] = admin.NodeName{Name: m.Name, Zone: m.Zone}
	}
	return names
}
