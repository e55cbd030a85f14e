package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/address"
	"github.com/flotilla-registry/flotilla/node/internal/autoapply"
	"github.com/flotilla-registry/flotilla/node/internal/backup"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/bucket"
	"github.com/flotilla-registry/flotilla/node/internal/bundle"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/cost"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/diagnostics"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
	"github.com/flotilla-registry/flotilla/node/internal/findings"
	"github.com/flotilla-registry/flotilla/node/internal/fitness"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/logbook"
	"github.com/flotilla-registry/flotilla/node/internal/port"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
	"github.com/flotilla-registry/flotilla/node/internal/pulls"
	"github.com/flotilla-registry/flotilla/node/internal/quota"
	"github.com/flotilla-registry/flotilla/node/internal/reach"
	"github.com/flotilla-registry/flotilla/node/internal/rejoin"
	"github.com/flotilla-registry/flotilla/node/internal/retention"
	"github.com/flotilla-registry/flotilla/node/internal/running"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
	"github.com/flotilla-registry/flotilla/node/internal/signing"
	"github.com/flotilla-registry/flotilla/node/internal/space"
	"github.com/flotilla-registry/flotilla/node/internal/split"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
	"github.com/flotilla-registry/flotilla/node/internal/webhook"
	"github.com/flotilla-registry/flotilla/node/mirror"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// ErrConfig marks an error in the configuration, as opposed to a failure of the machine or the mesh.
var ErrConfig = errors.New("configuration")

// Supervisor follows a node on behalf of a service manager. Its methods must not block.
type Supervisor interface {
	// OnStart is called once the public port answers, with Node.Ready. Run may start a node repeatedly.
	OnStart(ready func() error)
	// OnReload is called before and after each reload that Config.Reload triggers.
	OnReload(isDone bool)
}

// Node is one running process of a mesh. Create it with Start and shut it down with Stop.
type Node struct {
	// Configuration and identity.
	cfg      Config
	log      *slog.Logger
	logNames atomic.Pointer[map[string]string] // UUID -> name, for memberNameHandler
	dataDir  *datadir.Dir
	trust    *trust.Trust
	sealer   *sealed.Sealer // features encrypt with this, and never with trust
	// hasResealed is set once resealStoredSecrets has finished after the start.
	hasResealed atomic.Bool

	// Components, in the order in which startComponents opens them. Each is nil until then.
	applier  *autoapply.Applier // stays nil without Config.Apply
	disk     *disk.Store
	members  *gossip.Members
	prefetch *prefetch.Service
	census   *census.Census
	fleet    *fleet.Centre
	logbooks *logbook.Archive
	catalog  *metadata.Catalog
	mirror   *mirror.Mirror
	bucket   *bucket.Service
	blobs    *mesh.Blobs
	archiver *backup.Archiver
	rejoin   *rejoin.Service
	failover *failover.Service
	split    *split.Service
	quotas   *quota.Service
	verifier *signing.Verifier
	blocks   *block.Service
	secrets  *sealed.Service
	space    *space.Sampler
	webhooks *webhook.Service

	retention   *retention.Service
	pulls       *pulls.Recorder
	recentPulls *pulls.Recent
	machines    *running.Service
	findings    *findings.Service

	// Site lists, from a centre or from bundles.
	siteLedger *edge.LedgerStore
	protection *deletion.Source
	siteLists  *edge.Applier
	bundles    *bundle.Service
	site       *edge.Site
	downloads  cost.Meter // what each blob from an upstream has taken

	features []feature // set once all components are open, before any port is served

	openedCatalog atomic.Pointer[metadata.Catalog] // same as catalog, for callbacks of components that start earlier

	// The peer port, and connections to other nodes.
	peerPort     *trust.Port
	peerServer   *http.Server
	peerAddr     string // host:port at which other nodes reach the peer port
	address      *address.Tracker
	peerNetwork  network.Network // dials a member's name at the address that gossip knows
	addrHints    sync.Map        // UUID -> peer address from the Raft log or a join response
	links        *reach.Monitor  // finds broken links, and routes the connections of dialer around them
	dialer       *trust.Dialer
	memberClient *http.Client // for requests to members about blobs and garbage collection
	joinClient   *http.Client // for the join protocol, which needs no membership

	// The public port.
	publicPort
	isServing  bool // this node has been attached to publicPort
	isPortKept bool // stopComponents leaves publicPort open, for Run
	overload   overloadRecord
	outcomes   *api.Outcomes
	fitness    *fitness.Monitor
	pushes     port.RequestTracker // requests of both ports that write to the disk
	auth       *auth.Authority
	audit      *port.AuditWriter // nil without an audit log

	confirmations *block.Confirmations

	// Metrics.
	metrics       *metrics
	latency       *latencyMetrics
	metricsLn     net.Listener // nil if the public port serves /metrics
	metricsServer *http.Server

	// For bug reports.
	recentLog   diagnostics.RecentLog
	diagnostics *diagnostics.Collector

	// Joining and leaving the mesh.
	joinErr      atomic.Pointer[error] // why this node has not joined its mesh yet
	wasMember    bool                  // a member list has contained this node; only onMembersChanged uses it
	isDrained    atomic.Bool           // this node has requested its own removal after a drain
	drainRecheck *time.Timer           // triggers another reconcile pass while this node is draining

	// Detection of members that were started on an empty data directory.
	fingerprint  string                  // result of machineFingerprint
	displacedErr atomic.Pointer[error]   // why this node refuses clients; nil unless it is displaced
	takeovers    sync.Map                // UUID -> warning that a node of another mesh has the member's address
	probeDue     sync.Map                // UUID -> true for members whose connection ended or could not be opened
	notices      chan displacementNotice // queue of processDisplacementNotices

	// Detection of strays and clones.
	prober      stray.Prober
	strays      *stray.Judge
	clones      *stray.Clones
	originals   atomic.Pointer[map[string]string] // the last result of Clones.FindOriginals
	laterEpochs chan trust.Identity               // queue of failOnLaterEpoch

	// Data for the status.
	snapshots  cached.Value[meshSnapshot]
	assessment meshAssessment
	lastUp     lastUpTimes
	silences   health.Silences
	clockAhead atomic.Int64 // nanoseconds by which this clock was last ahead of most voters' clocks

	// Background work and shutdown.
	scrubDue        chan struct{}      // signalled when an operator requests a scrub
	defaultGoalDue  chan struct{}      // signalled when the members or the mesh's settings change
	running         sync.WaitGroup     // all goroutines that stopComponents waits for
	cancel          context.CancelFunc // cancels the context of the goroutines in running
	fatal           chan error         // holds the first error passed to fail
	isStopping      atomic.Bool        // stopComponents has begun
	shutdownDelay   shutdownDelay
	shutdownTimeout time.Duration // how long stopComponents waits for client requests
	stopOnce        func()        // runs stopComponents once
}

