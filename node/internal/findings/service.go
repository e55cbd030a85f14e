package findings

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

// Catalog is the metadata of the mesh; metadata.Catalog implements it.
type Catalog interface {
	ViewTags(fn func(*metadata.TagView) error) error
	TagHere(repo, tag string) (metadata.TagDetails, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
}

// Fleet knows the sites; fleet.Centre implements it.
type Fleet interface {
	// FindUses also brings this node's metadata up to date.
	FindUses(ctx context.Context) (fleet.ImageUses, error)
	CountSitesThatMayPull(repo string) (int, error)
}

// Access knows the accounts; auth.Authority implements it.
type Access interface {
	HasAccounts() bool
	Accounts() ([]admin.Account, error)
}

// Config holds the dependencies of a Service. All are required.
type Config struct {
	Catalog  Catalog
	Settings settings.Store
	Fleet    Fleet
	Access   Access
	ListRuns func(context.Context) (running.Runs, error)
	// CheckAccess returns the rights of an account, or of "anonymous", in repo.
	CheckAccess func(name, repo string) (admin.AccessCheck, error)
	// MatchPins returns a function that gives the zones' pins for an image of repo, by its tags and its digest.
	MatchPins func(repo string) (func(references []string) []admin.Pin, error)
	// FindUncached returns which of the images lack layers that only their upstream has.
	FindUncached func(context.Context, []api.ImageID) map[api.ImageID]bool
	IsBlocked    func(repo string, d digest.Digest) bool
	OpenBlob     func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error)
	Now          func() time.Time
}

// Service implements api.Findings. It loads results only while Run runs.
type Service struct {
	cfg       Config
	setting   settings.Cache[admin.Scanning]
	isExposed settings.Cache[bool] // see mayOthersPull
	outlines  *lru.Cache[digest.Digest, outline]
	inventory cached.Value[*inventory]

	result       cached.Value[*result]
	resultWanted chan struct{}
}

// New returns a Service.
func New(cfg Config) *Service {
	outlines, _ := lru.New[digest.Digest, outline](maxCachedOutlines)
	return &Service{cfg: cfg, outlines: outlines, resultWanted: make(chan struct{}, 1)}
}

// Scanning implements api.Findings.
func (s *Service) Scanning() admin.Scanning {
	setting, err := s.setting.Get(s.cfg.Settings.Version, func() (admin.Scanning, error) { return ReadSetting(s.cfg.Settings) })
	if err != nil {
		return s.setting.Last()
	}
	return setting
}

func (s *Service) checkSetUp() error {
	if s.Scanning().Robot == "" {
		return oci.ErrUnsupported.Because(`scanning is not set up: add "scanning: {robot: NAME}" to the configuration with flotilla apply`)
	}
	return nil
}
