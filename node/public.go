package node

import (
	"container/list"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/textfile"
)

// Limits of both HTTP servers against connections that send little or nothing.
// Bodies have rolling deadlines of their own, in package api.
const (
	headerTime = 10 * time.Second
	idleTime   = 2 * time.Minute
	maxHeader  = 64 << 10
)

// h2Window is how much a client may send by HTTP/2 before the server confirms that it was
// read, on a connection and on each request: the most that net/http allows. All uploads of a
// client share a connection, so on a slow link they share this much in each round trip. The
// default is 1 MiB.
const h2Window = 4<<20 - 1

// listen opens a TCP port. Its error names the flag to change.
func listen(flag, addr string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	if err == nil {
		return ln, nil
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		_, port, _ := net.SplitHostPort(addr)
		hint := ""
		if port == "5000" && runtime.GOOS == "darwin" {
			hint = " (AirPlay Receiver uses port 5000 of a Mac)"
		}
		return nil, fmt.Errorf("--%s %s: the port is in use%s; choose another with --%s", flag, addr, hint, flag)
	}
	if errors.Is(err, syscall.EACCES) {
		return nil, fmt.Errorf("--%s %s: only root may listen on this port; run the node with the capability CAP_NET_BIND_SERVICE, as the systemd unit does, or choose a port above 1023", flag, addr)
	}
	return nil, fmt.Errorf("--%s %s: %w", flag, addr, err)
}

// newServer returns an HTTP server for either port; its handler need not know
// whether TLS is on.
func newServer(h http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{
		Handler:           h,
		ReadHeaderTimeout: headerTime,
		IdleTimeout:       idleTime,
		MaxHeaderBytes:    maxHeader,
		HTTP2:             &http.HTTP2Config{MaxReceiveBufferPerConnection: h2Window, MaxReceiveBufferPerStream: h2Window},
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
}

// maxClients bounds the connections of the public port, and the requests in progress on
// them. Each takes some memory, and a few descriptors: there is at most one client for every
// clientsPart descriptors.
const (
	maxClients  = 16 << 10
	clientsPart = 4
)

// clients keeps clients from using all descriptors of the process, without which neither a
// blob nor the log of the metadata can be written. At the limit, a new connection replaces
// the one that has been idle longest; its client can open another. Addresses do not count,
// since all clients behind a proxy share one.
type clients struct {
	most int

	mu      sync.Mutex                 // guards the fields below
	open    map[net.Conn]*list.Element // of waiting, nil while a request is in progress
	waiting list.List                  // of net.Conn, in the order in which they began to wait
}

func newClients(most int) *clients {
	return &clients{most: most, open: map[net.Conn]*list.Element{}}
}

// note is http.Server.ConnState.
func (c *clients) note(conn net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.open[conn]; e != nil {
		c.waiting.Remove(e)
	}
	switch state {
	case http.StateNew:
		if len(c.open) >= c.most && !c.makeRoom() {
			hangUp(conn)
			return
		}
		c.open[conn] = c.waiting.PushBack(conn)
	case http.StateIdle:
		c.open[conn] = c.waiting.PushBack(conn)
	case http.StateActive:
		c.open[conn] = nil
	default:
		delete(c.open, conn)
	}
}

// makeRoom ends the connection that has been idle longest, if there is one.
func (c *clients) makeRoom() bool {
	e := c.waiting.Front()
	if e == nil {
		return false
	}
	conn := c.waiting.Remove(e).(net.Conn)
	delete(c.open, conn)
	hangUp(conn)
	return true
}

// hangUp closes conn without the closing message of TLS, for which it might have to wait.
func hangUp(conn net.Conn) {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	_ = conn.Close()
}

// bounded makes a request wait while as many are in progress as there may be connections: one
// HTTP/2 connection can carry hundreds.
func (c *clients) bounded(h http.Handler) http.Handler {
	slots := make(chan struct{}, c.most)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			h.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
	})
}

// keyPair serves the public certificate and reads it again when its files
// change, so that a renewal needs no restart. A renewal that is half-written
// or does not match is logged, and the old pair stays in use.
type keyPair struct {
	cert, key string
	log       *slog.Logger

	mu      sync.Mutex // guards the fields below
	pair    *tls.Certificate
	stamp   [2]time.Time
	checked time.Time
}

// loadKeyPair reads the files once; an error here is the operator's.
func loadKeyPair(cert, key string, log *slog.Logger) (*keyPair, error) {
	k := &keyPair{cert: cert, key: key, log: log}
	if err := k.read(); err != nil {
		return nil, fmt.Errorf("--tls-cert, --tls-key: %w", err)
	}
	return k, nil
}

func (k *keyPair) read() error {
	stamp, err := k.stamps()
	if err != nil {
		return err
	}
	pair, err := textfile.ReadKeyPair(k.cert, k.key)
	if err != nil {
		return err
	}
	k.pair, k.stamp = &pair, stamp
	return nil
}

func (k *keyPair) stamps() (s [2]time.Time, err error) {
	for i, name := range []string{k.cert, k.key} {
		info, err := os.Stat(name)
		if err != nil {
			return s, err
		}
		s[i] = info.ModTime()
	}
	return s, nil
}

// get is tls.Config.GetCertificate. The files are looked at once a second at
// most, however many handshakes there are.
func (k *keyPair) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now := time.Now(); now.Sub(k.checked) > time.Second {
		k.checked = now
		if stamp, err := k.stamps(); err == nil && stamp != k.stamp {
			if err := k.read(); err != nil {
				k.log.Warn("the new TLS certificate is invalid; the old one stays in use", "error", err)
			} else {
				k.log.Info("TLS certificate reloaded", "file", k.cert)
			}
		}
	}
	return k.pair, nil
}

// exposed reports whether addr is reachable from beyond this machine.
func exposed(addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	return !ok || !tcp.IP.IsLoopback()
}

// config is the TLS configuration of the public port.
func (k *keyPair) config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: k.get, NextProtos: []string{"h2", "http/1.1"}}
}