// Run starts a node and blocks until ctx has ended and the node has stopped, or returns the error
// that made the node fail. It restarts the node when the machine's address changes, when a read-only or full
// disk takes writes again, when the metadata must be opened again, and for a recovery. A managed node is also restarted
// after a removal, and idles after a drain.
func Run(ctx context.Context, cfg Config) error {
	cfg.isRestartable = true
	defer func() { cfg.keptPort.close() }()

	for start := Start; ; start = restartAcrossReadFailures {
		n, err := start(ctx, cfg)
		if err != nil {
			return err
		}

		err = n.Wait(ctx)
		cfg.keptPort = nil
		if n.isPortKept {
			cfg.keptPort = new(n.publicPort)
		}

		if err == nil && ctx.Err() == nil && cfg.Managed { // only a drain ends a node in this way
			return n.idleAfterDrain(ctx)
		}
		var moved address.ChangedError
		if !errors.As(err, &moved) && !errors.Is(err, errWritableAgain) && !errors.Is(err, metadata.ErrReopen) && !n.isRepairedAtStart(err) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		cfg.addressChange = moved
		cfg.isRecoveryDue = errors.Is(err, errRecoveryDue)
		cfg.isFenceNew = errors.Is(err, datadir.ErrFenced)
	}
}

// Start starts a node and returns once the public port answers. The node may still be joining its
// mesh; AwaitReady waits for that, and /readyz reports it. ctx limits only the startup.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	n := &Node{
		cfg: cfg, shutdownTimeout: cfg.Drain, fatal: make(chan error, 1), scrubDue: make(chan struct{}, 1),
		assessment: meshAssessment{due: make(chan struct{}, 1)},
		notices:    make(chan displacementNotice, 1),
		latency:    newLatencyMetrics(),
	}
	n.log = slog.New(memberNameHandler{n.recentLog.Tee(cfg.Log.Handler()), &n.logNames})
	n.laterEpochs = make(chan trust.Identity, 1)
	n.defaultGoalDue = make(chan struct{}, 1)
	n.fingerprint = machineFingerprint(cfg.Name)
	n.stopOnce = sync.OnceFunc(n.stopComponents)
	var lifetime context.Context
	lifetime, n.cancel = context.WithCancel(context.Background())
	if err := n.startComponents(ctx, lifetime); err != nil {
		_ = n.stopUnlessStuck() // err is the first failure
		return nil, err
	}
	if cfg.Supervisor != nil {
		cfg.Supervisor.OnStart(n.Ready)
	}
	if cfg.onStart != nil {
		cfg.onStart(n)
	}
	return n, nil
}

