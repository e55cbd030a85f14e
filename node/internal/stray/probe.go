package stray

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// HelloPath is the peer route with which a node of any release describes itself.
const HelloPath = "/node/hello"

// probeTimeout limits one request with its connection. A silent address delays a start by so much.
const probeTimeout = 2 * time.Second

// hello is the part of the response of HelloPath that tells processes apart.
type hello struct {
	Cluster string         `json:"cluster"`
	Epoch   metadata.Epoch `json:"epoch"`
	Gossip  string         `json:"gossip"` // differs between two processes with one identity
}

func newHelloRequest(id string) peer.Request {
	return peer.Request{Method: http.MethodGet, Node: id, Path: HelloPath, Join: true}
}

// Prober sends requests to given addresses, wherever gossip sees the nodes.
type Prober struct {
	// Trust has this node's identity, but must have entered no mesh. Nodes of all epochs then answer, and none is fenced.
	Trust   *trust.Trust
	Network network.Network
}

// Call fails unless the node that req names answers at addr.
func (p Prober) Call(ctx context.Context, addr string, req peer.Request, out any) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	dialer := trust.Dialer{Trust: p.Trust, Network: p.Network, Resolve: func(string) (string, bool) { return addr, true }}
	client := dialer.Client(false)
	defer client.CloseIdleConnections()
	return peer.Call(ctx, client, req, out)
}

// IsRunning reports whether the node id answers at addr.
func (p Prober) IsRunning(ctx context.Context, id, addr string) bool {
	_, isRunning := p.greet(ctx, id, addr)
	return isRunning
}

// greet reports whether the node id runs at addr.
func (p Prober) greet(ctx context.Context, id, addr string) (h hello, isRunning bool) {
	isRunning = addr != "" && p.Call(ctx, addr, newHelloRequest(id), &h) == nil
	return h, isRunning
}
