package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/node/internal/port"
)

// publicPort is the part of a node that its clients are connected to. Run passes it on to the next node if that
// restart is part of a failover.
type publicPort struct {
	publicLn     net.Listener
	publicServer *http.Server // nil until a node has been started completely
	front        *port.Front
	clients      *port.ConnLimiter
	certs        *port.CertReloader // nil if the port has no TLS
	served       chan struct{}      // closed when publicServer has stopped
}

// openPublicPort takes over the port of the previous node, or listens.
func (n *Node) openPublicPort() (err error) {
	if n.cfg.keptPort != nil {
		n.publicPort = *n.cfg.keptPort
		n.isPortKept = true
		return nil
	}

	n.front = new(port.Front)
	n.publicLn, err = port.Listen(n.cfg.Network, "listen", n.address.ResolveListen(n.cfg.Listen))
	return err
}

// limitClients needs the fleet, whose polls count less than other connections.
func (n *Node) limitClients() {
	if n.clients == nil {
		n.clients = port.NewConnLimiter(maxOpenFiles(), port.DetectMemory(), n.fleet.WaitingPolls)
	}
	n.clients.CountPollsWith(n.fleet.WaitingPolls)
}

// attachToPublicPort lets h answer the clients. From here on, this node closes the port when it stops.
func (n *Node) attachToPublicPort(h http.Handler) {
	n.front.Attach(port.Backend{Handler: h, Ready: n.Ready, MayRestart: n.failover.IsLeaderless, Fail: n.fail})
	n.isServing = true
	n.isPortKept = false
	if n.publicServer != nil {
		return
	}

	n.publicServer = port.NewServer(n.front, n.log)
	n.publicServer.ConnState = n.clients.TrackConnState
	n.publicServer.ConnContext = api.WithConn
	n.pushes.Attach(n.publicServer)
	if n.certs != nil {
		n.certs.Attach(n.publicServer)
	}
	n.served = make(chan struct{})
	go n.publicPort.serve()
}

func (p publicPort) serve() {
	defer close(p.served)
	var err error
	if p.certs != nil {
		err = port.ServeTLS(p.publicServer, p.publicLn)
	} else {
		err = p.publicServer.Serve(p.publicLn)
	}
	if !errors.Is(err, http.ErrServerClosed) {
		p.front.Fail(fmt.Errorf("public port: %w", err))
	}
}

// stopPublicPort refuses or holds new requests, and waits for those in progress until ctx ends.
func (n *Node) stopPublicPort(ctx context.Context) {
	if n.isServing {
		n.fleet.Stop(ctx)
	}

	switch {
	case n.isPortKept:
		n.front.Detach(ctx)

		// No upload may write to the disk beside the next node.
		n.pushes.EndAll()
	case n.publicServer != nil:
		if err := n.publicServer.Shutdown(ctx); err != nil {
			n.log.Warn("requests still in progress were cancelled", "after", n.shutdownTimeout)
		}
		n.publicPort.close()
	case n.publicLn != nil:
		_ = n.publicLn.Close()
	}
}

// close ends all connections. It may be repeated.
func (p *publicPort) close() {
	if p != nil {
		_ = p.publicServer.Close()
		<-p.served
	}
}
