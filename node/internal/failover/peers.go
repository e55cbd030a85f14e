package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Path is the peer route that returns a node's state (GET), asks for its promise (POST), and passes it a command (PUT).
// Callers need the mesh secret, but not membership.
const Path = "/node/failover"

const (
	requestTimeout = 15 * time.Second
	maxPromiseSize = 256 << 10 // bytes; enough for the UUIDs of thousands of members
)

// promiseRequest asks a node to let only the caller act on a recovery ID.
type promiseRequest struct {
	ID    string         `json:"id"`
	Epoch metadata.Epoch `json:"epoch"` // the epoch that lost its quorum
	// Absent has the UUIDs of the members that take no part, not even as an empty node. For --recover, it has only those
	// of the caller's zone.
	Absent []string `json:"absent,omitempty"`
}

// promiseResponse is the answer to a promiseRequest.
type promiseResponse struct {
	IsPromised bool `json:"promised"`
}

// Handler serves Path. callerID returns the UUID of the node that sent a request.
func (s *Service) Handler(callerID func(*http.Request) string, writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var answer any
		var err error
		switch query := r.URL.Query(); {
		case r.Method == http.MethodPost:
			answer, err = s.servePromise(r, callerID(r))
		case r.Method == http.MethodPut:
			answer, err = s.serveCommand(r)
		case query.Has(commandParam):
			answer, err = s.reportForCommand(r.Context(), query[probeParam])
		default:
			answer, err = s.ownState(r.Context())
		}
		if err != nil {
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(answer) // if the caller is gone, it will retry
	}
}

func (s *Service) servePromise(r *http.Request, caller string) (answer promiseResponse, err error) {
	var req promiseRequest
	if json.NewDecoder(http.MaxBytesReader(nil, r.Body, maxPromiseSize)).Decode(&req) != nil || req.ID == "" {
		return answer, oci.ErrDenied.Because("invalid recovery request")
	}
	answer.IsPromised, err = s.cfg.Records.recordPromise(req, caller)
	if answer.IsPromised && err == nil {
		s.expectRestart()
	}
	return answer, err
}

// fetchStates asks peers for their states in parallel, and returns those that arrived. The error
// names a silent node that belongs to this mesh: it may have a newer log, or be of a later epoch.
func (s *Service) fetchStates(ctx context.Context, peers []gossip.Peer) (states []nodeState, silent error) {
	answers, failures := peer.Gather(ctx, peers, nil, requestTimeout, func(ctx context.Context, p gossip.Peer) (state nodeState, err error) {
		err = s.callMember(ctx, http.MethodGet, p.ID, nil, &state)
		state.ID = p.ID
		return state, err
	})
	for _, a := range answers {
		states = append(states, a.Value)
	}
	for _, f := range failures {
		if f.Member.Cluster != "" {
			silent = fmt.Errorf("%s is running, but does not report its log: %w", f.Member.Name, f.Err)
		}
	}
	return states, silent
}

// collectPromises returns nil if each of nodes gives its promise. None may be skipped: it could be an
// earlier candidate that is about to recover.
func (s *Service) collectPromises(ctx context.Context, req promiseRequest, nodes []nodeState) error {
	for _, n := range nodes {
		var answer promiseResponse
		var err error
		if n.ID == s.cfg.ID {
			answer.IsPromised, err = s.cfg.Records.recordPromise(req, n.ID)
		} else {
			err = s.callMember(ctx, http.MethodPost, n.ID, req, &answer)
		}
		if err != nil {
			return fmt.Errorf("%s gives no promise: %w", n.Name, err)
		}
		if !answer.IsPromised {
			return finalError{fmt.Errorf("%s has already used this ID, or promised it to another node: if the mesh stays without a leader, set another ID", n.Name)}
		}
	}
	return nil
}

func (s *Service) callMember(ctx context.Context, method, node string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return peer.Call(ctx, s.cfg.Client, peer.Request{Method: method, Node: node, Path: Path, JSON: in, Join: true}, out)
}
