package mesh_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"math/big"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/disk"
)

func uuid(i int) string { return fmt.Sprintf("6fa459ea-ee8a-4ca4-894e-%012d", i) }

// logBuffer holds what a node logged.
type logBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// cluster is several Blobs over TLS on the test's network, each with a disk of its own,
// and a list of members that the test controls.
type cluster struct {
	t              testing.TB
	nodes          []*member
	over           chan struct{} // closed at the end of the test
	downChecks     atomic.Int64  // calls of Down
	crossZoneBytes atomic.Int64  // bytes between zones, either way
	dials          atomic.Int64  // connections opened

	mu       sync.Mutex
	members  []ring.Node
	replicas int
	zoneGoal bool          // the mesh must survive the loss of a zone
	ring     *ring.Ring    // cached as in gossip.Members, since tests of memory count garbage; nil after a change
	changed  chan struct{} // closed at the next change
	waits    int           // calls of Changed
}

// member is one node. Its wire can be tampered with: that is what a test does
// instead of breaking machines.
type member struct {
	id      string
	dir     string // of store
	store   *disk.Store
	blobs   *mesh.Blobs
	handler http.Handler // of blobs
	srv     *httptest.Server
	log     *logBuffer

	mu          sync.Mutex
	responses   []string // "METHOD path status" of each answer
	ids         []string // request ids seen
	tamper      func(w http.ResponseWriter, r *http.Request, next http.Handler)
	isBlackHole atomic.Bool // dialling it never ends
	killed      atomic.Bool // dialling it is refused, even once a node of another test has its port
}

// option changes a cluster before it starts.
type option struct {
	replicas int
	patience mesh.Patience
	silence  time.Duration
	expect   time.Duration // how long "100 Continue" is waited for
	full     []int         // nodes whose disk is full
	config   func(*mesh.BlobsConfig)
	disk     func(node int, cfg *disk.Config)
}

// shortLink is the usual patience of tests, but for sources in other zones that send nothing:
// these are replaced within seconds.
var shortLink = mesh.Patience{Answer: 3 * time.Second, Persist: 20 * time.Second, Pause: 10 * time.Millisecond, Link: 2 * time.Second}

// simulateCase runs a parallel subtest in simulated time.
func simulateCase(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		simnet.Run(t, test)
	})
}

// newCluster starts a node per zone named; a zone "-x" is x with weight 0.
func newCluster(t testing.TB, opt option, zones ...string) *cluster {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	c := &cluster{t: t, replicas: max(opt.replicas, 1), over: make(chan struct{}), changed: make(chan struct{})}
	for i, zone := range zones {
		n := ring.Node{ID: uuid(i), Zone: zone, Weight: 1}
		if zone[0] == '-' {
			n.Zone, n.Weight = zone[1:], 0
		}
		c.members = append(c.members, n)
		c.nodes = append(c.nodes, &member{id: n.ID, log: &logBuffer{}})
	}
	if opt.patience == (mesh.Patience{}) {
		opt.patience = mesh.Patience{Answer: 3 * time.Second, Persist: 20 * time.Second, Pause: 10 * time.Millisecond}
	}
	certificate := newCertificate(t)
	for i, p := range c.nodes {
		cfg := disk.Config{Dir: filepath.Join(t.TempDir(), "data"), SourceSilence: opt.silence}
		if slices.Contains(opt.full, i) {
			cfg.Reserve = 1 << 60
		}
		if opt.disk != nil {
			opt.disk(i, &cfg)
		}
		p.dir = cfg.Dir
		var err error
		if p.store, err = disk.Open(cfg); err != nil {
			t.Fatal(err)
		}
		client := c.client(p.id)
		if opt.expect > 0 {
			client.Transport.(callerTransport).ExpectContinueTimeout = opt.expect
		}
		blobs := mesh.BlobsConfig{
			ID: p.id, Zone: c.members[i].Zone, Local: p.store, Members: c, Client: client,
			Patience: opt.patience, Log: slog.New(slog.NewTextHandler(p.log, nil)),
		}
		if opt.config != nil {
			opt.config(&blobs)
		}
		p.blobs = mesh.NewBlobs(blobs)
		p.srv = simnet.Of(t).Host(p.id).NewServer(p)
		p.handler = p.blobs.PeerHandler()
		p.srv.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
		p.srv.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}, CurvePreferences: []tls.CurveID{tls.X25519}}
		p.srv.StartTLS()
		t.Cleanup(func() {
			p.blobs.Close()
			if err := p.store.Close(); err != nil {
				t.Error(err)
			}
			client.CloseIdleConnections()
		})
	}
	t.Cleanup(func() { close(c.over) }) // runs before the others
	return c
}

