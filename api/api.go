package api

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/api/internal/admission"
	"github.com/flotilla-registry/flotilla/api/internal/document"
	"github.com/flotilla-registry/flotilla/api/internal/once"
	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Config configures the handler of the public port. Every interface, function and pointer is
// required, except Web, Metrics and Audit, which a node's flags can turn off.
type Config struct {
	Node    string // this node's name, sent in the Flotilla-Node header
	Blobs   Blobs
	Uploads Uploads
	Catalog *metadata.Catalog
	Health  Health
	Room    func() error // returns ErrDiskFull while this node has no space for pushes
	// Status returns the JSON response of GET /flotilla/v1/status. It may include blob digests,
	// which can belong to any repository, only if digests is set.
	Status func(ctx context.Context, digests bool) any
	// Sites locates images, and prefetches them to zones.
	Sites Sites
	// Web returns the mesh's status for the web pages. If it is nil, no pages are served.
	Web func(ctx context.Context) web.Mesh
	// Latest returns the locations of the images on the home page. The result may be a few minutes
	// old, and omits images whose location is unknown.
	Latest  func(ctx context.Context, images []ImageID) map[ImageID]admin.Whereabouts
	Admin   Admin           // operations of the admin API
	Auth    *auth.Authority // access control
	Mirror  Mirror          // serves the repositories of upstreams
	Metrics http.Handler    // serves GET /metrics; nil if metrics have their own port
	Observe func(Served)    // called once for each finished request
	Log     *slog.Logger

	// Deltas tries to serve a GET of the blob d as a delta. It does so only if the client requests a
	// delta and readable allows the base blob. Otherwise it returns false, and the blob is sent
	// whole. It calls open if this node lacks the blob.
	Deltas func(
		w http.ResponseWriter, r *http.Request, d digest.Digest, size int64, readable func(digest.Digest) bool, open oci.BlobOpener,
	) bool

	// Fleet serves and manages the sites that follow this mesh.
	Fleet Fleet
	// MaxSitePolls and MaxSiteDownloads limit the concurrent requests of all sites, so that other
	// clients always find room. Zero means 12,288 and 2,048.
	MaxSitePolls, MaxSiteDownloads int

	// RequestMemory, in bytes, and RequestFiles are the admission limit: what all requests in progress may
	// use. No account or address gets more than remains free. Zero means 1 GiB and 65,536.
	RequestMemory, RequestFiles int64

	// CheckFitness returns the node's lasting fault or "", and whether load balancers should prefer another node.
	CheckFitness func() (fault string, isYielding bool)

	// IdleUploadBytes returns the size of the idle uploads on all nodes.
	IdleUploadBytes func(context.Context) int64

	// Audit receives an entry for each change, export and refusal, and with AuditPulls for each read.
	// If it is nil, there is no audit log.
	Audit      *slog.Logger
	AuditPulls bool

	// RedactedMetrics serves GET /metrics to clients that are not administrators, in a mesh
	// that has accounts. It must name no repositories.
	RedactedMetrics http.Handler

	// RegistryName is a host that means this registry in the ns parameter, or "". It takes
	// precedence over an upstream with the same host.
	RegistryName string

	// TrustedProxies are the networks whose X-Forwarded-For header is used as the client's
	// address, in logs and for rate limits.
	TrustedProxies []netip.Prefix

	// OnPull is called for each manifest that a client of the registry API gets, unless the setting
	// ignorePullsBy names the client. It must not block.
	OnPull func(repo string, d digest.Digest)

	// OpenLocal opens a blob only if this node's disk has it. Descriptions of images use it for
	// configs that are too large to fetch from other nodes.
	OpenLocal func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	// NewScratch copies r to a temporary file on this node's disk, from which a download can resume.
	NewScratch func(ctx context.Context, r io.Reader, size int64) (Scratch, error)
	// Inspect configures the descriptions of images.
	Inspect inspect.Options

	// Outcomes receives how each push and pull ends.
	Outcomes *Outcomes

	// Idle is how long a client may stall while it sends a request body or reads a response. Zero
	// means one minute.
	Idle time.Duration
}

// Scratch is a temporary file that Close deletes.
type Scratch = transfer.Scratch

