package mirror

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// linkCatalog tells the links that last from those that only a pin or a moving tag holds.
// metadata.Catalog implements it.
type linkCatalog interface {
	RecordsLinkKinds() bool
	LinkKind(repo string, d digest.Digest) (metadata.LinkKind, error)
	HasLinkOfKind(repo string, kind metadata.LinkKind) (bool, error)
	ManifestsOf(ctx context.Context, repo string) (map[digest.Digest][]string, error)
	LinkProvisionally(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error
	MakeLinkPermanent(ctx context.Context, repo string, d digest.Digest) error
	ReleaseLink(ctx context.Context, repo string, d digest.Digest) error
}

// newLinkCatalog returns c if it implements linkCatalog. The links of any other Catalog are all
// unclassified, as in a mesh below feature level 7.
func newLinkCatalog(c Catalog) linkCatalog {
	if links, ok := c.(linkCatalog); ok {
		return links
	}
	return unclassifiedLinks{c}
}

// unclassifiedLinks implements linkCatalog for a Catalog that records no kinds.
type unclassifiedLinks struct{ Catalog }

// RecordsLinkKinds implements linkCatalog.
func (unclassifiedLinks) RecordsLinkKinds() bool { return false }

// LinkKind implements linkCatalog.
func (unclassifiedLinks) LinkKind(string, digest.Digest) (metadata.LinkKind, error) {
	return metadata.LinkUnclassified, nil
}

// HasLinkOfKind implements linkCatalog. It may report unclassified links that do not exist.
func (unclassifiedLinks) HasLinkOfKind(_ string, kind metadata.LinkKind) (bool, error) {
	return kind == metadata.LinkUnclassified, nil
}

// ManifestsOf implements linkCatalog.
func (c unclassifiedLinks) ManifestsOf(ctx context.Context, repo string) (map[digest.Digest][]string, error) {
	manifests := map[digest.Digest][]string{}
	err := c.Images(ctx, func(name string) bool { return name == repo }, func(_ string, d digest.Digest, tags []string) bool {
		manifests[d] = tags
		return true
	})
	return manifests, err
}

// LinkProvisionally implements linkCatalog.
func (c unclassifiedLinks) LinkProvisionally(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error {
	return c.LinkBlob(ctx, repo, d, size, placed)
}

// MakeLinkPermanent implements linkCatalog.
func (unclassifiedLinks) MakeLinkPermanent(context.Context, string, digest.Digest) error { return nil }

// ReleaseLink implements linkCatalog.
func (c unclassifiedLinks) ReleaseLink(ctx context.Context, repo string, d digest.Digest) error {
	_, err := c.UnlinkBlob(ctx, repo, d)
	return err
}

// isLinked reports whether repo links b. With isPermanent, a provisional link does not count.
func (m *Mirror) isLinked(repo string, b oci.Descriptor, isPermanent bool) bool {
	if _, err := m.Catalog.BlobHere(repo, b.Digest); err != nil || !isPermanent {
		return err == nil
	}
	kind, err := m.links.LinkKind(repo, b.Digest)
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
		return m.links.LinkProvisionally(ctx, repo, b.Digest, b.Size, placed)
	})
}