// newCertificate returns a certificate whose handshakes cost far less than those of httptest's RSA key.
func newCertificate(t testing.TB) tls.Certificate {
	key := ed25519.NewKeyFromSeed(bytesOf(1, ed25519.SeedSize))
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"example.com"}, NotAfter: time.Now().AddDate(1, 0, 0)}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// Ring and Down make the cluster the Membership of its nodes.
func (c *cluster) Ring() *ring.Ring {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ring == nil {
		c.ring = ring.New(c.members, c.replicas)
		if c.zoneGoal {
			c.ring = c.ring.WithZoneSurvival()
		}
	}
	return c.ring
}

func (c *cluster) Down(id string) bool {
	c.downChecks.Add(1)
	n, ok := c.Ring().Node(id)
	return !ok || n.Down
}

// Changed implements mesh.Membership.
func (c *cluster) Changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waits++
	return c.changed
}

// awaitMembershipSeen returns once every node has looked at the members as they are now: it
// looks again only after it has.
func (c *cluster) awaitMembershipSeen() {
	for range 3 {
		c.mu.Lock()
		before := c.waits
		c.mu.Unlock()
		c.change(func(members []ring.Node) []ring.Node { return members })
		until(c.t, "all look", func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.waits >= before+len(c.nodes)
		})
	}
}

// change changes the members.
func (c *cluster) change(f func(members []ring.Node) []ring.Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members, c.ring = f(slices.Clone(c.members)), nil
	close(c.changed)
	c.changed = make(chan struct{})
}

// set changes the member that is p.
func (c *cluster) set(p *member, f func(n *ring.Node)) {
	c.change(func(members []ring.Node) []ring.Node {
		i := slices.IndexFunc(members, func(n ring.Node) bool { return n.ID == p.id })
		f(&members[i])
		return members
	})
}

func (c *cluster) setDown(p *member, down bool) {
	c.set(p, func(n *ring.Node) { n.Down = down })
}

func (c *cluster) peer(id string) *member {
	i := slices.IndexFunc(c.nodes, func(p *member) bool { return p.id == id })
	if i < 0 {
		c.t.Fatalf("no node %s", id)
	}
	return c.nodes[i]
}

// client reaches nodes by UUID, as the own one of the node with this id does.
func (c *cluster) client(id string) *http.Client {
	network := simnet.Of(c.t).Host(id)
	transport := &http.Transport{ExpectContinueTimeout: 5 * time.Second, MaxIdleConnsPerHost: 8}
	transport.DialTLSContext = func(ctx context.Context, _, hostport string) (net.Conn, error) {
		to, _, err := net.SplitHostPort(hostport)
		if err != nil {
			return nil, err
		}
		p := c.peer(to)
		if p.isBlackHole.Load() {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		c.dials.Add(1)
		if p.killed.Load() {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
		}
		raw, err := network.DialContext(ctx, "tcp", p.srv.Listener.Addr().String())
		if err != nil {
			return nil, err
		}
		roots := x509.NewCertPool()
		roots.AddCert(p.srv.Certificate())
		conn := tls.Client(raw, &tls.Config{RootCAs: roots, ServerName: "example.com", CurvePreferences: p.srv.TLS.CurvePreferences})
		if err := conn.HandshakeContext(ctx); err != nil {
			return nil, errors.Join(err, raw.Close())
		}
		if c.zone(id) != c.zone(to) {
			return &countingConn{conn, &c.crossZoneBytes}, nil
		}
		return conn, nil
	}
	return &http.Client{Transport: callerTransport{transport, id}}
}

func (c *cluster) zone(id string) string {
	n, _ := c.Ring().Node(id)
	return n.Zone
}

// countingConn is a connection between two zones, whose bytes are counted.
type countingConn struct {
	net.Conn
	crossed *atomic.Int64
}

func (l *countingConn) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	l.crossed.Add(int64(n))
	return n, err
}

func (l *countingConn) Write(p []byte) (int, error) {
	n, err := l.Conn.Write(p)
	l.crossed.Add(int64(n))
	return n, err
}

// callerTransport says who sends a request, where a node's certificate does.
type callerTransport struct {
	*http.Transport
	id string
}

func (t callerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("X-Request-Id", oci.RequestID(r.Context()))
	r.Header.Set("X-Caller", t.id)
	return t.Transport.RoundTrip(r)
}

// ServeHTTP is what node's middleware does, and the tampering.
func (p *member) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	id := r.Header.Get("X-Request-Id")
	r = r.WithContext(peer.WithCaller(oci.WithRequestID(r.Context(), id), r.Header.Get("X-Caller")))
	p.mu.Lock()
	tamper := p.tamper
	p.ids = append(p.ids, id)
	p.mu.Unlock()
	rec := &recorder{ResponseWriter: w, status: http.StatusOK, note: func(status int) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.responses = append(p.responses, fmt.Sprint(r.Method, " ", r.URL.Path, " ", status))
	}}
	if tamper != nil {
		tamper(rec, r, p.handler)
		return
	}
	p.handler.ServeHTTP(rec, r)
}

type recorder struct {
	http.ResponseWriter
	status int
	note   func(status int)
}

func (r *recorder) WriteHeader(status int) {
	r.note(status)
	r.ResponseWriter.WriteHeader(status)
}

