package quota

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/opencontainers/go-digest"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Catalog is the part of metadata.Catalog that quotas read.
type Catalog interface {
	NewMeter(patterns ...string) *metadata.Meter
	EachSpace(ctx context.Context, scope metadata.Scope, match func(repo string) bool, fn func(repo string, space metadata.Space)) error
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
	NamedBy(repo string, d digest.Digest) ([]digest.Digest, error)
}

// Config configures a Service. Section and CheckEntry need neither Catalog nor Settings.
type Config struct {
	Catalog   Catalog
	Settings  settings.Store
	ParseSize func(text string) (int64, error) // parses a size such as 500GiB
	Log       *slog.Logger
	// SumEarlierReleases returns what pins keep for rollbacks in the repositories that match accepts. It is optional.
	SumEarlierReleases func(ctx context.Context, scope metadata.Scope, match func(repo string) bool) (admin.EarlierReleases, error)
}

// Service stores and enforces the quotas. It is safe for concurrent use.
type Service struct {
	cfg       Config
	quotas    settings.Cache[[]*quota]
	refusals  atomic.Int64
	reserved  reservations
	blobSizes *lru.Cache[digest.Digest, int64] // successive images share most layers
	countDue  chan struct{}
}

const maxCachedSizes = 4096

// New returns a Service.
func New(cfg Config) *Service {
	blobSizes, _ := lru.New[digest.Digest, int64](maxCachedSizes)
	s := &Service{cfg: cfg, blobSizes: blobSizes, countDue: make(chan struct{}, 1)}
	s.requestCount()
	return s
}

// CountDue returns a channel that receives when StartMeters should run: at the start, and when this node has
// noticed a new quota.
func (s *Service) CountDue() <-chan struct{} { return s.countDue }

func (s *Service) requestCount() {
	select {
	case s.countDue <- struct{}{}:
	default:
	}
}

// quota is a stored quota with its compiled patterns.
type quota struct {
	admin.Quota
	selector oci.Selector
	meter    *metadata.Meter // nil unless the quota is from currentQuotas
}

func (q *quota) covers(repo string) bool {
	return q.selector.SelectsRepository(oci.Components(repo))
}

func (q *quota) scope() metadata.Scope { return metadata.NewScope(q.Repositories...) }

// currentQuotas returns the quotas in this node's replica, sorted by name.
func (s *Service) currentQuotas() ([]*quota, error) {
	return s.quotas.Get(s.cfg.Settings.Version, func() ([]*quota, error) {
		all, err := s.loadQuotas(s.cfg.Settings)
		if err == nil {
			s.assignMeters(all, s.quotas.Last())
		}
		return all, err
	})
}

func (s *Service) loadQuotas(from settings.Reader) ([]*quota, error) {
	all, err := settings.Compile(s.table(), from, func(row settings.Row[admin.Quota]) (*quota, error) { return compileQuota(row.Value) })
	slices.SortFunc(all, func(a, b *quota) int { return strings.Compare(a.Name(), b.Name()) })
	return all, err
}

// assignMeters gives each quota the meter of its previous version, so that a change of settings
// causes no scan. It closes the meters of removed quotas.
func (s *Service) assignMeters(quotas, previous []*quota) {
	unused := map[string]*metadata.Meter{}
	for _, q := range previous {
		unused[q.Name()] = q.meter
	}
	for _, q := range quotas {
		q.meter = unused[q.Name()]
		if q.meter == nil {
			q.meter = s.cfg.Catalog.NewMeter(q.Repositories...)
			s.requestCount()
		}
		delete(unused, q.Name())
	}
	for _, meter := range unused {
		meter.Close()
	}
}

// StartMeters counts the quotas that are new to this node, so that no push has to wait for that.
func (s *Service) StartMeters(ctx context.Context) {
	all, err := s.currentQuotas()
	for i := 0; i < len(all) && err == nil; i++ {
		_, err = all[i].meter.Bytes(ctx)
	}
	if err != nil && ctx.Err() == nil {
		s.cfg.Log.Warn("cannot count the usage of quotas", "error", err)
	}
}