// startComponents defines the startup order: each step depends on those above it. Ports are opened
// before any component that writes, so that a port in use leaves nothing half-started. If a step
// fails, the caller runs stopComponents. ctx limits the startup, and lifetime the background
// goroutines.
func (n *Node) startComponents(ctx, lifetime context.Context) (err error) {
	if n.dataDir, err = datadir.Open(n.cfg.Data); err != nil {
		return err
	}
	n.dataDir.IsSecretElsewhere = filepath.Clean(n.cfg.SecretFile) != n.dataDir.Path(datadir.SecretFile)
	n.compareIfFenced(ctx)
	recoveries, err := n.dataDir.PrepareToStart(n.cfg.Managed, n.cfg.isRecoveryDue, n.log)
	if err != nil {
		return err
	}
	if err := n.refuseFirstStartWithUnknownSettings(); err != nil {
		return err
	}
	if n.applier, err = n.openApplier(); err != nil {
		return err
	}
	if err := n.openTrust(); err != nil {
		return err
	}
	if err := n.openPorts(ctx); err != nil {
		return err
	}
	if err := n.clearMarkOfIgnoredStray(); err != nil {
		return err
	}
	if n.disk, err = n.openDisk(); err != nil {
		return err
	}
	if n.members, err = n.openGossip(ctx); err != nil {
		return err
	}
	n.prefetch = prefetch.New()
	n.census = census.New()
	n.fleet = fleet.New()
	n.limitClients()
	n.retention = retention.New()
	if n.catalog, err = n.openCatalog(); err != nil {
		return err
	}
	n.openedCatalog.Store(n.catalog)
	n.protection = deletion.NewSource(n.catalog, api.Settings(n.catalog), n.loadProtection)
	n.siteLedger = edge.NewLedgerStore(api.Settings(n.catalog))
	n.confirmations = newConfirmations(n)
	n.blocks = n.openBlocks()
	n.recentPulls = pulls.NewRecent(n.catalog)
	n.bucket = n.openBucket()
	n.mirror = n.openMirror()
	n.pulls = n.openPullRecorder()
	n.retention.Connect(n.retentionConfig())
	if n.blobs, err = n.openBlobs(); err != nil {
		return err
	}
	n.mirror.Use(n.blobs)
	n.machines = n.openMachines()
	n.verifier = n.openVerifier()
	n.siteLists = edge.NewApplier(n.siteListConfig())
	n.bundles = n.openBundles()
	if n.site, err = n.openSite(); err != nil {
		return err
	}
	n.prefetch.Connect(n.prefetchConfig())
	n.census.Connect(n.censusConfig())
	n.logbooks = n.openLogbooks()
	n.fleet.Connect(n.fleetConfig())
	n.archiver = n.openArchiver()
	n.strays = &stray.Judge{ID: n.id(), Catalog: n.catalog, Gossip: n.members, Client: n.joinClient, Ignored: n.cfg.IgnoreStrays}
	n.clones = &stray.Clones{Prober: n.prober, Catalog: n.catalog, Gossip: n.members}
	n.rejoin = n.openRejoin()
	n.failover = n.openFailover(recoveries)
	n.split = n.openSplit()
	n.quotas, n.space = n.openQuotas(), space.NewSampler(n.catalog, n.cfg.timing().spaceSampleInterval, n.log)
	n.webhooks = n.openWebhooks()
	n.secrets = n.openSecrets()
	n.drainRecheck = time.AfterFunc(time.Hour, n.blobs.Wake)
	n.drainRecheck.Stop()
	if err := n.restoreDisplacedState(); err != nil {
		return err
	}
	if n.auth, err = n.openAuth(); err != nil {
		return err
	}
	audit, err := n.openAuditLog()
	if err != nil {
		return err
	}
	n.findings = openFindings(n)
	n.outcomes = api.NewOutcomes(n.cfg.timing().outcomeWindow, n.isBlobArriving)
	n.fitness = n.openFitness()
	n.features = n.listFeatures()
	n.metrics = newMetrics(n)
	n.diagnostics = n.openDiagnostics()
	n.servePeers()
	if err := n.servePublic(audit); err != nil {
		return err
	}
	n.serveMetrics()
	joined := make(chan struct{})
	n.running.Go(func() { n.applier.Run(lifetime, joined) })
	n.running.Go(func() {
		if err := n.createOrJoinMesh(lifetime); err != nil && lifetime.Err() == nil {
			n.fail(n.cfg.explainLevelRefusal(err))
			return
		}
		if !n.awaitUpgraded(lifetime) {
			return
		}
		close(joined)
		n.warnOfInsecureAccess(lifetime)
		if lifetime.Err() == nil {
			n.warnOfIgnoredFlags()
			n.resealStoredSecrets(lifetime)
		}
	})
	if n.cfg.timing().createsShardsAtStart {
		n.running.Go(func() {
			if err := n.disk.MakeShards(lifetime); err != nil && lifetime.Err() == nil {
				n.log.Warn("could not create all blob folders; pushes will create the rest", "error", err)
			}
		})
	}
	n.running.Go(func() { n.processDisplacementNotices(lifetime) })
	n.running.Go(func() { n.failIfClone(lifetime) })
	n.running.Go(func() { n.failOnLaterEpoch(lifetime) })
	n.running.Go(func() { n.probeMissingMembers(lifetime) })
	n.running.Go(func() { n.runLinkMonitor(lifetime) })
	n.running.Go(func() { n.fitness.Run(lifetime) })
	n.running.Go(func() { n.watchAddress(lifetime) })
	n.goWhenUpgraded(lifetime, n.prefetch.Run)
	n.running.Go(func() { n.machines.Run(lifetime) })
	n.running.Go(func() { n.findings.Run(lifetime) })
	n.running.Go(func() { n.census.Run(lifetime) })
	n.running.Go(func() { n.bucket.Run(lifetime) })
	n.goWhenUpgraded(lifetime, n.site.Run)
	n.goWhenUpgraded(lifetime, n.site.KeepLogbook)
	n.running.Go(func() { n.fleet.Run(lifetime) })
	n.goWhenUpgraded(lifetime, n.webhooks.Run)
	n.running.Go(func() { n.reloadOnSignal(lifetime) })
	n.startJobs(lifetime)
	return nil
}

