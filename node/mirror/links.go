package mirror

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// isLinked reports whether repo links b. With isPermanent, a provisional link does not count.
func (m *Mirror) isLinked(repo string, b oci.Descriptor, isPermanent bool) bool {
	if _, err := m.Catalog.BlobHere(repo, b.Digest); err != nil || !isPermanent {
		return err == nil
	}
	kind, err := m.Catalog.LinkKind(repo, b.Digest)
	return err == nil && kind != metadata.LinkProvisional
}

// isKept reports whether repo links b permanently, and a member that is up says that it holds it. A link
// outlasts the last copy until a reconcile pass records the loss.
func (m *Mirror) isKept(ctx context.Context, repo string, b oci.Descriptor) bool {
	if m.HasProvenCopy == nil {
		return m.seemsKept(ctx, repo, b)
	}
	return m.isLinked(repo, b, true) && m.HasProvenCopy(ctx, b.Digest)
}

// seemsKept is isKept without requests to other zones. It is enough for a blob that has been proved before,
// in a repository that has lost nothing since.
func (m *Mirror) seemsKept(ctx context.Context, repo string, b oci.Descriptor) bool {
	return m.isLinked(repo, b, true) && (m.HasLiveCopy == nil || m.HasLiveCopy(ctx, b.Digest))
}

// linkBlob calls place, which must give the owners of b their copies, and then links b to repo.
func (m *Mirror) linkBlob(ctx context.Context, repo string, b oci.Descriptor, isPermanent bool, place func() error) error {
	return metadata.StoreAndCommit(m.Catalog.LogTime, place, place, func(placed time.Time) error {
		if isPermanent {
			return m.Catalog.LinkBlob(ctx, repo, b.Digest, b.Size, placed)
		}
		if err := m.authorizeLink(ctx, repo, b.Digest, b.Size); err != nil {
			return err
		}
		return m.Catalog.LinkProvisionally(ctx, repo, b.Digest, b.Size, placed)
	})
}
