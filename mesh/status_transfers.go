package mesh

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Transfers is a truncated list of running transfers, most remaining bytes first, with their total
// number.
type Transfers struct {
	List  []Transfer `json:"list"`
	Total int        `json:"total"`
}

// MaxTransfers limits the length of Transfers.List.
const MaxTransfers = 100

// inboundTransfers tracks the streams that this node is receiving. The zero value is ready to use.
type inboundTransfers struct {
	remote linkqueue.Meter // rate of all streams from outside the zone

	mu     sync.Mutex
	active map[*sourceStream]struct{} // at most one stream per download
}

func (in *inboundTransfers) add(src *sourceStream) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.active == nil {
		in.active = map[*sourceStream]struct{}{}
	}
	in.active[src] = struct{}{}
}

// remoteRate returns the bytes per second that arrive from outside the zone, or 0 if no download is
// running.
func (in *inboundTransfers) remoteRate() int64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.active) == 0 {
		return 0
	}
	return in.remote.Rate(time.Now())
}

func (in *inboundTransfers) remove(src *sourceStream) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.active, src)
}

// Transfers returns the transfers that this node is receiving, most remaining bytes first.
func (b *Blobs) Transfers() []Transfer {
	b.inbound.mu.Lock()
	list := make([]Transfer, 0, len(b.inbound.active))
	for src := range b.inbound.active {
		received := src.dl.position.offset.Load()
		if f := src.dl.fetcher.Load(); f != nil {
			received = max(received, f.received.Load())
		}
		list = append(list, Transfer{
			Digest: src.dl.digest, From: src.node, To: b.self.ID, Repair: src.dl.isRepair,
			Received: min(received, src.size), Size: src.size, Rate: src.meter.Rate(time.Now()),
		})
	}
	b.inbound.mu.Unlock()
	slices.SortFunc(list, compareByRemainingBytes)
	return list
}

func compareByRemainingBytes(a, b Transfer) int {
	return cmp.Or(-cmp.Compare(a.Size-a.Received, b.Size-b.Received), cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.To, b.To))
}

func truncateTransfers(list []Transfer) Transfers {
	return Transfers{List: list[:min(len(list), MaxTransfers)], Total: len(list)}
}

// TransfersTo returns the transfers to the given members, up to MaxTransfers for each.
func (b *Blobs) TransfersTo(ctx context.Context, ids []string) (list []Transfer) {
	nodes := slices.DeleteFunc(b.self.Members.Ring().Nodes(), func(n ring.Node) bool { return !slices.Contains(ids, n.ID) })
	for _, t := range b.collectTransfers(ctx, nodes) {
		list = append(list, t.List...)
	}
	return list
}

// collectTransfers asks each of nodes for its incoming transfers. The entry of a node that is down
// or does not answer is empty.
func (b *Blobs) collectTransfers(ctx context.Context, nodes []ring.Node) []Transfers {
	r := b.self.Members.Ring()
	all := make([]Transfers, len(nodes))
	b.peers.ForEachLiveNode(nodes, func(i int, node string) {
		if node == b.self.ID {
			all[i] = truncateTransfers(b.Transfers())
			return
		}
		var theirs Transfers
		if b.peers.CallJSON(ctx, statusTimeout, node, "/blobs/transfers", nil, &theirs) != nil {
			return
		}
		for _, t := range theirs.List[:min(len(theirs.List), MaxTransfers)] {
			_, known := r.Node(t.From)
			if _, err := oci.ParseDigest(t.Digest.String()); err == nil && (known || t.From == peers.UpstreamID) {
				t.To = node // a member can report only its own transfers
				all[i].List = append(all[i].List, t)
			}
		}
		all[i].Total = max(theirs.Total, len(all[i].List))
	})
	return all
}

// MeshTransfers returns the transfers to all members that answer.
func (b *Blobs) MeshTransfers(ctx context.Context) Transfers {
	sum := []Transfer{}
	total := 0
	for _, t := range b.collectTransfers(ctx, b.self.Members.Ring().Nodes()) {
		sum = append(sum, t.List...)
		total += t.Total
	}
	slices.SortFunc(sum, compareByRemainingBytes)
	return Transfers{List: sum[:min(len(sum), MaxTransfers)], Total: total}
}

func (b *Blobs) serveTransfers(w http.ResponseWriter, _ *http.Request) error {
	return peers.WriteJSON(w, truncateTransfers(b.Transfers()))
}
