package reconcile

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// A node does not know for which blobs it should stand in, unless it asks about all blobs of the mesh. So a full owner
// stays responsible for its copy: it has the stand-in fetch the blob, and fetches its own once it has room.

// StandInPath is the peer route that takes a standInRequest. Versions up to 0.4 do not serve it.
const StandInPath = "/blobs/stand-in"

// standInRequest asks a member to fetch a blob. The answer is a ring.CopyState; CopyMissing means that the download
// is still running.
type standInRequest struct {
	Digest      digest.Digest `json:"digest"`
	Size        int64         `json:"size"`
	IsRebalance bool          `json:"isRebalance,omitempty"`
}

var errStillFetching = errors.New("the download is still running")

// fillStandIns has the stand-ins fetch the blob of r, for which this node has no room. It reports whether that has made
// up for this node's copy.
func (rc *Reconciler) fillStandIns(ctx context.Context, r repairTask) bool {
	members := rc.self.Members.Ring()
	states := map[string]ring.CopyState{rc.self.ID: ring.CopyRefused}
	for _, id := range r.refusers {
		states[id] = ring.CopyRefused
	}
	for _, id := range r.holders {
		states[id] = ring.CopyHeld
	}
	stateOf := func(n ring.Node) ring.CopyState { return states[n.ID] }
	ideal := rc.Place(members, r.digest, nil).Homes
	for {
		placement := rc.Place(members, r.digest, stateOf)
		hasStandIn := slices.ContainsFunc(placement.Homes, func(n ring.Node) bool { return !peers.ContainsNode(ideal, n.ID) })
		// The other owners are asked too. If one of them turns out to be full, a further stand-in is needed.
		next := slices.IndexFunc(placement.Homes, func(n ring.Node) bool {
			_, isKnown := states[n.ID]
			return !isKnown && !n.Down
		})
		if next < 0 || !hasStandIn {
			return placement.IsComplete(stateOf)
		}
		node := placement.Homes[next].ID
		states[node] = rc.requestFetch(ctx, node, r)
	}
}

// requestFetch has a member fetch the blob of r, and returns the state of its copy once the download has ended.
func (rc *Reconciler) requestFetch(ctx context.Context, node string, r repairTask) (state ring.CopyState) {
	req := standInRequest{Digest: r.digest, Size: r.size, IsRebalance: r.cause == link.CauseRebalance}
	timeout := 2*rc.self.Timeouts.Answer + rc.self.Timeouts.Stall
	for state == ring.CopyMissing {
		if err := rc.peers.CallJSON(ctx, timeout, node, StandInPath, req, &state); err != nil {
			rc.self.Log.Debug("a member did not fetch a blob that does not fit here", "node", node, "digest", r.digest, "error", err)
			break
		}
	}
	return state
}

// ServeStandIn handles a standInRequest. The download outlives the request, and the next request joins it.
func (rc *Reconciler) ServeStandIn(w http.ResponseWriter, r *http.Request) error {
	const maxRequestSize = 1 << 10
	var req standInRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestSize)).Decode(&req); err != nil {
		return oci.ErrUnsupported.Because("the request to stand in is unreadable").Wrap(err)
	}
	if _, err := oci.ParseDigest(string(req.Digest)); err != nil {
		return err
	}
	cause := link.CauseRepair
	if req.IsRebalance {
		cause = link.CauseRebalance
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), rc.self.Timeouts.Answer, errStillFetching)
	defer cancel()
	err := rc.downloadUnlessHeld(ctx, "", req.Digest, cause)
	switch {
	case err == nil:
		return peers.WriteJSON(w, ring.CopyHeld)
	case errors.Is(err, oci.ErrDiskFull):
		rc.failures.recordResult(req.Digest, req.Size, err)
		return peers.WriteJSON(w, ring.CopyRefused)
	case context.Cause(ctx) == errStillFetching:
		return peers.WriteJSON(w, ring.CopyMissing)
	}
	return err
}

// mayBeStandIn reports whether this node's copy of v seems surplus, but an owner last had too little room for the blob.
// Only the owners' answers can then tell a stand-in's copy from a cached one.
func (p *pass) mayBeStandIn(v *blobState) bool {
	return p.ownsBlobs && v.refState > refOrphaned && v.isSurplus() && slices.ContainsFunc(v.owners, func(n ring.Node) bool {
		room, isLimited := p.memberRooms.Load(n.ID)
		return isLimited && room.(int64) < v.size
	})
}

// listLackingStandIns returns the homes of v that do not own it, and have said that they lack it.
func (p *pass) listLackingStandIns(v *blobState) []string {
	return slices.DeleteFunc(v.ownersWithoutCopy(), func(id string) bool {
		return !peers.ContainsNode(v.placement.Homes, id) || peers.ContainsNode(p.ring.Owners(v.digest), id)
	})
}
