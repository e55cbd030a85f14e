package metadata

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/compare"
	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Requests between nodes are small JSON messages. The exceptions are a proposal, whose body is the
// protobuf command for the log, and a restore, whose body is the backup.

type indexMessage struct {
	Index uint64 `json:"index"`
}

type termMessage struct {
	Term uint64 `json:"term"`
}

type clockMessage struct {
	Now int64 `json:"now"` // Unix nanoseconds
}

const (
	appliedWaitTimeout = 5 * time.Second  // how long /metadata/applied waits for the entry
	requestBodyTimeout = 30 * time.Second // time limit for reading a request body
)

// PeerHandler serves /metadata/ to other members. Only authenticated members may be able to reach
// it, and each request names its sender with peer.WithCaller.
func (c *Catalog) PeerHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /metadata/propose", c.jsonHandler(c.servePropose))
	mux.HandleFunc("POST /metadata/readindex", c.refuseDivergedAsker(c.jsonHandler(func(ctx context.Context, _ []byte) (any, error) {
		index, err := c.leaderChecks.awaitNext(ctx)
		return indexMessage{index}, err
	})))
	mux.HandleFunc("POST /metadata/term", c.jsonHandler(func(context.Context, []byte) (any, error) {
		return termMessage{c.raft.CurrentTerm()}, c.checkCountsForQuorum()
	}))
	mux.HandleFunc("GET "+queryStreamPath, c.refuseDivergedAsker(c.serveQueryStream))
	mux.HandleFunc("POST /metadata/clock", c.jsonHandler(func(context.Context, []byte) (any, error) {
		return clockMessage{c.cfg.Now().UnixNano()}, nil
	}))
	mux.HandleFunc("POST /metadata/applied", c.jsonHandler(c.serveApplied))
	mux.HandleFunc("POST "+secondZonePath, c.jsonHandler(c.serveSecondZoneAck))
	mux.HandleFunc("POST "+resignPath, c.jsonHandler(c.serveResign))
	mux.HandleFunc("POST "+compare.Path, c.jsonHandler(func(ctx context.Context, body []byte) (any, error) {
		return c.stateChecker.Serve(ctx, body)
	}))
	mux.HandleFunc("POST /metadata/restore", c.serveRestore)
	mux.Handle("POST "+reclaim.Path, c.reclaimer)
	return mux
}

// jsonHandler returns a handler that reads a size-limited body, calls handle, and writes its result
// or error as JSON. It enters the task group only after reading the body, so that Close does not
// wait for a stalled peer.
func (c *Catalog) jsonHandler(handle func(ctx context.Context, body []byte) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := readBody(w, r)
		if err != nil {
			writePeerError(w, err)
			return
		}
		ctx, leave, err := c.tasks.enter(r.Context())
		if err != nil {
			writePeerError(w, err)
			return
		}
		defer leave()
		v, err := handle(ctx, body)
		if err != nil {
			writePeerError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(v) // if the caller is gone, it will retry
	}
}

func readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	conn := http.NewResponseController(w)
	_ = conn.SetReadDeadline(time.Now().Add(requestBodyTimeout)) // unsupported only by writers without a network connection
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxCommandSize))
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return nil, oci.ErrManifestTooLarge.Wrap(err)
	}
	if err != nil {
		return nil, oci.ErrUnavailable.Because("the request ended early").Wrap(err)
	}
	_ = conn.SetReadDeadline(time.Time{}) // otherwise the deadline would cancel the request while it is handled
	return body, nil
}

// writePeerError writes err as the response to a peer. Peers decode only the body; the status is for
// operators who read traces.
func writePeerError(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	var e *oci.Error
	if errors.As(err, &e) && !errors.Is(err, oci.ErrUnavailable) && !errors.Is(err, errNotLeader) {
		status = http.StatusBadRequest
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(oci.EncodeError(err)) // if the caller is gone, it will retry
}

func (c *Catalog) servePropose(ctx context.Context, body []byte) (any, error) {
	cmd := new(wire.Command)
	if err := proto.Unmarshal(body, cmd); err != nil {
		return nil, oci.ErrUnsupported.Because("unreadable command").Wrap(err)
	}
	// Reject operations of a later version, which would stop every node that applies them. Reject
	// recovery too: no member may impose a new epoch on the others.
	if cmd.Op == nil || cmd.GetRecover() != nil || len(cmd.ProtoReflect().GetUnknown()) > 0 || cmd.Version != 1 {
		return nil, oci.ErrUnsupported.Because("a command that this version does not know")
	}
	return c.proposeAsLeader(ctx, cmd)
}

// serveApplied waits up to appliedWaitTimeout for the requested entry, and returns this node's
// applied index.
func (c *Catalog) serveApplied(ctx context.Context, body []byte) (any, error) {
	var in indexMessage
	if err := json.Unmarshal(body, &in); err != nil {
		return nil, oci.ErrUnsupported.Because("unreadable request").Wrap(err)
	}
	ctx, cancel := context.WithTimeout(ctx, appliedWaitTimeout)
	defer cancel()
	_ = c.state.WaitApplied(ctx, in.Index) // the returned index shows whether the wait succeeded
	// A read-only member must not look fit for a vote or the leadership, even if it has every entry.
	return indexMessage{c.state.Applied()}, c.checkNotReadOnly()
}

// HasApplied reports whether member id confirms, before ctx ends, that it has applied the entry at
// index.
func (c *Catalog) HasApplied(ctx context.Context, id string, index uint64) bool {
	body, err := json.Marshal(indexMessage{index})
	if err != nil {
		return false
	}
	var out indexMessage
	err = c.post(ctx, id, "/metadata/applied", bytes.NewReader(body), &out)
	return err == nil && out.Index >= index
}

// post sends a request to member id and decodes the JSON response into out. A missing or
// unreadable response becomes ErrUnavailable, for which isResponseLost is true. The request is not
// marked idempotent, so the HTTP transport never repeats one that it has sent.
func (c *Catalog) post(ctx context.Context, id, path string, body io.Reader, out any) error {
	err := peer.Call(ctx, c.cfg.Client, peer.Request{Node: id, Path: path, Body: body}, out)
	if isResponseLost(err) {
		return oci.ErrUnavailable.Because("member %s does not answer", id).Wrap(err)
	}
	return err
}

// isResponseLost reports whether a request got no valid response. The peer may have carried it out.
func isResponseLost(err error) bool {
	return errors.Is(err, peer.ErrNoResponse) || errors.Is(err, peer.ErrBadResponse)
}
