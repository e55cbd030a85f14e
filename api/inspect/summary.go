package inspect

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	maxCachedPlatforms   = 16_384   // about 4 MB
	maxSummaryConfigSize = 64 << 10 // a list reads a config for each of its rows
)

// Summarize returns the digest, size, platforms, kind and signature mark of an image, without asking
// another node. It also returns how many manifests it read, so that a list can limit its cost.
func (in *Inspector) Summarize(ctx context.Context, repo string, d digest.Digest) (info admin.TagInfo, manifestsRead int) {
	r := reader{Inspector: in, repo: repo}
	info = admin.TagInfo{Digest: d, Signed: r.isSigned(ctx, d)}
	root := r.readManifest(ctx, d)
	if root == nil {
		return info, r.count
	}
	entries := r.readEntries(ctx, root)
	info.Size, info.Kind = totalSize(root, entries), classifyArtifact(root, entries)
	if info.Kind == admin.KindImage && !root.isIndex() {
		info.Platform = r.readLocalPlatform(ctx, root.Config)
	}
	for _, e := range entries {
		name := oci.PlatformName(e.Platform)
		if name == "" || e.isAttestation() {
			continue
		}
		if !slices.Contains(info.Platforms, name) {
			info.Platforms = append(info.Platforms, name)
		}
		if r.isMissing(e) && !slices.Contains(info.MissingPlatforms, name) {
			info.MissingPlatforms = append(info.MissingPlatforms, name)
		}
	}
	return info, r.count
}

// isMissing reports whether a pull of the entry would fail for lack of its manifest.
func (r *reader) isMissing(e indexEntry) bool {
	if e.manifest != nil || r.options.IsMirrored(r.repo) {
		return false
	}
	_, _, _, err := r.store.Manifest(r.repo, e.Digest) // it may only be too large for a summary
	return oci.IsManifestUnknown(err)
}

// readLocalPlatform returns the platform that a config states, from the cache or from this node's disk, or
// else "". Like readConfig, it checks that the repository has the blob before it uses the cache.
func (r *reader) readLocalPlatform(ctx context.Context, config descriptor) string {
	d := config.Digest
	size, ok := r.store.BlobSize(ctx, r.repo, d, config.size())
	if !ok {
		return ""
	}
	if name, ok := r.platforms.Get(d); ok || size > maxSummaryConfigSize {
		return name
	}
	content, err := r.readAll(ctx, d, size, true)
	if err != nil || d.Algorithm().FromBytes(content) != d {
		return ""
	}
	var platform v1.Platform
	_ = json.Unmarshal(content, &platform) // an invalid config states no platform
	name := oci.PlatformName(&platform)
	r.platforms.Add(d, name)
	return name
}
