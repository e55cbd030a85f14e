package mesh

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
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

// Transfers returns the transfers that this node is receiving, most remaining bytes first.
func (b *Blobs) Transfers() []Transfer {
	list := b.downloads.Transfers()
	slices.SortFunc(list, compareByRemainingBytes)
	return list
}

// DeltaProgress returns the progress of the delta from which this node downloads d, and whether there is one.
func (b *Blobs) DeltaProgress(d digest.Digest) (deltas.Progress, bool) { return b.deltas.ProgressOf(d) }

// DeltaWorkload returns what this node does for deltas now.
func (b *Blobs) DeltaWorkload() deltas.Workload { return b.deltas.Workload() }

// FindMinWholeSize returns the size from which this node would download a layer without a delta, if no client waits and the
// upstream is on the local network. It returns false if there is none, because the link is slow or its bytes count.
func (b *Blobs) FindMinWholeSize() (int64, bool) { return b.downloads.FindMinWholeSize() }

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

// collectTransfers returns the incoming transfers of those nodes that answer.
func (b *Blobs) collectTransfers(ctx context.Context, nodes []ring.Node) (all []Transfers) {
	answers, _ := peer.Gather(ctx, nodes, b.peers.IsDown, 0, func(ctx context.Context, n ring.Node) (Transfers, error) {
		return b.fetchTransfers(ctx, n.ID)
	})
	for _, a := range answers {
		all = append(all, sanitizeTransfers(b.self.Members.Ring(), a.Member.ID, a.Value))
	}
	return all
}

func (b *Blobs) fetchTransfers(ctx context.Context, node string) (t Transfers, err error) {
	if node == b.self.ID {
		return truncateTransfers(b.Transfers()), nil
	}
	err = b.peers.CallJSON(ctx, statusTimeout, node, "/blobs/transfers", nil, &t)
	return t, err
}

// sanitizeTransfers returns what is valid of the transfers that node has reported.
func sanitizeTransfers(r *ring.Ring, node string, reported Transfers) (valid Transfers) {
	for _, t := range reported.List[:min(len(reported.List), MaxTransfers)] {
		_, isKnown := r.Node(t.From)
		if _, err := oci.ParseDigest(t.Digest.String()); err == nil && (isKnown || t.From == peers.UpstreamID) {
			t.To = node // a member can report only its own transfers
			valid.List = append(valid.List, t)
		}
	}
	valid.Total = max(reported.Total, len(valid.List))
	return valid
}

func sumTransfers(all []Transfers) Transfers {
	sum := []Transfer{}
	total := 0
	for _, t := range all {
		sum = append(sum, t.List...)
		total += t.Total
	}
	slices.SortFunc(sum, compareByRemainingBytes)
	return Transfers{List: sum[:min(len(sum), MaxTransfers)], Total: total}
}

func (b *Blobs) serveTransfers(w http.ResponseWriter, _ *http.Request) error {
	return peers.WriteJSON(w, truncateTransfers(b.Transfers()))
}
