package node

import (
	"context"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
	"github.com/flotilla-registry/flotilla/node/internal/running"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) prefetchFeature() feature {
	return feature{
		name: "prefetch",
		sections: &documentSections{
			live: func() []settings.Section { return []settings.Section{n.prefetch.Section()} },
			dryRun: func(m *mirror.Mirror) []settings.Section {
				pins := prefetch.New()
				pins.Connect(prefetch.Config{Catalog: emptyCatalog{}, Mirror: m, IsValidZone: namePattern.MatchString, Log: n.log})
				return []settings.Section{pins.Section()}
			},
			addChecks: func(c *api.EntryChecks) {
				c.Pin = func(p admin.Pin) error { return prefetch.CheckPin(p, namePattern.MatchString) }
			},
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("POST "+prefetch.FetchPath, n.prefetch.FetchHandler(writePeerError))
		},
		metrics: n.collectPinMetrics,
		warnings: []health.Source{
			health.FromQuery(health.Pins, n.prefetch.Warnings),
			health.FromStatus(health.PinMembersDown, n.incompletePinWarnings),
		},
	}
}

// prefetchConfig connects package prefetch to the other components, which must all be open.
func (n *Node) prefetchConfig() prefetch.Config {
	return prefetch.Config{
		ID:           n.id(),
		Zone:         n.cfg.Zone,
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		SitePins:     n.fleet,
		RunningPins:  running.ReadPins,
		Blobs:        n.blobs,
		Bucket:       n.bucket,
		Mirror:       n.mirror,
		Members:      n.members,
		Client:       n.memberClient,
		IsLeader:     n.isLeader,
		IsValidZone:  namePattern.MatchString,
		ReadManifest: n.readManifestBlob,
		LoadBlocks:   n.blocks.LoadSet,
		CopyFailures: func(ctx context.Context, ids []string) map[string][]mesh.Failure {
			failures := map[string][]mesh.Failure{}
			for id, report := range n.fetchSelfReports(ctx, ids) {
				failures[id] = report.Failures
			}
			return failures
		},
		Log: n.log,

		RetryDelay:     n.cfg.timing().prefetchRetryDelay,
		FollowInterval: n.cfg.timing().pinFollowInterval,
	}
}

// readManifestBlob implements metadata.BodyReader. Components may get it before n.blobs is set.
func (n *Node) readManifestBlob(ctx context.Context, d digest.Digest) ([]byte, error) {
	return metadata.NewBodyReader(n.blobs.Open)(ctx, d)
}

// incompletePinWarnings warns if members are down in zones that have pins.
func (n *Node) incompletePinWarnings(s admin.Status) []string {
	var down []string
	for _, m := range s.Members {
		if m.State == "down" && n.prefetch.ZoneHasPins(m.Zone) {
			down = append(down, m.Name)
		}
	}
	if len(down) == 0 {
		return nil
	}
	return []string{"pins may be incomplete without " + health.AbbreviateNames(down) + "; see flotilla pin status"}
}

// emptyCatalog has the methods that the staging of a pin calls.
type emptyCatalog struct{ prefetch.Catalog }

// Members implements prefetch.Catalog.
func (emptyCatalog) Members() []metadata.Member { return nil }

// Images implements prefetch.Catalog.
func (emptyCatalog) Images(context.Context, func(string) bool, func(string, digest.Digest, []string) bool) error {
	return nil
}
