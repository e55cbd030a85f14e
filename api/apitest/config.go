package apitest

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// NewConfig returns the configuration of a healthy node that has one disk, no web pages and no operator token.
func NewConfig(disk Disk, catalog *metadata.Catalog, authority *auth.Authority) api.Config {
	return api.Config{
		Node:    "n1",
		Blobs:   Store{disk},
		Uploads: Store{disk},
		Catalog: catalog,
		Auth:    authority,
		Health:  healthy{},
		Sites:   Sites{catalog},
		Mirror:  Mirror{},
		Fleet:   Fleet{},
		Admin:   newAdmin(),

		Room:   func() error { return nil },
		Status: func(context.Context, bool) any { return struct{}{} },
		Latest: func(context.Context, []api.ImageID) map[api.ImageID]admin.Whereabouts { return nil },
		Deltas: func(http.ResponseWriter, *http.Request, digest.Digest, int64, func(digest.Digest) bool, oci.BlobOpener) bool {
			return false
		},
		CheckFitness:    func() (string, bool) { return "", false },
		IdleUploadBytes: func(context.Context) int64 { return 0 },
		OnPull:          func(string, digest.Digest) {},
		OpenLocal:       disk.Open,
		NewScratch:      func(context.Context, io.Reader, int64) (api.Scratch, error) { return nil, oci.ErrDiskFull },

		RedactedMetrics: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
		Outcomes:        api.NewOutcomes(0, func(digest.Digest) bool { return false }),
		Observe:         func(api.Served) {},
		Log:             slog.New(slog.DiscardHandler),
	}
}

func newAdmin() api.Admin {
	return api.Admin{
		Check: func(string) error { return oci.ErrUnauthorized },

		Members:        Members{},
		Collector:      Collector{},
		Archive:        Archive{},
		Checker:        Checker{},
		Pinner:         Pinner{},
		UpstreamKeeper: UpstreamKeeper{},
		Syncer:         Syncer{},
		Dropper:        Dropper{},
		Tuner:          Tuner{},
		ZoneTuner:      ZoneTuner{},
		Bundles:        Bundles{},
		Switch:         UpstreamSwitch{},
		Undeleter:      Undeleter{},
		Webhooks:       Webhooks{},
		Secrets:        Secrets{},
		Machines:       Machines{},
		Bucket:         Bucket{},
		Failover:       Failover{},
		MirrorEditor:   MirrorEditor{},
		WebhookEditor:  WebhookEditor{},
		Site:           EdgeSite{},
		Quotas:         Quotas{},
		Blocks:         Blocks{},
		Verifier:       Verifier{},
		Deleter:        Deleter{},
		Broken:         BrokenImages{},
		Releases:       Releases{},
		Retention:      Retention{},
		Explainer:      ImageExplainer{},
		Findings:       Findings{},
		Logbooks:       Logbooks{},

		Forecast: func(context.Context, admin.ForecastQuery) (admin.Forecast, error) {
			return admin.Forecast{}, oci.ErrUnsupported
		},
		IsTagOmitted:     func(context.Context, string, string) bool { return false },
		WriteDiagnostics: func(context.Context, io.Writer, time.Duration) error { return oci.ErrUnsupported },
		DescribeNeeds:    func(string, string) ([]string, error) { return nil, nil },

		Sections: []settings.Section{settings.ListSection("upstreams", upstreamKind{})},
	}
}

type healthy struct{}

func (healthy) Ready() error                   { return nil }
func (healthy) Writable(context.Context) error { return nil }

// upstreamKind is a section of upstreams that is empty, and takes none.
type upstreamKind struct{}

func (upstreamKind) List(*settings.Plan) ([]admin.Upstream, error) { return nil, nil }
func (upstreamKind) Describe(u admin.Upstream) (id, line string)   { return u.Host, u.Describe() }

func (upstreamKind) Normalize(_ *settings.Plan, u admin.Upstream) (admin.Upstream, error) {
	return u, nil
}

func (upstreamKind) Put(context.Context, *settings.Plan, admin.Upstream) error {
	return oci.ErrUnsupported
}

func (upstreamKind) Delete(context.Context, *settings.Plan, admin.Upstream) error {
	return oci.ErrUnsupported
}