// Served describes a finished request.
type Served struct {
	Route    string // name of the route in the route table
	Method   string // HTTP method, or "other" for an unknown one
	Status   int    // 499 if the client disconnected before the response
	In, Out  int64  // bytes of the request body and of the response body
	Duration time.Duration
	Start    time.Duration // time until the response header was written

	IsOverloaded bool // the admission limit refused the request
}

// server is the state shared by all handlers.
type server struct {
	Config
	budget           *admission.Budget          // for all requests but probes
	monitoringBudget *admission.Budget          // for status and metrics while budget is used up
	parseSlots       chan struct{}              // semaphore for large manifests being parsed
	uploadsByAccount concurrencyLimiter         // uploads in progress, which the access policy limits
	crossOrigin      http.CrossOriginProtection // rejects unsafe cross-origin requests from browsers
	pages            *web.Pages
	errorPage        func(http.ResponseWriter, *http.Request, error) // answers a failed request for a page
	inspector        *inspect.Inspector
	housekeeping     settings.Cache[document.Housekeeping]
	operations       map[string]openapi.Operation // by formatRoute

	transfers   transfer.Table
	formResults once.Table[once.Response]

	sitePolls, siteDownloads *siteLimiter
}

// New returns the handler for the public port. It must be the root handler of its http.Server,
// because an http.ServeMux would redirect unclean paths.
func New(cfg Config) (http.Handler, error) {
	if missing := listMissingParts(cfg); len(missing) > 0 {
		return nil, fmt.Errorf("api: Config lacks %s", strings.Join(missing, ", "))
	}

	if cfg.Idle <= 0 {
		cfg.Idle = time.Minute
	}

	s := &server{
		Config: cfg, parseSlots: make(chan struct{}, maxConcurrentParses), uploadsByAccount: newConcurrencyLimiter(),
		budget: admission.NewBudget(admission.Weight{
			Bytes: cmp.Or(cfg.RequestMemory, defaultRequestMemory), Files: cmp.Or(cfg.RequestFiles, defaultRequestFiles),
		}),
		monitoringBudget: admission.NewBudget(admission.Weight{Bytes: monitoringReserve * baseWeight, Files: monitoringReserve * filesPerRequest}),
	}
	s.transfers.NewScratch = cfg.NewScratch
	s.errorPage = s.writeErrorPage
	s.operations = openapi.Operations()
	s.sitePolls = newSiteLimiter(cmp.Or(cfg.MaxSitePolls, defaultMaxSitePolls), maxPollsPerSite, maxPollsPerSite)
	s.siteDownloads = newSiteLimiter(cmp.Or(cfg.MaxSiteDownloads, defaultMaxSiteDownloads),
		maxDownloadsPerSite, maxSpareDownloadsPerSite)
	cfg.Inspect.IsMirrored = s.isMirrored
	s.inspector = inspect.New(imageStore{s}, cfg.Inspect)
	var err error
	if s.pages, err = web.New(); err != nil {
		return nil, err
	}
	if public := cfg.Auth.PublicURL(); public != "" {
		// A proxy may rewrite the Host header, which then no longer matches the browser's Origin.
		if err := s.crossOrigin.AddTrustedOrigin(public); err != nil {
			return nil, err
		}
	}
	return withNoStoreDefault(s.withHostPrefixRewrite(withDryRunRewrite(s.newRouter()))), nil
}

// listMissingParts returns the names of the required fields that cfg leaves nil. It finds them by their types, so
// a new field is required without a further line here.
func listMissingParts(cfg Config) []string {
	isOptional := func(name string) bool { return name == "Web" || name == "Metrics" || name == "Audit" }
	missing := slices.DeleteFunc(listNilFields("", reflect.ValueOf(cfg)), isOptional)

	missing = append(missing, listNilFields("Admin.", reflect.ValueOf(cfg.Admin))...)
	if len(cfg.Admin.Sections) == 0 {
		missing = append(missing, "Admin.Sections")
	}
	return missing
}

// listNilFields returns the names of the nil interfaces, functions and pointers in a struct, each after prefix.
func listNilFields(prefix string, parts reflect.Value) (names []string) {
	for i := range parts.NumField() {
		field := parts.Field(i)
		kind := field.Kind()
		isPart := kind == reflect.Interface || kind == reflect.Func || kind == reflect.Pointer
		if isPart && field.IsNil() {
			names = append(names, prefix+parts.Type().Field(i).Name)
		}
	}
	return names
}
