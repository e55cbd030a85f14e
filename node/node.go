package node

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/backup"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
	"github.com/flotilla-registry/flotilla/node/mirror"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// ErrConfig marks an error in the configuration, as opposed to one of the machine or
// the mesh.
var ErrConfig = errors.New("configuration")

// Node is one running process of a mesh. Start makes it, Stop ends it.
type Node struct {
	cfg          Config
	log          *slog.Logger
	folder       *folder
	trust        *trust.Trust
	peerAddr     string // host:port that others reach the peer port at
	guessed      bool   // no route named its host
	dialer       *trust.Dialer
	memberClient *http.Client // for requests to members about blobs and garbage collection
	joinClient   *http.Client // for the join requests, which need no membership

	disk     *disk.Store
	members  *mesh.Members
	catalog  *metadata.Catalog
	prefetch *prefetch.Service
	mirror   *mirror.Mirror
	blobs    *mesh.Blobs
	archiver *backup.Archiver
	metrics  *metrics
	timings  *timings

	metricsLn     net.Listener // nil: the public port has /metrics
	metricsServer *http.Server

	publicLn  net.Listener
	pair      *keyPair       // nil: no TLS on the public port
	clientCAs *x509.CertPool // nil: no client shows a certificate
	public    *http.Server
	auth      *auth.Authority
	audit     *auditWriter // nil: there is no audit log
	port      *trust.Port
	peers     *http.Server

	entered bool                  // it was among the members; used by onMembers only
	hints   sync.Map              // UUID -> address that the log or an admission named
	waiting atomic.Pointer[error] // why this node is not part of its mesh yet

	machine   string                // see machineProof
	displaced atomic.Pointer[error] // why this node serves no clients, if it displaced a member of another mesh
	replaced  sync.Map              // UUID -> note of the status about a member whose address a node of another mesh has
	doubted   sync.Map              // UUID -> true: a connection with it ended, or could not be opened
	calls     chan call             // from nodes of other meshes, for heed

	drained atomic.Bool // this node asked for its removal after a drain
	notice  notice      // before a stop

	clockAhead atomic.Int64 // of most voters' clocks, as last compared; nanoseconds

	scrubDue  chan struct{} // an operator asked for a round
	looked    meshLook
	lastUp    lastUp
	logNames  atomic.Pointer[map[string]string] // see lognames
	lookAgain *time.Timer                       // makes a pass due while this node is being drained

	fatal   chan error         // what ends the process
	stop    context.CancelFunc // ends the goroutines below
	running sync.WaitGroup     // the goroutines that this file starts
	stopped func()             // the way down, once
	grace   time.Duration      // how long the way down waits for clients
}

// Run starts a node and returns when ctx has ended and everything has stopped,
// or with what made the node end by itself.
func Run(ctx context.Context, cfg Config) error {
	for {
		n, err := Start(ctx, cfg)
		if err != nil {
			return err
		}
		err = n.Wait(ctx)
		var moved movedError
		if !errors.As(err, &moved) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		cfg.moved = moved
	}
}

// Start brings a node up. It returns once the public port answers; the node
// may still be joining its mesh then: AwaitReady waits for that, and /readyz reports
// it. ctx bounds only the start.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	n := &Node{
		cfg: cfg, grace: cfg.Drain, fatal: make(chan error, 1), scrubDue: make(chan struct{}, 1),
		calls:   make(chan call, 1),
		timings: newTimings(),
	}
	n.log = slog.New(lognames{cfg.Log.Handler(), &n.logNames})
	n.machine = machineProof(cfg.Name)
	n.stopped = sync.OnceFunc(n.down)
	var life context.Context
	life, n.stop = context.WithCancel(context.Background())
	if err := n.up(ctx, life); err != nil {
		n.stopped()
		return nil, err
	}
	return n, nil
}

// up is the order of start. Each step needs the ones above it. Ports come before
// anything that writes, so that a port in use leaves nothing half-started. When a step
// fails, down ends what was started.
func (n *Node) up(ctx, life context.Context) (err error) {
	if n.folder, err = openFolder(n.cfg.Data); err != nil {
		return err
	}
	if err := n.openTrust(); err != nil {
		return err
	}
	if err := n.openPorts(ctx); err != nil {
		return err
	}
	if n.disk, err = n.openDisk(); err != nil {
		return err
	}
	if n.members, err = n.openGossip(ctx); err != nil {
		return err
	}
	n.prefetch = prefetch.New()
	if n.catalog, err = n.openCatalog(); err != nil {
		return err
	}
	n.mirror = n.openMirror()
	if n.blobs, err = n.openBlobs(); err != nil {
		return err
	}
	n.mirror.Use(n.blobs)
	n.prefetch.Connect(n.prefetchConfig())
	n.archiver = n.openArchiver()
	n.lookAgain = time.AfterFunc(time.Hour, n.blobs.Wake)
	n.lookAgain.Stop()
	n.metrics = newMetrics(n)
	n.timings.register(n)
	if err := n.recallDisplaced(); err != nil {
		return err
	}
	n.servePeers()
	if err := n.servePublic(); err != nil {
		return err
	}
	n.serveMetrics()
	n.running.Go(func() {
		if err := n.enterMesh(life); err != nil && life.Err() == nil {
			n.fail(err)
			return
		}
		n.warnOfAccess(life)
		if life.Err() == nil {
			n.warnOfIgnored()
			n.resealPasswords(life)
		}
	})
	if !n.cfg.Quick { // such a node takes few blobs, and its data folder is often removed soon
		n.running.Go(func() {
			if err := n.disk.MakeShards(life); err != nil && life.Err() == nil {
				n.log.Warn("could not create all blob folders; pushes will create the rest", "error", err)
			}
		})
	}
	n.running.Go(func() { n.heed(life) })
	n.running.Go(func() { n.callMissing(life) })
	n.running.Go(func() { n.watchAddress(life) })
	n.running.Go(func() { n.prefetch.Run(life) })
	n.running.Go(func() { n.reloadWhenAsked(life) })
	n.runPasses(life)
	return nil
}

