package node

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// peerHandler serves the requests between nodes: members for everything, and for
// other nodes that have the secret, the requests by which they join.
func peerHandler(t *trust.Trust, members, join http.Handler, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, err := t.PeerOf(*r.TLS) // again for each request: a member removed since the handshake is refused
		if err != nil {
			refuse(w, oci.ErrDenied.Because("%v", err))
			return
		}
		id := r.Header.Get(trust.RequestHeader)
		ctx := context.WithValue(oci.WithRequestID(r.Context(), id), identityKey{}, who)
		if who.Member {
			ctx = mesh.WithCaller(ctx, who.ID)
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
			refuse(w, oci.ErrDenied.Because("%v", trust.ErrNotMember))
		}
	})
}

type identityKey struct{}

// callerOf returns the node that sent a request to the peer port.
func callerOf(ctx context.Context) trust.Identity {
	who, _ := ctx.Value(identityKey{}).(trust.Identity)
	return who
}

// maxAnswer bounds the JSON body of a request from a peer.
const maxAnswer = 1 << 20

// ask sends in as JSON to the member id, and decodes the response into out. Either may be nil.
func ask(ctx context.Context, client *http.Client, method, id, path string, in, out any) error {
	return peer.Call(ctx, client, peer.Request{Method: method, Node: id, Path: path, JSON: in}, out)
}

// refuse answers another node with an error.
func refuse(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	if errors.Is(err, oci.ErrDenied) {
		status = http.StatusForbidden
	}
	w.WriteHeader(status)
	_, _ = w.Write(oci.EncodeError(err))
}

// newRequestID names an operation that this node began without a client.
func newRequestID() string { return rand.Text() }
