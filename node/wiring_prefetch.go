package node

import (
	"context"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
)

// prefetchConfig connects package prefetch to the other components, which must all be open.
func (n *Node) prefetchConfig() prefetch.Config {
	return prefetch.Config{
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

		RetryDelay:     n.cfg.timing().prefetchRetryDelay,
		FollowInterval: n.cfg.timing().pinFollowInterval,
	}
}

// readManifestBlob reads a manifest that is too large for the Raft log, and is stored as a blob.
func (n *Node) readManifestBlob(ctx context.Context, d digest.Digest) ([]byte, error) {
	f, size, err := n.blobs.Open(ctx, d)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = f.Close() }) // unblocks a Read that waits for another node
	defer func() {
		if stop() {
			_ = f.Close()
		}
	}()
	return io.ReadAll(io.LimitReader(f, min(size, oci.MaxManifest)))
}
