// Package peerstest lets the tests of mesh's layers run without a cluster.
package peerstest

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Members is a membership that never changes, with one copy of each blob.
type Members []ring.Node

// Ring implements peers.Membership.
func (m Members) Ring() *ring.Ring { return ring.New(m, 1) }

// Down implements peers.Membership.
func (m Members) Down(id string) bool {
	return slices.ContainsFunc(m, func(n ring.Node) bool { return n.ID == id && n.Down })
}

// Changed implements peers.Membership.
func (Members) Changed() <-chan struct{} { return nil }

// TwoZones returns the members "here" and "near" of zone a, and "far" of zone b. "near" is down.
func TwoZones() Members {
	return Members{{ID: "here", Zone: "a"}, {ID: "near", Zone: "a", Down: true}, {ID: "far", Zone: "b"}}
}

// Handler answers a request, as the routes of the peer API do. r.Host is the ID of the node that is asked.
type Handler func(w http.ResponseWriter, r *http.Request) error

// ErrRefused, from a Handler, makes the request fail without a response.
var ErrRefused = errors.New("connection refused")

// NewNode returns the member id with default timeouts, and a client whose requests go to others, which may be nil.
// Its tasks end with the test.
func NewNode(t testing.TB, id string, members peers.Membership, others Handler) (*peers.Self, *peers.Client) {
	node, _ := members.Ring().Node(id)
	self := &peers.Self{
		ID: id, Zone: node.Zone, Members: members,
		Timeouts: peers.WithDefaults(peers.Patience{}), Log: slog.New(slog.DiscardHandler),
	}
	t.Cleanup(self.Tasks.Close)
	return self, peers.NewClient(self, NewClient(id, others), nil)
}

// NewClient returns a client that calls serve directly, as the member caller. A response arrives once it is complete.
func NewClient(caller string, serve Handler) *http.Client {
	return &http.Client{Transport: directTransport{caller, serve}}
}

type directTransport struct {
	caller string
	serve  Handler
}

func (d directTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if d.serve == nil {
		return nil, ErrRefused
	}
	w := httptest.NewRecorder()
	err := d.serve(w, r.WithContext(peer.WithCaller(r.Context(), d.caller)))
	switch {
	case r.Context().Err() != nil:
		return nil, context.Cause(r.Context())
	case errors.Is(err, ErrRefused):
		return nil, err
	case err != nil:
		peers.WriteError(w, err)
	}
	return w.Result(), nil
}
