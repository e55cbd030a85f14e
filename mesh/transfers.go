package mesh

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Transfer is a blob on its way from one node to another, which asked for it.
type Transfer struct {
	Digest   digest.Digest `json:"digest"`
	From     string        `json:"from"`     // id of the node that sends
	To       string        `json:"to"`       // of the one that receives
	Received int64         `json:"received"` // bytes, from others before too
	Size     int64         `json:"size"`
	Rate     int64         `json:"rate,omitempty"` // bytes a second that From sends now
	Repair   bool          `json:"repair"`         // of a copy that the node is to have; else a client waits, there or at another node of the zone
}

// Transfers is some of the transfers that are under way, most bytes to come
// first, and how many there are.
type Transfers struct {
	List  []Transfer `json:"list"`
	Total int        `json:"total"`
}

// MaxTransfers bounds a list of transfers.
const MaxTransfers = 100

// inboundTransfers is what this node receives now. The zero value is ready.
type inboundTransfers struct {
	remote rateMeter // of all that comes from outside the zone

	mu     sync.Mutex
	active map[*sourceStream]struct{} // one for each download at most
}

func (in *inboundTransfers) add(src *sourceStream) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.active == nil {
		in.active = map[*sourceStream]struct{}{}
	}
	in.active[src] = struct{}{}
}

// remoteRate returns Health.Inflow: none while no download runs.
func (in *inboundTransfers) remoteRate() int64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.active) == 0 {
		return 0
	}
	return in.remote.rate(time.Now())
}

func (in *inboundTransfers) remove(src *sourceStream) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.active, src)
}

// Transfers returns all that this node receives from others now, in the order
// of a Transfers.
func (b *Blobs) Transfers() []Transfer {
	b.inbound.mu.Lock()
	list := make([]Transfer, 0, len(b.inbound.active))
	for src := range b.inbound.active {
		list = append(list, Transfer{
			Digest: src.dl.digest, From: src.node, To: b.id, Repair: src.dl.isRepair,
			Received: min(src.dl.position.offset.Load(), src.size), Size: src.size, Rate: src.meter.rate(time.Now()),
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

// TransfersTo returns the transfers to some members, up to MaxTransfers of each.
func (b *Blobs) TransfersTo(ctx context.Context, ids []string) (list []Transfer) {
	nodes := slices.DeleteFunc(b.members.Ring().Nodes(), func(n ring.Node) bool { return !slices.Contains(ids, n.ID) })
	for _, t := range b.collectTransfers(ctx, nodes) {
		list = append(list, t.List...)
	}
	return list
}

// collectTransfers returns the transfers to each of nodes. Those that are down, or do not say what
// they receive, have none.
func (b *Blobs) collectTransfers(ctx context.Context, nodes []ring.Node) []Transfers {
	r := b.members.Ring()
	all := make([]Transfers, len(nodes))
	b.forEachLiveNode(nodes, func(i int, node string) {
		if node == b.id {
			all[i] = truncateTransfers(b.Transfers())
			return
		}
		var theirs Transfers
		if b.callPeerJSON(ctx, statusTimeout, node, "/blobs/transfers", nil, &theirs) != nil {
			return
		}
		for _, t := range theirs.List[:min(len(theirs.List), MaxTransfers)] {
			_, known := r.Node(t.From)
			if _, err := oci.ParseDigest(t.Digest.String()); err == nil && (known || t.From == upstreamID) {
				t.To = node // whatever it says
				all[i].List = append(all[i].List, t)
			}
		}
		all[i].Total = max(theirs.Total, len(all[i].List))
	})
	return all
}

// MeshTransfers returns the transfers to all members that say what they receive.
func (b *Blobs) MeshTransfers(ctx context.Context) Transfers {
	sum, total := []Transfer{}, 0
	for _, t := range b.collectTransfers(ctx, b.members.Ring().Nodes()) {
		sum, total = append(sum, t.List...), total+t.Total
	}
	slices.SortFunc(sum, compareByRemainingBytes)
	return Transfers{List: sum[:min(len(sum), MaxTransfers)], Total: total}
}

func (b *Blobs) serveTransfers(w http.ResponseWriter, _ *http.Request) error {
	return b.writeJSON(w, truncateTransfers(b.Transfers()))
}
