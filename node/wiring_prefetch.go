package node

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
)

// prefetchConfig connects package prefetch to the other components, which must all be open.
func (n *Node) prefetchConfig() prefetch.Config {
	cfg := prefetch.Config{
		ID:           n.id(),
		Zone:         n.cfg.Zone,
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		Blobs:        n.blobs,
		Mirror:       n.mirror,
		Members:      n.members,
		Client:       n.memberClient,
		IsLeader:     func() bool { return n.catalog.Status().State == "leader" },
		IsValidZone:  namePattern.MatchString,
		FeatureLevel: func() uint32 { return api.MeshLevel(n.catalog) },
		ReadManifest: n.readManifestBlob,
		CopyFailures: func(ctx context.Context, ids []string) map[string][]mesh.Failure {
			failures := map[string][]mesh.Failure{}
			for id, report := range n.fetchSelfReports(ctx, ids) {
				failures[id] = report.Failures
			}
			return failures
		},
		Log: n.log,
	}
	if n.cfg.Quick {
		cfg.RetryDelay, cfg.FollowInterval = 100*time.Millisecond, time.Second
	}
	return cfg
}

// readManifestBlob implements metadata.BodyReader. Components may get it before n.blobs is set.
func (n *Node) readManifestBlob(ctx context.Context, d digest.Digest) ([]byte, error) {
	return metadata.NewBodyReader(n.blobs.Open)(ctx, d)
}
