package node

// The leader fetches the keys of the issuers in the section "trust", and Raft shares them. So other nodes
// need no route to an issuer.

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

// issuerKeysPath is the peer route at which a node asks the leader to refresh an issuer's keys.
const issuerKeysPath = "/node/issuer-keys"

// requestIssuerKeys asks the leader, which may be this node, to refresh the keys of a trusted token issuer.
// It implements auth.Config.RequestKeys.
func (n *Node) requestIssuerKeys(ctx context.Context, issuer string) error {
	switch leader := n.catalog.Status().Leader; leader {
	case "":
		return oci.ErrUnavailable.Because("the mesh has no leader")
	case n.id():
		return n.auth.RefreshIssuerKeys(ctx, issuer)
	default:
		return peer.Call(ctx, n.memberClient, peer.Request{Node: leader, Path: issuerKeysPath + "?issuer=" + url.QueryEscape(issuer), Idempotent: true}, nil)
	}
}

func (n *Node) serveIssuerKeysRequest(w http.ResponseWriter, r *http.Request) {
	if err := n.auth.RefreshIssuerKeys(r.Context(), r.URL.Query().Get("issuer")); err != nil {
		writePeerError(w, err)
	}
}
