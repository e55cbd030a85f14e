package edge

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/cost"
	"github.com/flotilla-registry/flotilla/node/internal/running"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// actor is the account under which the history shows the changes of a site's poller.
const actor = "site-list"

// CentreCopier is a Copier with connections to the centre.
type CentreCopier interface {
	Copier
	CopyBlobForRecall(ctx context.Context, repo string, b oci.Descriptor) error
	KeepOnly(needed map[digest.Digest]bool)
	Close()
}

// Mirror is the site's mirror of its centre. mirror.Mirror implements it.
type Mirror interface {
	FollowCentre(ctx context.Context, centre mirror.Centre) error
	HasCentre() (has, isOffline bool)
	ReceivedFromCentre() int64
}

// Disk describes this node's space for blobs, in bytes.
type Disk struct {
	sitelist.Disk
	Room    int64 // what can be written without evicting a cached blob
	Lacking int64 // what other writes have recently lacked, or is missing to --min-free
	// HasWithdrawnDownload means that a download for an earlier list is about to end, and to add to Room.
	HasWithdrawnDownload bool
}

// SiteConfig holds what a Site needs from its node. A field is required unless its comment gives a
// default or calls it optional.
type SiteConfig struct {
	// ReadBundleSite returns the name of the site that imported bundles were for, or "".
	ReadBundleSite func() string

	// URL is the centre. A node without one never polls, and only relays the status of one that does.
	URL string
	// Name is what the site asks to be called. A token for one site overrides it.
	Name string
	CA   []byte // optional PEM certificates to trust in addition to the system's
	// ReloadCA is optional, and returns the present value of CA.
	ReloadCA func() ([]byte, error)
	// ReadToken returns the enrolment token, or "" if there is none. It is called for each attempt.
	ReadToken func() (string, error)
	// OnEnrolled is optional. If it fails, the enrolment is repeated.
	OnEnrolled func(context.Context, sitelist.EnrolResponse) error
	// OnKeys is optional, and takes the keys that a poll has brought. If it fails, it is called again.
	OnKeys func(context.Context, sitelist.Identity) error

	NodeID, NodeName, Version string

	MeshID func() string
	Alive  func() []string // IDs of the members that are up
	Peers  *http.Client    // sends requests to members
	// CheckWritable returns nil if this node can change the metadata.
	CheckWritable func(context.Context) error

	Settings settings.Store
	// Seal and Unseal encrypt and decrypt the site's secret; see trust.Trust.
	Seal      func(use, text string) ([]byte, error)
	Unseal    func(use string, sealed []byte) (text string, isCurrentKey bool, err error)
	Applier   *Applier
	Mirror    Mirror
	NewCopier func(mirror.ListLimits) (CentreCopier, error)
	Disk      func() Disk
	Meter     *cost.Meter // counts this node's downloads
	Logbook   LogbookConfig
	// DeltaFormats names the formats of deltas that this node accepts, if any.
	DeltaFormats []string
	// FindMinWholeSize, if set, returns the size from which this node would download a layer without a delta if its centre
	// were on the local network. It returns false if there is none, as on a slow link.
	FindMinWholeSize func() (int64, bool)
	// AddRunning, if set, adds to a report what the site's machines run. It must not block.
	AddRunning func(*sitelist.Report)
	// CountOwnSites, if set, counts the sites that follow this mesh. It may take a few seconds.
	CountOwnSites func(context.Context) sitelist.OwnSites
	// ListMachineImages returns the images that the site's machines run or have lately run. Without it, reports have no Use.
	ListMachineImages func(context.Context) ([]sitelist.UsedImage, error)
	// ListContainers returns what the site's machines run now. It may take a few seconds. Without it, reports have no Runs.
	ListContainers func(context.Context) (_ running.Containers, hasAgents bool)
	Log            *slog.Logger

	// Now is this machine's clock; the default is time.Now. Windows, budgets and retention use it.
	Now func() time.Time
	// Second is the unit of all intervals and back-offs. The default is a second; tests shorten it.
	Second time.Duration
	// Day is the period within which one pull is recorded. The default is 24 hours.
	Day time.Duration

	// MeasureCache returns what evicting the cached blobs would add to Disk.Room.
	MeasureCache func(context.Context) int64
	// KeepPartials tells the disk which blobs the list lacks; see disk.Store.KeepPartials.
	KeepPartials func(map[digest.Digest]bool)
	// DropStarvedPartial deletes one of their parts that has run out of room, and reports whether there was one.
	DropStarvedPartial func() bool
	// PartialSizes returns the bytes that have arrived of unfinished downloads. It is optional.
	PartialSizes func() map[digest.Digest]int64
	// FindDelta returns the progress of the delta from which this node downloads a blob, if any. It is optional.
	FindDelta func(digest.Digest) sitelist.DeltaProgress
	// Network opens the connections to the centre. The zero value is the machine's network.
	Network network.Network
}

