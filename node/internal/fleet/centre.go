package fleet

import (
	"cmp"
	"compress/gzip"
	"context"
	"crypto/rand"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/singleflight"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// Catalog is the metadata of the mesh; metadata.Catalog implements it.
type Catalog interface {
	Cluster() metadata.Cluster
	Members() []metadata.Member
	Status() metadata.Status
	Sync(ctx context.Context) error
	CheckLevel(level uint32, feature string) error
	Manifest(ctx context.Context, repo string, ref oci.Reference) (metadata.Manifest, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	ViewTags(fn func(*metadata.TagView) error) error
	HistoryAfter(after uint64, n int) (changes []metadata.NameChange, newest uint64, err error)
	SiteRecords(keys []string) ([]metadata.Setting, error)
	ChangeSites(ctx context.Context, actor string, changes ...metadata.SiteChange) (everywhere bool, err error)
}

// Config holds the dependencies of a Centre. The fields after Log are optional.
type Config struct {
	ID       string // of this node
	Catalog  Catalog
	Settings settings.Store
	Client   *http.Client    // for requests to other members
	Alive    func() []string // IDs of the members that are up
	// PatternResolver returns a function that gives a repository pattern its form in this mesh, and
	// reports whether it names an upstream.
	PatternResolver func(from settings.Reader) (func(pattern string) (resolved string, isMirrored bool), error)
	Log             *slog.Logger

	// Names are the hosts by which this node's flags name the mesh, the usual one first. Invalid ones are ignored.
	Names []string
	// SigningKeys returns the public keys with which this mesh signs bundles, for new sites.
	SigningKeys func(ctx context.Context) ([]string, error)
	// Directives supply what all sites are told beside their images.
	Directives []DirectiveSource
	// NotePull counts an image as pulled now.
	NotePull func(repo string, d digest.Digest)
	// StoreLogbook is logbook.Archive.StoreEntries. It is required for inventories that have a logbook.
	StoreLogbook func(ctx context.Context, site string, encoded []byte) (isStored bool, err error)
	// IsTagWaiting reports whether a mirrored tag waits for the minimum age of its upstream.
	IsTagWaiting func(repo, tag string) bool
	// LoadBlocks returns the blocks in force, which change only with Settings.
	LoadBlocks func() (block.Set, error)
	// ReadWithheld returns a repository that no pin selects, so that its changes cost the sites nothing, or "".
	ReadWithheld func(from settings.Reader) (string, error)

	EvaluationInterval time.Duration    // least time between two evaluations of the pins; 0 means 1 s
	SummaryInterval    time.Duration    // time between two entries with summaries; 0 means 30 s
	Day                time.Duration    // the period within which one pull is recorded; 0 means 24 h
	Now                func() time.Time // nil means time.Now
}

// Centre serves and manages the sites of a mesh on one node. It implements api.Fleet.
type Centre struct {
	cfg         Config
	directory   *directory
	runID       string // see sitelist.Run
	withdrawals withdrawals

	// These counters tell whether the published evaluation is current. tagChanges includes
	// settingsChanges.
	tagChanges, settingsChanges atomic.Uint64
	published                   atomic.Pointer[publication] // never nil
	evaluationDue               chan struct{}

	dispatches chan dispatch
	enrolments chan *enrolment
	burst      atomic.Pointer[burst] // the latest; never nil

	contactsMu sync.Mutex
	contacts   map[string]*observation   // what this node has heard, by site name
	runs       map[string]*sitelist.Runs // those of contacts, by their hash; see shareRuns

	uses       useTable   // its lock is taken after the directory's, and before contactsMu
	renewalMu  sync.Mutex // held by RenewUse
	useRenewed time.Time
	started    time.Time

	// compressors holds *gzip.Writer. Each takes a MiB, and while sites enrol, most need a list of their own.
	compressors sync.Pool

	syncSlots    chan struct{} // semaphore; see maxSyncingPolls
	syncs        singleflight.Group
	syncsStarted atomic.Uint64
	waitingPolls atomic.Int64
	hasLeader    atomic.Bool   // as of the last check
	stopping     chan struct{} // closed by Stop
	stopOnce     sync.Once
}

// New returns a Centre whose callbacks may be called at once. All else needs Connect.
func New() *Centre {
	c := &Centre{
		directory: newDirectory(), evaluationDue: make(chan struct{}, 1), enrolments: make(chan *enrolment, maxQueuedEnrolments),
		dispatches: make(chan dispatch, maxSentPerEntry),
		contacts:   map[string]*observation{}, syncSlots: make(chan struct{}, maxSyncingPolls), stopping: make(chan struct{}),
	}
	c.published.Store(&publication{evaluation: newEvaluation(), replaced: make(chan struct{})})
	c.runs = map[string]*sitelist.Runs{}
	c.runID = rand.Text()[:runIDLength]
	c.uses = useTable{bySite: map[string]*useList{}, byHash: map[string]*useList{}}
	c.burst.Store(&burst{})
	c.compressors.New = func() any { return gzip.NewWriter(nil) }
	c.hasLeader.Store(true)
	c.OnTags("")
	return c
}

// Connect gives the Centre its dependencies. Call it once, before Run.
func (c *Centre) Connect(cfg Config) {
	cfg.EvaluationInterval = cmp.Or(cfg.EvaluationInterval, time.Second)
	cfg.SummaryInterval = cmp.Or(cfg.SummaryInterval, 30*time.Second)
	cfg.Day = cmp.Or(cfg.Day, 24*time.Hour)
	if cfg.ReadWithheld == nil {
		cfg.ReadWithheld = func(settings.Reader) (string, error) { return "", nil }
	}
	if cfg.NotePull == nil {
		cfg.NotePull = func(string, digest.Digest) {}
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	c.cfg = cfg
	c.started = cfg.Now()
	c.directory.catalog = cfg.Catalog
	c.directory.log = cfg.Log
}

// Run does the Centre's background work until ctx ends.
func (c *Centre) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { c.runEvaluations(ctx) })
	wg.Go(func() { c.runEnrolments(ctx) })
	wg.Go(func() { c.runDispatches(ctx) })
	wg.Go(func() { c.runNames(ctx) })
	c.runSummaries(ctx)
	wg.Wait()
}

// Stop ends the waiting polls, so that their sites turn to another node, and tries to store the reports
// that only this node has heard. Call it before the public port waits for its requests.
func (c *Centre) Stop(ctx context.Context) {
	c.stopOnce.Do(func() { close(c.stopping) })
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for c.storeSummaries(ctx, 0) >= minFullEntry {
	}
}

// OnSites is metadata.Config.OnSites.
func (c *Centre) OnSites(keys []string) {
	if c.directory.markChanged(keys) {
		backoff.Wake(c.evaluationDue)
	}
}

// OnTags is metadata.Config.OnTags. It ignores a repository only if the published pins are the current
// ones, and none of them covers it.
func (c *Centre) OnTags(repo string) {
	if repo == "" {
		c.settingsChanges.Add(1)
	} else if p := c.published.Load(); p.err == nil && p.settingsChanges == c.settingsChanges.Load() && !p.evaluation.coversRepository(repo) {
		return
	}
	c.tagChanges.Add(1)
	backoff.Wake(c.evaluationDue)
}

// centreID returns the cluster ID and epoch that identify this centre in a site list.
func (c *Centre) centreID() (string, error) {
	cluster := c.cfg.Catalog.Cluster()
	if cluster.ID == "" {
		return "", oci.ErrUnavailable.Because("this node is not part of a mesh yet")
	}
	return cluster.ID + "/" + cluster.Epoch.String(), nil
}
