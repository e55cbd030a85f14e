package inspect

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// Summarize returns the digest, size, platforms, kind and signature mark of an image, from this node's
// metadata alone. It also returns how many manifests it read, so that a list can limit its cost.
func (in *Inspector) Summarize(ctx context.Context, repo string, d digest.Digest) (info admin.TagInfo, manifestsRead int) {
	r := reader{Inspector: in, repo: repo}
	info = admin.TagInfo{Digest: d, Signed: r.isSigned(ctx, d)}
	root := r.readManifest(ctx, d)
	if root == nil {
		return info, r.count
	}
	entries := r.readEntries(ctx, root)
	info.Size, info.Kind = totalSize(root, entries), classifyArtifact(root, entries)
	for _, e := range entries {
		if name := oci.PlatformName(e.Platform); name != "" && !e.isAttestation() && !slices.Contains(info.Platforms, name) {
			info.Platforms = append(info.Platforms, name)
		}
	}
	return info, r.count
}
