package split

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/trust"
)

const maxHistorySize = 4 << 20

// Catalog is this node's replica of the metadata.
type Catalog interface {
	HasRejoined(id, name string) bool
	WasRemoved(id string) (bool, error)
	ListChanges(ctx context.Context, since metadata.Fork) (metadata.Changes, error)
	RecordLoss(metadata.Loss) error
}

// Service compares a running node with those of other epochs. Set its exported fields before its first use.
type Service struct {
	Name     string // of this node
	Dir      *datadir.Dir
	Catalog  Catalog
	Settings settings.Store
	Caller   Caller
	// ProbeAddress looks for a new mesh at the address of a removed member. A founder that is started on an empty disk creates one.
	ProbeAddress func(context.Context, admin.RemovedNode)
	Log          *slog.Logger

	attempts backoff.Schedule // by UUID
}

// Handler serves Path. identify returns the UUID of the sender of a request.
func (s *Service) Handler(identify func(*http.Request) string, writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var theirs history
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxHistorySize)).Decode(&theirs); err != nil {
			writeError(w, err)
			return
		}

		// The caller takes an answer as proof that its changes are recorded here.
		own, err := s.compare(r.Context(), readHistory(s.Dir, s.Name), theirs, identify(r))
		if err != nil {
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(own) // a caller without an answer asks again
	}
}

// compare records what this mesh lacks of theirs, which is the history of the node id. It returns own, with the
// changes that the other lacks.
func (s *Service) compare(ctx context.Context, own, theirs history, id string) (_ history, err error) {
	if !own.isOtherEpoch(theirs) {
		return own, nil
	}

	if own.HasRemovedReceiver, err = s.Catalog.WasRemoved(id); err != nil {
		return own, err
	}
	if loss := own.findLoss(theirs); loss != nil {
		loss.NodeID = id
		if err := s.Catalog.RecordLoss(*loss); err != nil {
			return own, err
		}
	}

	changes := metadata.Changes{IsIncomplete: true}
	if fork, isKnown := own.findFork(theirs); isKnown {
		changes, err = s.Catalog.ListChanges(ctx, fork)
	}
	own.Changes = &changes
	return own, err
}

// SearchRemovedNodes compares this node with those that recoveries have removed. Nothing else would connect two sides that
// have removed each other. The leader calls it periodically, from one goroutine.
func (s *Service) SearchRemovedNodes(ctx context.Context) {
	r, _, err := s.readRemovals(s.Settings)
	if err != nil {
		return // the status reports it
	}

	var ids []string
	for _, n := range r.Nodes {
		ids = append(ids, n.ID)
	}
	dueIDs := s.attempts.Due(ids, len(ids), time.Now())
	due := slices.DeleteFunc(r.Nodes, func(n removedNode) bool { return !slices.Contains(dueIDs, n.ID) })
	for _, failure := range peer.Broadcast(ctx, due, nil, 0, s.compareWith) {
		s.Log.Debug("a node that a recovery has removed does not answer", "node", failure.Member.Name, "error", failure.Err)
	}
}

func (s *Service) compareWith(ctx context.Context, n removedNode) error {
	own := readHistory(s.Dir, s.Name)
	own.addEnd(n.From)
	theirs, err := exchange(ctx, s.Caller, n.ID, n.Address, own)
	if trust.IsSecretRefused(err) && !n.HasOtherSecret {
		err = errors.Join(err, s.recordOtherSecret(ctx, n.ID))
	}
	if err != nil {
		s.ProbeAddress(ctx, n.RemovedNode)
		return err
	}

	own, err = s.compare(ctx, own, theirs, n.ID)
	if err != nil || own.Changes == nil {
		return err
	}
	_, err = exchange(ctx, s.Caller, n.ID, n.Address, own)
	return err
}

// ReportUnnamedChanges tells the node id at addr that this node, which has set its metadata of epoch aside, has changes
// that the recovered mesh lacks.
func (s *Service) ReportUnnamedChanges(ctx context.Context, id, addr string, epoch metadata.Epoch) error {
	own := history{Name: s.Name, Mesh: s.Dir.CurrentState().MeshID(), Epoch: epoch, Changes: &metadata.Changes{IsIncomplete: true}}
	_, err := exchange(ctx, s.Caller, id, addr, own)
	return err
}
