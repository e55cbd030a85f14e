package mirror

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
)

// syncsPath is the peer route that starts a sync at a node, and lists the syncs running there.
const syncsPath = "/node/mirror/syncs"

// syncsRequest is the body of a POST to syncsPath. The response maps sync keys to their live status.
type syncsRequest struct {
	Run string `json:"run,omitempty"` // key of a sync to start before responding
}

func newSyncScheduler(m *Mirror) *syncs.Scheduler {
	return syncs.NewScheduler(m.syncs, syncs.Config{
		ID:             m.ID,
		HasEgress:      m.Outside,
		Mesh:           syncMesh{m},
		SummarizeError: SummarizeError,
		Background:     m.background,
		Log:            m.Log,
	})
}

// syncMesh connects the scheduler to the other nodes and to the copier.
type syncMesh struct{ m *Mirror }

// ListMembers implements syncs.Mesh.
func (s syncMesh) ListMembers() []ring.Node { return s.m.Ring().Nodes() }

// RankCoordinators implements syncs.Mesh.
func (s syncMesh) RankCoordinators(u *upstreamConfig) []string { return s.m.rankCoordinators(u) }

// NewCopier implements syncs.Mesh.
func (s syncMesh) NewCopier(run *syncs.Run) (syncs.Copier, error) {
	client, err := s.m.clientFor(run.Upstream)
	if err != nil {
		return nil, err
	}
	return newSyncCopier(run, client), nil
}

// AskPeer implements syncs.Mesh.
func (s syncMesh) AskPeer(ctx context.Context, id, startKey string) (running map[string]admin.SyncStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*staleTimeout)
	defer cancel()
	body, err := s.m.postToPeer(ctx, id, syncsPath, syncsRequest{Run: startKey})
	if err != nil {
		return nil, err
	}
	defer body.Close()
	if err := json.NewDecoder(io.LimitReader(body, maxPeerResponse)).Decode(&running); err != nil {
		return nil, fmt.Errorf("unreadable answer: %w", err)
	}
	return running, nil
}

// syncsHandler returns the handler that tells a peer which syncs are running on this node, after starting the
// sync that the request names, if any. A node that may not contact upstreams responds with 421.
func (m *Mirror) syncsHandler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request syncsRequest
		err := decodeRequest(r, &request)
		if err == nil && !m.Outside {
			w.WriteHeader(http.StatusMisdirectedRequest)
			return
		}
		var running map[string]admin.SyncStatus
		if err == nil {
			running, err = m.scheduler.AnswerPeer(r.Context(), request.Run)
		}
		if err != nil {
			writeError(w, err)
			return
		}
		_ = json.NewEncoder(w).Encode(running) // a write fails only if the peer has disconnected
	}
}
