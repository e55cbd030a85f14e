package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/mesh"
)

// lookEvery is how often this node asks the members what they see, however many
// clients ask it.
const lookEvery = time.Second

// meshLook is the last answer of all members. Requests that come while this node asks
// them wait for it; package mesh bounds the time.
type meshLook struct {
	mu   sync.Mutex
	at   time.Time
	last seen
}

// seen is what the members answered.
type seen struct {
	copies    CopiesStatus
	backlog   repairBacklog
	zones     []ZoneTraffic
	transfers []TransferStatus
	total     int                      // transfers
	clocks    map[string]time.Duration // of members, as Catalog.Clocks has them
	about     map[string]selfReport
}

// repairBacklog is the copying that remains until no blob has too few copies; see mesh.Health.ShortBytes.
type repairBacklog struct {
	bytes    int64
	timeLeft time.Duration
}

func (n *Node) look(ctx context.Context) seen {
	l := &n.looked
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at.IsZero() || time.Since(l.at) >= lookEvery {
		// The end of one request must not end the look for the others.
		ctx := context.WithoutCancel(ctx)
		var asking sync.WaitGroup
		asking.Go(func() { l.last.copies, l.last.backlog, l.last.zones = n.lookAtCopies(ctx) })
		asking.Go(func() { l.last.clocks = n.catalog.Clocks(ctx, n.members.Alive()) })
		asking.Go(func() { l.last.about = n.aboutMembers(ctx, n.members.Alive()) })
		asking.Go(func() { l.last.transfers, l.last.total = n.lookAtTransfers(ctx) })
		asking.Wait()
		l.at = time.Now()
	}
	return l.last
}

func (n *Node) lookAtCopies(ctx context.Context) (CopiesStatus, repairBacklog, []ZoneTraffic) {
	h, silent := n.blobs.MeshHealth(ctx)
	c := CopiesStatus{
		At: h.At, Blobs: h.Blobs, Short: h.Short, OneZone: h.OneZone, Lost: h.Lost, Unkept: h.Unkept,
		BytesToMove: h.BytesToMove, TimeToGo: h.TimeToGo, Recent: h.Short == int64(len(h.ShortOnes)),
	}
	for _, m := range n.catalog.Members() {
		if slices.Contains(h.UnkeptAt, m.ID) {
			c.UnkeptAt = append(c.UnkeptAt, m.Name)
		}
		if slices.Contains(silent, m.ID) {
			c.Silent = append(c.Silent, m.Name)
		}
	}
	slices.Sort(c.UnkeptAt)
	return c, repairBacklog{bytes: h.ShortBytes, timeLeft: h.ShortTime}, zoneTraffic(h)
}

// zoneTraffic makes a row of each way between two zones. Its lists are in order.
func zoneTraffic(h mesh.Health) (rows []ZoneTraffic) {
	for _, t := range h.Received {
		if n := len(rows); n == 0 || rows[n-1].From != t.From || rows[n-1].To != t.To {
			rows = append(rows, ZoneTraffic{From: t.From, To: t.To})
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
	for i := range rows { // what is saved on a link has some bytes that crossed it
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

func (n *Node) lookAtTransfers(ctx context.Context) ([]TransferStatus, int) {
	names := n.nodeNames()
	name := func(id string) NodeName {
		if known, ok := names[id]; ok {
			return known
		}
		return NodeName{Name: id}
	}
	all := n.blobs.MeshTransfers(ctx)
	list := make([]TransferStatus, len(all.List))
	for i, t := range all.List {
		list[i] = TransferStatus{Digest: t.Digest, From: name(t.From), To: name(t.To), Received: t.Received, Size: t.Size, Rate: t.Rate, Repair: t.Repair}
	}
	return list, all.Total
}

// nodeNames returns the names and zones of the members, by their ids.
func (n *Node) nodeNames() map[string]NodeName {
	names := map[string]NodeName{}
	for _, m := range n.catalog.Members() {
		names[m.ID] = NodeName{Name: m.Name, Zone: m.Zone}
	}
	return names
}
