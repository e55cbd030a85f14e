package simnet

import (
	"net/http"
	"net/http/httptest"
)

// Client returns the host's HTTP client, which all callers share.
func (n *Network) Client() *http.Client { return n.client }

// NewTransport returns an HTTP transport that dials from this host.
func (n *Network) NewTransport() *http.Transport { return &http.Transport{DialContext: n.DialContext} }

// NewServer is httptest.NewUnstartedServer at this host. The test's cleanup closes the server. The server's own Client
// dials real sockets, so use that of a Network.
func (n *Network) NewServer(handler http.Handler) *httptest.Server {
	n.t.Helper()
	l, err := n.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		n.t.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
	n.t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server
}

// StartServer is NewServer, started with plain HTTP.
func (n *Network) StartServer(handler http.Handler) *httptest.Server {
	n.t.Helper()
	server := n.NewServer(handler)
	server.Start()
	return server
}
