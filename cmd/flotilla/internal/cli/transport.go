package cli

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/node"
)

// transportCache lets the requests of a command share connections, so that only the first waits for a silent address.
type transportCache struct {
	mu    sync.Mutex
	byKey map[transportKey]*outbound.Transport
}

// transportKey holds the settings on which a transport depends. They can change after the first request.
type transportKey struct {
	ca                  string
	isInsecure, isLocal bool
}

// obtainTransport returns a transport that trusts the certificates that the flags ask for.
func (r *Remote) obtainTransport() (*outbound.Transport, error) {
	if r.transports == nil {
		return r.newTransport()
	}
	key := transportKey{ca: r.CA, isInsecure: r.Insecure, isLocal: r.IsLocalNode()}
	r.transports.mu.Lock()
	defer r.transports.mu.Unlock()
	var err error
	if r.transports.byKey[key] == nil {
		r.transports.byKey[key], err = r.newTransport()
	}
	return r.transports.byKey[key], err
}

func (r *Remote) newTransport() (*outbound.Transport, error) {
	tlsConfig := &tls.Config{InsecureSkipVerify: r.Insecure}
	if r.CA != "" {
		var err error
		if tlsConfig.RootCAs, err = node.Authorities(r.CA); err != nil {
			return nil, NewUsageError(fmt.Errorf("--ca: %w", err))
		}
	}
	transport := r.network.NewTransport(network.Command, tlsConfig)
	transport.Dialer.AckTimeout = 2 * network.Command.Timeout() // what the pings of HTTP/2 allow
	transport.ForceAttemptHTTP2 = true
	transport.MaxIdleConnsPerHost = bulk.MaxTransfers // without HTTP/2, each request of an import has a connection
	transport.MaxIdleConns = bulk.MaxTransfers
	transport.DisableKeepAlives = r.transports == nil
	if !r.IsLocalNode() {
		transport.Proxy = http.ProxyFromEnvironment
	}
	return transport, nil
}
