package simnet

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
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

// Relay returns a handler that runs proxy at this host, and passes on each write at once. A ReverseProxy that flushes by
// itself holds a mutex while it writes, which stops the clock if the client is slow.
func (n *Network) Relay(proxy *httputil.ReverseProxy) http.Handler {
	if proxy.Transport == nil {
		proxy.Transport = n.NewTransport()
	}
	modify := proxy.ModifyResponse
	proxy.ModifyResponse = func(resp *http.Response) (err error) {
		if modify != nil {
			err = modify(resp)
		}
		resp.ContentLength = max(resp.ContentLength, 0) // an unknown length turns flushing on; the header is not affected
		return err
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { proxy.ServeHTTP(flushingWriter{w}, r) })
}

type flushingWriter struct{ http.ResponseWriter }

func (w flushingWriter) WriteHeader(status int) {
	w.ResponseWriter.WriteHeader(status)
	if status >= http.StatusOK {
		_ = http.NewResponseController(w.ResponseWriter).Flush()
	}
}

func (w flushingWriter) Write(p []byte) (int, error) {
	n, err := w.ResponseWriter.Write(p)
	if err != nil {
		return n, err
	}
	return n, http.NewResponseController(w.ResponseWriter).Flush()
}

// StartTLS starts a result of NewServer with TLS, and makes the server's own Client dial from this host.
func (n *Network) StartTLS(server *httptest.Server) {
	server.StartTLS()
	server.Client().Transport.(*http.Transport).DialContext = n.DialContext
}