// fail ends the process; the first reason is the one reported.
func (n *Node) fail(err error) {
	select {
	case n.fatal <- err:
	default:
	}
}

// Wait returns when ctx has ended and the node has stopped, or with what made
// it end by itself. One caller at a time.
func (n *Node) Wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		if err := n.giveNotice(); err != nil {
			return n.end(err)
		}
		select {
		case <-n.beginStop():
			return nil
		case err := <-n.fatal: // a disk that hangs, most likely, and the stop with it
			if n.abandon() {
				return nil
			}
			return err
		}
	case err := <-n.fatal:
		return n.end(err)
	}
}

// end stops a node that ends by itself, and returns the result of Wait.
func (n *Node) end(err error) error {
	if errors.Is(err, ErrRemoved) && n.drained.Load() {
		n.log.Info("drained: this node has left the mesh")
		n.stopped()
		return nil
	}
	if moved := (movedError{}); errors.As(err, &moved) {
		n.log.Warn("the address of this machine has changed; restarting the node", "old", moved.from, "new", moved.to)
		n.grace = min(n.grace, lastGrace) // most connections broke with the old address
		n.stopped()
		return err
	}
	n.abandon()
	return err
}

// beginStop stops the node, and closes what it returns once all has stopped.
func (n *Node) beginStop() <-chan struct{} {
	over := make(chan struct{})
	go func() {
		defer close(over)
		n.stopped()
	}()
	return over
}

// lastGrace bounds the graceful shutdown of a node that has failed.
const lastGrace = 5 * time.Second

// abandon stops the node, and reports whether it has stopped in time. Goroutines that
// wait for a disk that hangs never end: they end with the process.
func (n *Node) abandon() bool {
	select {
	case <-n.beginStop():
		return true
	case <-time.After(lastGrace):
		n.log.Error("graceful shutdown timed out; exiting")
		return false
	}
}

// AwaitReady returns when reads can be served.
func (n *Node) AwaitReady(ctx context.Context) error {
	for {
		if n.Ready() == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("not ready: %w", n.Ready())
		case err := <-n.fatal:
			return err
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// Stop shuts the node down gracefully and returns when all of it has stopped.
func (n *Node) Stop() { n.stopped() }

// down is the order of stop, the reverse of up, for the part of up that was reached. It
// refuses new clients, waits for requests in progress, hands leadership over, and
// announces the shutdown in gossip, so that other nodes use other sources at once while
// voters, ring and ownership stay. Last it closes what the rest depends on.
func (n *Node) down() {
	ctx, cancel := context.WithTimeout(context.Background(), n.grace)
	defer cancel()
	n.log.Info("stopping")
	switch {
	case n.public != nil:
		if err := n.public.Shutdown(ctx); err != nil {
			n.log.Warn("requests still in progress were cancelled", "after", n.grace)
			_ = n.public.Close()
		}
	case n.publicLn != nil:
		_ = n.publicLn.Close()
	}
	n.closeMetrics()
	n.stop()
	if n.catalog != nil {
		if err := n.catalog.StepDown(context.WithoutCancel(ctx)); err != nil {
			n.log.Warn("could not hand over leadership", "error", err)
		}
	}
	if n.members != nil {
		if err := n.members.Leave(context.WithoutCancel(ctx)); err != nil {
			n.log.Info("could not announce shutdown to the other members", "error", err)
		}
	}
	if n.mirror != nil {
		n.mirror.Close()
	}
	if n.blobs != nil {
		if n.lookAgain != nil {
			n.lookAgain.Stop()
		}
		n.blobs.Close()
	}
	if n.catalog != nil {
		if err := n.catalog.Close(); err != nil {
			n.log.Warn("could not close the metadata cleanly", "error", err)
		}
	}
	if n.peers != nil {
		_ = n.peers.Close()
	}
	if n.port != nil {
		n.port.Close()
	}
	n.running.Wait()
	if n.members != nil {
		_ = n.members.Close()
	}
	if n.disk != nil {
		_ = n.disk.Close()
	}
	if n.audit != nil {
		n.audit.close()
	}
	if n.folder != nil {
		n.folder.close()
	}
	n.log.Info("stopped")
}

// Addr is the address of the public port.
func (n *Node) Addr() string { return n.publicLn.Addr().String() }

// GossipAddr is the address to give to --join of another node.
func (n *Node) GossipAddr() string { return n.members.Address() }

// Ready implements api.Health: nil when reads can be served, else why not.
func (n *Node) Ready() error {
	if n.notice.given.Load() {
		return oci.ErrUnavailable.Because("this node is stopping")
	}
	if why := n.displaced.Load(); why != nil {
		return *why
	}
	if why := n.waiting.Load(); why != nil && !n.catalog.ServesAlone() {
		return oci.ErrUnavailable.Because("this node has not joined the mesh yet: %v", *why)
	}
	if err := n.catalog.Ready(); err != nil {
		return err
	}
	if len(n.members.Ring().Nodes()) == 0 { // onMembers is called a moment after the entry was applied
		return oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	}
	return nil
}

// Writable implements api.Health: nil when pushes can be taken, else why not.
func (n *Node) Writable(ctx context.Context) error {
	if why := n.displaced.Load(); why != nil {
		return *why
	}
	if err := n.disk.Full(); err != nil {
		return err
	}
	return n.catalog.Writable(ctx)
}
