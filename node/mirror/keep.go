package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// maxKept bounds the manifests that are looked at for one image.
const maxKept = 10_000

// Keep has the mesh hold a mirrored image as it holds one that was pushed: its blobs
// get links, so that their owners keep copies, and none goes to make room. Of an index
// these are the images that are here. Each member of a zone calls it, and sees to the
// blobs whose keeper it is (ring.Keeper). Without an upstream it does nothing.
func (m *Mirror) Keep(ctx context.Context, repo string, d digest.Digest) error {
	if _, ok := m.Resolve("", repo); !ok {
		return nil
	}
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return err
	}
	var failed error
	m.parts(ctx, repo, d, func(b oci.Descriptor) {
		o := order{Repo: repo, Name: name, Digest: b.Digest, Size: b.Size, Cause: CauseKeep}
		if err := m.link(ctx, u, o, b.Size); err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", b.Digest, err))
		}
	})
	return failed
}

// parts calls fn with the blobs of an image, each perhaps several times: of an index these are
// the blobs of its images that are here.
func (m *Mirror) parts(ctx context.Context, repo string, d digest.Digest, fn func(oci.Descriptor)) {
	seen := map[digest.Digest]bool{d: true}
	for left := []digest.Digest{d}; len(left) > 0 && len(seen) < maxKept && ctx.Err() == nil; left = left[1:] {
		parsed, _, err := m.read(ctx, repo, left[0])
		if err != nil {
			continue // it went, or is not here
		}
		for _, b := range parsed.Blobs {
			fn(b)
		}
		for _, c := range parsed.Children {
			if !seen[c.Digest] {
				seen[c.Digest] = true
				left = append(left, c.Digest)
			}
		}
	}
}

// Missing returns what Keep has yet to bring of a mirrored image. The metadata lists only what
// came from the upstream.
func (m *Mirror) Missing(ctx context.Context, repo string, d digest.Digest) (missing []oci.Descriptor) {
	m.parts(ctx, repo, d, func(b oci.Descriptor) {
		if _, err := m.Catalog.BlobHere(repo, b.Digest); err != nil {
			missing = append(missing, b)
		}
	})
	return missing
}

// link makes a blob part of a repository, once its owners have it.
func (m *Mirror) link(ctx context.Context, u *upstreamConfig, o order, size int64) error {
	if _, err := m.Catalog.BlobHere(o.Repo, o.Digest); err == nil {
		return nil
	}
	if k, ok := m.Ring().Keeper(o.Digest, m.Zone); !ok || k.ID != m.ID {
		return nil
	}
	placed := m.Catalog.LogTime()
	if u.IsOnline() && !m.Held(o.Digest) {
		j, err := m.bring(ctx, u, o)
		if err == nil {
			select {
			case <-j.done:
				err = j.err
			case <-ctx.Done():
				err = oci.ErrUnavailable.Wrap(context.Cause(ctx))
			}
		}
		if err != nil {
			return err
		}
	}
	if err := m.blobs.Adopt(ctx, o.Digest); err != nil {
		return err
	}
	return m.Catalog.LinkBlob(ctx, o.Repo, o.Digest, size, placed)
}
