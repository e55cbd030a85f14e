package node

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// authorizePeerRequests returns the handler of the peer port. Any node with the mesh secret may use
// the join handler; all other paths require membership.
func authorizePeerRequests(t *trust.Trust, members, join http.Handler, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, err := t.PeerOf(*r.TLS) // checked per request, to reject a member that was removed after the handshake
		if err != nil {
			writePeerError(w, oci.ErrDenied.Because("%v", err))
			return
		}
		id := r.Header.Get(trust.RequestHeader)
		ctx := context.WithValue(oci.WithRequestID(r.Context(), id), identityKey{}, who)
		if who.Member {
			ctx = peer.WithCaller(ctx, who.ID)
		}
		r = r.WithContext(ctx)
		defer func(start time.Time) {
			log.DebugContext(ctx, "peer request", "request", id, "from", who.ID, "method", r.Method, "path", r.URL.Path, "took", time.Since(start))
		}(time.Now())
		switch {
		case isJoinPath(r.URL.Path):
			join.ServeHTTP(w, r)
		case who.Member:
			members.ServeHTTP(w, r)
		default:
			writePeerError(w, oci.ErrDenied.Because("%v", trust.ErrNotMember))
		}
	})
}

type identityKey struct{}

// callerFromContext returns the identity of the node that sent a peer request.
func callerFromContext(ctx context.Context) trust.Identity {
	who, _ := ctx.Value(identityKey{}).(trust.Identity)
	return who
}

// callMember sends in as JSON to the member id, and decodes the response into out. Either may be
// nil.
func callMember(ctx context.Context, client *http.Client, method, id, path string, in, out any) error {
	return peer.Call(ctx, client, peer.Request{Method: method, Node: id, Path: path, JSON: in}, out)
}

// writePeerError answers a peer request with err: status 403 for oci.ErrDenied, otherwise 503.
func writePeerError(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	if errors.Is(err, oci.ErrDenied) {
		status = http.StatusForbidden
	}
	w.WriteHeader(status)
	_, _ = w.Write(oci.EncodeError(err))
}

// newRequestID returns a request ID for an operation that this node starts without a client.
func newRequestID() string { return rand.Text() }
