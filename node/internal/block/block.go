package block

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Config holds the dependencies of a Service. All are required.
type Config struct {
	Catalog      *metadata.Catalog
	Settings     settings.Store
	ReadManifest metadata.BodyReader
	Fleet        Fleet
	Members      *Confirmations
	// ListReceived returns the blocks that site lists have brought. They change only with Settings.
	ListReceived func() ([]admin.Block, error)
	// ListRunning returns the blocked images that the mesh's own machines run, and which others they may run.
	ListRunning func(ctx context.Context) ([]admin.RunningImageStatus, UnknownRuns)
	// ListFollowedRepos returns the repositories on the list that this mesh has from its centre.
	ListFollowedRepos func() map[string]bool
	// ReceivedRevision returns a log entry by which the mesh had all blocks of ListReceived.
	ReceivedRevision func() uint64
	// FindRollbacks fills in the image to which each tag of a new block can return.
	FindRollbacks func(ctx context.Context, change *admin.BlockChange) error
	// DescribeLiftedRecall returns warnings about the tags that were moved back for a block which is now removed.
	DescribeLiftedRecall func(lifted admin.Block) []string

	Now func() time.Time
	Log *slog.Logger
}

// Service implements api.Blocks. It is safe for concurrent use.
type Service struct {
	cfg          Config
	index        settings.Cache[index]
	lastReceived atomic.Pointer[receivedBlocks]
	refusedPulls atomic.Int64
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg} }

// index holds all blocks in force.
type index struct {
	all       []admin.Block // the mesh's own come first, oldest first
	own       int           // counts the copies of RelayBlocks too
	sent      Set           // the own blocks, which sites get
	unrelayed []admin.Block // the others, without those that have a copy
	lifted    []string      // the IDs of lost blocks that were removed
	revision  uint64        // a member that has applied this log entry enforces all blocks
	Set
}

func (s *Service) loadIndex() (index, error) {
	return s.index.Get(s.cfg.Settings.Version, func() (index, error) {
		own, ownErr := readBlocks(s.ownTable(), s.cfg.Settings)
		learned, learnedErr := readBlocks(s.upstreamTable(), s.cfg.Settings)
		lifted, liftedErr := readLifted(s.cfg.Settings)
		received, err := s.cfg.ListReceived()
		x := index{all: slices.Concat(own, received, learned), own: len(own), lifted: lifted}
		x.Set = NewSet(x.all...)
		x.sent = NewSet(own...)
		x.unrelayed = slices.DeleteFunc(slices.Concat(received, learned), func(b admin.Block) bool {
			return x.isRelayed(b) || (s.isEcho(b) && x.isSent(b))
		})
		var revisionErr error
		x.revision, revisionErr = s.findRevision(received)
		return x, cmp.Or(ownErr, learnedErr, liftedErr, revisionErr, err)
	})
}

// readBlocks returns the blocks of a table, oldest first.
func readBlocks(table settings.Table[admin.Block], from settings.Reader) ([]admin.Block, error) {
	blocks, err := settings.Compile(table, from, func(row settings.Row[admin.Block]) (admin.Block, error) { return row.Value, nil })
	slices.SortFunc(blocks, func(a, b admin.Block) int { return a.Added.Compare(b.Added) })
	return blocks, err
}

// CheckManifest returns ErrDenied if the manifest d is blocked in repo.
func (s *Service) CheckManifest(repo string, d digest.Digest) error {
	x, err := s.loadIndex()
	return cmp.Or(x.checkManifest(repo, d), err)
}

// LoadSet returns the blocks in force. It must not be called inside a view.
func (s *Service) LoadSet() (Set, error) {
	x, err := s.loadIndex()
	return x.Set, err
}

// CheckPull implements api.Blocks.
func (s *Service) CheckPull(repo string, d digest.Digest) error {
	err := s.CheckManifest(repo, d)
	if err != nil {
		s.refusedPulls.Add(1)
	}
	return err
}

// CheckImage implements api.Blocks. It leaves unreadable manifests to the check of completeness.
func (s *Service) CheckImage(ctx context.Context, repo string, d digest.Digest, loadPending oci.ManifestLoader) error {
	if x, err := s.loadIndex(); err != nil || len(x.all) == 0 {
		return err
	}
	for v := range s.walkImage(ctx, repo, d, loadPending) {
		if err := s.CheckManifest(repo, v.Digest); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// walkImage visits the manifests of an image. loadAbsent, unless nil, reads those that repo does not have.
func (s *Service) walkImage(ctx context.Context, repo string, root digest.Digest, loadAbsent oci.ManifestLoader) iter.Seq2[oci.Visit, error] {
	loadStored := metadata.NewLoader(s.cfg.Catalog, repo, s.cfg.ReadManifest)
	return oci.Walk(ctx, root, func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		m, body, err := loadStored(ctx, d)
		if oci.IsManifestUnknown(err) && loadAbsent != nil {
			return loadAbsent(ctx, d)
		}
		return m, body, err
	}, oci.WalkFilter{})
}