// fail makes Wait stop the node and return err. Only the first error is kept.
func (n *Node) fail(err error) {
	select {
	case n.fatal <- err:
	default:
	}
}

// Wait blocks until ctx ends or the node fails, and then stops the node. It returns the failure, if
// any. It must not be called concurrently.
func (n *Node) Wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		if err := n.delayShutdown(); err != nil {
			return n.stopAfterFailure(err)
		}
		return n.stopUnlessStuck()
	case err := <-n.fatal:
		return n.stopAfterFailure(err)
	}
}

// AwaitReady blocks until the node can serve reads, the node fails, or ctx ends.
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

// Stop shuts the node down gracefully and returns when all components have stopped.
func (n *Node) Stop() { n.stopOnce() }

// stopComponents defines the shutdown order, the reverse of startComponents, and skips components
// that were never started. It refuses new clients, waits for requests in progress, and hands over
// leadership. It then announces the shutdown in gossip, so that other nodes switch to other sources
// at once while voters, ring and ownership stay unchanged. Last it closes the components that the
// others depend on.
func (n *Node) stopComponents() {
	ctx, cancel := context.WithTimeout(context.Background(), n.shutdownTimeout)
	defer cancel()
	n.log.Info("stopping")
	n.isStopping.Store(true)
	n.stopPublicPort(ctx)
	if n.webhooks != nil {
		n.webhooks.Stop()
	}
	n.closeMetricsPort()
	n.cancel()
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
		if n.drainRecheck != nil {
			n.drainRecheck.Stop()
		}
		n.blobs.Close()
	}
	if n.auth != nil {
		n.saveAccountExpiryMark(ctx)
	}
	if n.catalog != nil {
		if err := n.catalog.Close(); err != nil {
			n.log.Warn("could not close the metadata cleanly", "error", err)
		}
	}
	if n.peerServer != nil {
		_ = n.peerServer.Close()
	}
	if n.peerPort != nil {
		n.peerPort.Close()
	}
	n.running.Wait()
	if n.pulls != nil {
		n.pulls.Close()
	}
	if n.members != nil {
		_ = n.members.Close()
	}
	if n.disk != nil {
		_ = n.disk.Close()
	}
	if n.audit != nil {
		n.audit.Close()
	}
	if n.dataDir != nil {
		n.dataDir.Close()
	}
	n.log.Info("stopped")
}
