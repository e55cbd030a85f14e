package stray

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
)

// StandingPath is the peer route that returns a standing. Callers need only the mesh secret.
const StandingPath = "/node/standing"

const maxRequestSize = 1 << 20

type standingRequest struct {
	Members []string `json:"members,omitempty"` // the UUIDs in the caller's metadata
}

// standing is a node's local view of its mesh.
type standing struct {
	Epoch  metadata.Epoch `json:"epoch"`
	Term   uint64         `json:"term"`
	Leader string         `json:"leader,omitempty"`
	Voters []string       `json:"voters"`
	// CallerAddr is the peer address in the caller's member record, or "" if the caller is no member.
	CallerAddr string `json:"callerAddr,omitempty"`
	// LacksMember says that the node has never heard of one of the caller's members. Its history is then no continuation
	// of the caller's, because even removed members are remembered.
	LacksMember bool `json:"lacksMember,omitempty"`
}

// StandingHandler serves StandingPath. identify returns the UUID of the sender of a request.
func (j *Judge) StandingHandler(identify func(*http.Request) string, writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var req standingRequest
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestSize)).Decode(&req); err != nil {
			writeError(w, err)
			return
		}
		raft := j.Catalog.Status()
		own := standing{
			Epoch: j.Catalog.Cluster().Epoch, Term: raft.Term, Leader: raft.Leader, Voters: raft.Voters,
			LacksMember: slices.ContainsFunc(req.Members, j.isUnknown),
		}
		if caller, isMember := findMember(j.Catalog, identify(r)); isMember {
			own.CallerAddr = address.ResolvePeerAddr(j.Gossip.Peers(), caller.Address)
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(own) // a caller without an answer concludes nothing
	}
}

func (j *Judge) fetchStanding(ctx context.Context, id string) (s standing, err error) {
	var req standingRequest
	for _, m := range j.Catalog.Members() {
		req.Members = append(req.Members, m.ID)
	}
	err = peer.Call(ctx, j.Client, newStandingRequest(id, req), &s)
	return s, err
}

func newStandingRequest(id string, body standingRequest) peer.Request {
	return peer.Request{Method: http.MethodPost, Node: id, Path: StandingPath, JSON: body, Join: true}
}

// isRouteMissing reports whether err is the answer of a release without StandingPath. That denies the request unless it
// takes the caller for a member.
func isRouteMissing(err error) bool {
	status := peer.StatusCode(err)
	return status == http.StatusNotFound || status == http.StatusForbidden
}
