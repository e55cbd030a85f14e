package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Want has the mesh know a mirrored image before a client pulls it: a zone pins or fetches it.
// Of an index it is the images for the platform, or where that is nil, for machines like this
// one. Keep brings the blobs. The upstream is asked only for what is not here.
func (m *Mirror) Want(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) error {
	repo, ok := m.Resolve("", repo)
	if !ok {
		return nil
	}
	u, name, err := m.upstreamFor(repo)
	if err != nil || !u.IsOnline() {
		return err
	}
	q := question{Repo: repo, Name: name, Reference: ref.String(), Cause: CauseKeep}
	here, err := m.Catalog.Manifest(ctx, repo, ref)
	d := here.Digest
	if errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown) {
		var f found
		f, err = m.askCoordinator(ctx, u, q)
		d = f.Digest
	}
	if err != nil {
		return err
	}
	if err := m.Catalog.Sync(ctx); err != nil { // another node may have stored it
		return err
	}
	parsed, body, err := m.read(ctx, repo, d)
	if err != nil || len(parsed.Children) == 0 {
		return err
	}
	var index v1.Index
	if err := json.Unmarshal(body, &index); err != nil {
		return fmt.Errorf("read index %s: %w", d, err)
	}
	if platform == nil {
		platform = &v1.Platform{OS: "linux", Architecture: runtime.GOARCH}
	}
	for _, c := range index.Manifests {
		if p := c.Platform; p != nil && !oci.PlatformFits(*platform, p) || m.holds(repo, c.Digest) {
			continue
		}
		q.Reference = c.Digest.String()
		if _, err := m.askCoordinator(ctx, u, q); err != nil && !errors.Is(err, oci.ErrManifestUnknown) {
			return err
		}
	}
	return nil
}

// Wants reports whether Want asks an upstream for images of repo.
func (m *Mirror) Wants(repo string) bool {
	repo, ok := m.Resolve("", repo)
	if !ok {
		return false
	}
	u, _, err := m.upstreamFor(repo)
	return err == nil && u.IsOnline()
}