// Site follows a centre. Of the nodes that are configured to, one at a time is the poller.
type Site struct {
	cfg      SiteConfig
	instance string
	started  time.Time // of instance
	clock    *centreClock
	record   settings.Cache[centreRecord]
	lease    leaseWatch
	logbook  logbookState

	wakeElection chan struct{}

	mu       sync.Mutex // guards the fields below
	canPoll  bool
	term     uint64    // ranks this node in the election of the poller
	pollers  []string  // see RankPollers
	follower *follower // nil unless this node is the poller
}

// NewSite returns a Site, and starts nothing.
func NewSite(cfg SiteConfig) *Site {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Second = cmp.Or(cfg.Second, time.Second)
	cfg.Day = cmp.Or(cfg.Day, 24*time.Hour)
	return &Site{cfg: cfg, instance: rand.Text()[:12], started: time.Now(), clock: &centreClock{local: cfg.Now}, wakeElection: make(chan struct{}, 1)}
}

// scale converts an interval to the unit SiteConfig.Second.
func (s *Site) scale(d time.Duration) time.Duration {
	return time.Duration(d.Seconds() * float64(s.cfg.Second))
}

// follower is the state of the poller while it uses one route. Six goroutines share it: they poll, copy, report,
// try offered addresses, store the cost, and send the logbook.
type follower struct {
	*Site
	route      route
	centre     *centreClient
	usage      *usageMeter
	costs      *cost.Recorder
	wakeCopy   chan struct{}
	wakeReport chan struct{}

	meter         linkMeter // guarded by mu
	peerPulls     peerPulls
	logbookWanted chan string // see requestLogbookUpload

	mu sync.Mutex // guards the fields below
	linkState
	copyState
	identity identityState
}

// follow polls, copies and reports until ctx ends.
func (f *follower) follow(ctx context.Context) {
	defer f.centre.connections.close()
	var loops sync.WaitGroup
	loops.Go(func() { f.runPolls(ctx) })
	loops.Go(func() { f.runCopies(ctx) })
	loops.Go(func() { f.runReports(ctx) })
	loops.Go(func() { f.runMoves(ctx) })
	loops.Go(func() { f.runLogbookUploads(ctx) })
	loops.Go(func() { f.costs.Run(ctx, f.scale(costSaveInterval)) })
	loops.Wait()
}

func (s *Site) newFollower(via route) *follower {
	f := &follower{Site: s, route: via, wakeCopy: make(chan struct{}, 1), wakeReport: make(chan struct{}, 1)}
	f.centre = newCentreClient(s.cfg.Network, via.URL, []byte(via.CA), s.clock)
	f.usage = newUsageMeter(s.cfg.Settings)
	f.costs = s.newCostRecorder()
	f.meter = linkMeter{isUnmetered: s.isUnmetered(), counted: s.readMirrorTraffic()}
	f.usage.observe(s.cfg.NodeID, f.receivedHere(), f.meter.isUnmetered)
	f.logbookWanted = make(chan string, 1)
	f.wait = sitelist.DefaultWait
	return f
}

// receivedHere returns the bytes that this node has exchanged with the centre so far.
func (f *follower) receivedHere() int64 {
	connections := f.centre.connections
	return f.cfg.Mirror.ReceivedFromCentre() + connections.bytes.Load() + connections.lentBytes.Load()
}

// storedScope returns the site's own list and its state, which are zero before the first list.
func (s *Site) storedScope() scope {
	if view := s.cfg.Applier.cfg.Ledger.loadOrLast(); view != nil && view.Scopes[""] != nil {
		return *view.Scopes[""]
	}
	return scope{}
}

// sleep waits for d or for wake, which may be nil. It reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-wake:
	}
	return ctx.Err() == nil
}
