package webhook

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// Catalog is the part of metadata.Catalog that webhooks use.
type Catalog interface {
	HistoryAfter(after uint64, n int) (changes []metadata.NameChange, newest uint64, err error)
	Cursor(key string) (metadata.Setting, error)
	Cursors() ([]metadata.Setting, error)
	SetCursor(ctx context.Context, key string, value []byte, revision uint64) error
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	Applied() uint64
	WaitApplied(ctx context.Context, index uint64) error
	Sync(ctx context.Context) error
	LogTime() time.Time
	Members() []metadata.Member
	Status() metadata.Status
}

// Config holds the dependencies of a Service. RegistryName and Timing are optional.
type Config struct {
	ID          string // UUID of this node
	Catalog     Catalog
	Settings    settings.Store
	Peers       *http.Client    // for requests to other members
	Alive       func() []string // UUIDs of the members that are up, including this node
	IsValidZone func(string) bool
	// Seal and Unseal encrypt and decrypt with the mesh's secret; see trust.Trust.
	Seal   func(use, text string) ([]byte, error)
	Unseal func(use string, sealed []byte) (text string, isCurrentKey bool, err error)
	// Events name the registry by the webhook's Registry, or else by RegistryName, or else by PublicAddress.
	RegistryName, PublicAddress string
	Timing                      Timing
	Log                         *slog.Logger

	// Network opens the connections to receivers. The zero value is the machine's network.
	Network network.Network
}

// Timing holds the intervals and timeouts of a Service. A zero field selects its default. All nodes must
// have the same.
type Timing struct {
	PollInterval    time.Duration // between two elections, which use only local knowledge
	CommitInterval  time.Duration // minimum time between two commits of a cursor
	LeaseTTL        time.Duration // how long a sender may start requests after it confirmed that it owns the cursor
	RequestTimeout  time.Duration // for one request, including its response
	FirstRetryDelay time.Duration // doubles with each failure, up to maxRetryDelay
	RolloutTimeout  time.Duration // how long a receiver may answer 401, 403 or 404 before events are skipped
	StallTimeout    time.Duration // how long a zone's sender may leave events pending without a commit before it is replaced
}

func (t Timing) withDefaults() Timing {
	return Timing{
		PollInterval:    cmp.Or(t.PollInterval, time.Second),
		CommitInterval:  cmp.Or(t.CommitInterval, 10*time.Second),
		LeaseTTL:        cmp.Or(t.LeaseTTL, 2*time.Second),
		RequestTimeout:  cmp.Or(t.RequestTimeout, 10*time.Second),
		FirstRetryDelay: cmp.Or(t.FirstRetryDelay, time.Second),
		RolloutTimeout:  cmp.Or(t.RolloutTimeout, time.Hour),
		StallTimeout:    cmp.Or(t.StallTimeout, 3*time.Minute),
	}
}

// Service stores the webhooks, and sends the events of those for which this node is the sender. It
// implements api.Webhooks and api.WebhookEditor.
type Service struct {
	cfg    Config
	store  *store
	recent cached.Value[[]admin.WebhookStatus]

	stopOnce sync.Once
	stopping chan struct{} // closed by Stop
	running  lock.Mutex    // held by Run, so that Stop can wait for it
}

// New returns a Service. It sends nothing until Run is called.
func New(cfg Config) *Service {
	cfg.Timing = cfg.Timing.withDefaults()
	return &Service{cfg: cfg, store: newStore(cfg), stopping: make(chan struct{})}
}

// List implements api.Webhooks.
func (s *Service) List(ctx context.Context) (admin.WebhookList, error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return admin.WebhookList{}, err
	}
	specs, err := s.store.List(settings.NewPlan(s.cfg.Settings))
	return admin.WebhookList{Webhooks: append([]admin.Webhook{}, specs...)}, err
}

// Remove implements api.Webhooks.
func (s *Service) Remove(ctx context.Context, actor, name string) (admin.WebhookChange, error) {
	result, err := settings.Delete(ctx, s.cfg.Settings, actor, s.store, admin.Webhook{Name: name})
	return admin.WebhookChange(result), err
}

// Section returns the webhooks as a section of the configuration document.
func (s *Service) Section() settings.Section { return settings.ListSection("webhooks", s.store) }

// SectionForDryRun returns the section for a dry run on a mesh that does not exist yet.
func SectionForDryRun(isValidZone func(string) bool) settings.Section {
	seal := func(_, text string) ([]byte, error) { return []byte(text), nil } // nothing is stored
	return New(Config{IsValidZone: isValidZone, Seal: seal}).Section()
}

// ListGrants returns each webhook with who added it, and again with who last changed its URL.
func (s *Service) ListGrants() (grants []admin.AuthoredGrant, _ error) {
	hooks, err := s.store.load()
	for _, h := range hooks {
		grants = append(grants, admin.AuthoredGrant{Kind: admin.GrantWebhook, Name: h.Name, By: h.AddedBy})
		if h.URLBy != "" {
			grants = append(grants, admin.AuthoredGrant{Kind: admin.GrantWebhook, Name: h.Name, By: h.URLBy})
		}
	}
	return grants, err
}
