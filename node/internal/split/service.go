package split

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// searchTTL is how long after a recovery its node looks for the removed members. Their addresses may be reused by then.
const searchTTL = 30 * 24 * time.Hour

const maxHistorySize = 4 << 20

// Catalog is this node's replica of the metadata.
type Catalog interface {
	Members() []metadata.Member
	WasRemoved(id string) (bool, error)
	ListChanges(ctx context.Context, since metadata.Position) (metadata.Changes, error)
	RecordLoss(metadata.Loss) error
}

// Service compares a running node with those of other epochs. Set its exported fields before its first use.
type Service struct {
	ID, Name string // of this node
	Dir      *datadir.Dir
	Catalog  Catalog
	Caller   Caller
	Contacts *Contacts
	// ProbeAddress looks for a new mesh at the address of a removed member. A founder that is started on an empty disk creates one.
	ProbeAddress func(context.Context, failover.Node)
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
		own, err := s.compare(r.Context(), theirs, identify(r))
		if err != nil {
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(own) // a caller without an answer asks again
	}
}

// compare records what this mesh lacks of theirs, which is the history of the node id. It returns this node's history,
// with the changes that the other lacks.
func (s *Service) compare(ctx context.Context, theirs history, id string) (own history, err error) {
	own = readHistory(s.Dir, s.Name)
	if !own.isOtherEpoch(theirs) {
		return own, nil
	}

	isRemoved, err := s.Catalog.WasRemoved(id)
	if err != nil {
		return own, err
	}
	if loss := own.findLoss(theirs, isRemoved); loss != nil {
		loss.NodeID = id
		if err := s.Catalog.RecordLoss(*loss); err != nil {
			return own, err
		}
	}

	// A fenced node that gets this answer reports its changes, if it has any.
	s.Contacts.markAccountedFor(id)

	changes := metadata.Changes{IsIncomplete: true}
	if fork, isKnown := own.findFork(theirs); isKnown {
		changes, err = s.Catalog.ListChanges(ctx, fork)
	}
	own.Changes = &changes
	return own, err
}

// SearchRemovedMembers compares this node with the members that its recovery has removed, until they have joined again.
// Nothing else would connect two sides that have removed each other. Call it periodically, from one goroutine.
func (s *Service) SearchRemovedMembers(ctx context.Context) {
	origin := s.Dir.LoadOrigin()
	if origin == nil {
		return
	}

	members := s.Catalog.Members()
	missing := slices.DeleteFunc(origin.Removed, func(n failover.Node) bool {
		return slices.ContainsFunc(members, func(m metadata.Member) bool { return m.Name == n.Name })
	})
	for _, n := range missing {
		s.reportSilentReturn(n, origin.From)
	}

	if origin.Kept[0].ID != s.ID || time.Since(origin.At) > searchTTL {
		return
	}
	due := slices.DeleteFunc(missing, func(n failover.Node) bool { return !s.attempts.Allow(n.ID, time.Now()) })
	for _, failure := range peer.Broadcast(ctx, due, nil, 0, s.compareWith) {
		s.Log.Debug("a member that the recovery has removed does not answer", "member", failure.Member.Name, "error", failure.Err)
	}
}

func (s *Service) compareWith(ctx context.Context, n failover.Node) error {
	theirs, err := exchange(ctx, s.Caller, n.ID, n.Address, readHistory(s.Dir, s.Name))
	if err != nil {
		s.ProbeAddress(ctx, n)
		return err
	}

	own, err := s.compare(ctx, theirs, n.ID)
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