func (r *recorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

func (p *member) setTamper(f func(w http.ResponseWriter, r *http.Request, next http.Handler)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tamper = f
}

// exceptPings keeps pings from a tamper function that counts requests. On a busy machine, a ping to another zone
// can arrive before the request that the test means.
func exceptPings(f func(http.ResponseWriter, *http.Request, http.Handler)) func(http.ResponseWriter, *http.Request, http.Handler) {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.URL.Path == "/blobs/holdings" {
			next.ServeHTTP(w, r)
			return
		}
		f(w, r, next)
	}
}

// countResponses counts the requests for d that p answered so.
func (p *member) countResponses(method string, d digest.Digest, status int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for _, s := range p.responses {
		if s == fmt.Sprint(method, " /blobs/", d, " ", status) {
			n++
		}
	}
	return n
}

// kill ends p's connections and refuses new ones; it is not a crash of the
// disk. revive is not needed: tests that need one tamper.
func (p *member) kill() {
	p.killed.Store(true)
	_ = p.srv.Listener.Close()
	p.srv.CloseClientConnections()
}

// hold stores content at p alone.
func (p *member) hold(t testing.TB, content []byte) {
	t.Helper()
	if err := p.store.Put(t.Context(), digest.FromBytes(content), int64(len(content)), bytes.NewReader(content)); err != nil {
		t.Fatal(err)
	}
}

func (p *member) holds(d digest.Digest) bool { return p.store.Has(d) }

// bytesOf returns n bytes that differ for each seed.
func bytesOf(seed uint64, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b) // never fails
	return b
}

// contentFor returns n bytes whose digest meets a condition, so that a test
// can choose who owns them.
func contentFor(t *testing.T, n int, fits func(digest.Digest) bool) ([]byte, digest.Digest) {
	t.Helper()
	b := bytesOf(1, n)
	const counterLen = 8 // only the end varies, so the rest is hashed once
	prefix := sha256.New()
	prefix.Write(b[:n-counterLen])
	for i := range uint64(100000) {
		binary.BigEndian.PutUint64(b[n-counterLen:], i)
		sum, err := prefix.(hash.Cloner).Clone()
		if err != nil {
			t.Fatal(err)
		}
		sum.Write(b[n-counterLen:])
		if d := digest.NewDigest(digest.SHA256, sum); fits(d) {
			return b, d
		}
	}
	t.Fatal("no content fits")
	return nil, ""
}

// read opens d at p and returns all of it.
func (p *member) read(ctx context.Context, d digest.Digest) ([]byte, error) {
	return p.readFor(ctx, d, oci.Read{})
}

// inApp is the read of a client that pulls from the repository app.
var inApp = oci.Read{Repository: "app"}

func (p *member) readFor(ctx context.Context, d digest.Digest, read oci.Read) ([]byte, error) {
	f, size, err := p.blobs.OpenFor(ctx, d, read)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(f)
	if err == nil && int64(len(b)) != size {
		err = fmt.Errorf("%d bytes of %d", len(b), size)
	}
	return b, err
}

func (p *member) mustRead(t *testing.T, want []byte) {
	t.Helper()
	got, err := p.read(t.Context(), digest.FromBytes(want))
	if err != nil {
		t.Fatalf("node %s: %v", p.id, err)
	}
	if !bytes.Equal(got, want) {
		t.Fatalf("node %s: other bytes", p.id)
	}
}

// until waits for cond, which nothing announces.
func until(t testing.TB, what string, cond func() bool) {
	t.Helper()
	limit := time.After(20 * time.Second)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		select {
		case <-tick.C:
		case <-limit:
			t.Fatalf("never happened: %s", what)
		}
	}
}

// cutAfter serves n bytes of a body and drops the connection.
type cutAfter struct {
	http.ResponseWriter
	left int
}

func (c *cutAfter) Unwrap() http.ResponseWriter { return c.ResponseWriter }

func (c *cutAfter) Write(p []byte) (int, error) {
	cut := len(p) >= c.left
	if cut {
		p = p[:c.left]
	}
	n, err := c.ResponseWriter.Write(p)
	c.left -= n
	if cut {
		_ = http.NewResponseController(c.ResponseWriter).Flush()
		panic(http.ErrAbortHandler)
	}
	return n, err
}

// gatedWriter passes n bytes of a body on and then waits for open.
type gatedWriter struct {
	http.ResponseWriter
	left int
	open <-chan struct{}
}

func (g *gatedWriter) Unwrap() http.ResponseWriter { return g.ResponseWriter }

func (g *gatedWriter) Write(p []byte) (int, error) {
	done := 0
	if g.left > 0 {
		n, err := g.ResponseWriter.Write(p[:min(g.left, len(p))])
		done, g.left = n, g.left-n
		if err != nil {
			return done, err
		}
		_ = http.NewResponseController(g.ResponseWriter).Flush()
	}
	if done == len(p) {
		return done, nil
	}
	<-g.open
	n, err := g.ResponseWriter.Write(p[done:])
	return done + n, err
}
