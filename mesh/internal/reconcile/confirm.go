package reconcile

import (
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// ServeHoldings tells a member which blobs this node holds, or confirms the copies to it.
func (rc *Reconciler) ServeHoldings(w http.ResponseWriter, r *http.Request) error {
	return peers.ServeHoldings(w, r, func(membership string, ds []digest.Digest) (func(digest.Digest) bool, error) {
		if membership == "" {
			return rc.local.Has, nil
		}
		return rc.newLocalCopyConfirmer(membership, ds)
	}, func(membership string) int64 {
		if membership != "" && membership != rc.self.Members.Ring().Fingerprint() {
			return peers.AmpleRoom // this node confirms nothing, which must not look like refusals
		}
		return rc.measureRoom()
	})
}

// newLocalCopyConfirmer returns a function that confirms this node's copies of ds to a member that wants to
// delete its own copies. This node confirms a copy only if it can be a home of the blob or is a keeper of the
// pinned blob, and only if its ring has the requester's membership fingerprint. Under one membership, the best
// holders of a blob are homes whichever nodes seem full, so two nodes cannot each rely on the other's copy. A
// confirmed copy is marked as used, which cancels any pending decision to delete it here.
func (rc *Reconciler) newLocalCopyConfirmer(membership string, ds []digest.Digest) (func(digest.Digest) bool, error) {
	r := rc.self.Members.Ring()
	if r.Fingerprint() != membership {
		return func(digest.Digest) bool { return false }, nil
	}
	kept, err := rc.keptOnlyForPins(r, ds)
	if err != nil {
		return nil, err
	}
	self, _ := r.Node(rc.self.ID)
	return func(d digest.Digest) bool {
		if !kept[d] && self.Weight == 0 {
			return false
		}
		_, held := rc.local.Touch(d)
		return held
	}, nil
}
