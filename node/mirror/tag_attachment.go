package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Clients that read signatures ask for tags such as sha256-HEX.sig, which mostly do not exist, and
// abort the pull on any failure but a 404. While the upstream fails, the mesh therefore presumes that
// such a tag is absent. The presumption is never cached, and syncs and pins never see it.

// seenAttachmentTTL is how long the coordinator remembers that the upstream has an attachment tag.
const seenAttachmentTTL = time.Hour

// Attachment is Manifest for a tag that oci.AttachedTo accepts. If the upstream fails, and the mesh
// has the tag's image but knows nothing of the tag, it returns a warning and ErrManifestUnknown.
func (m *Mirror) Attachment(ctx context.Context, repo, tag string) (d digest.Digest, warning string, err error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil || !u.IsOnline() || !m.canServeManifest(repo, oci.AttachedTo(tag)) {
		return m.Manifest(ctx, repo, oci.Reference{Tag: tag})
	}
	f, err := m.resolveTag(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: tag, IsAttachment: true})
	if isUnavailable(err) && f.Digest == "" && ctx.Err() == nil && m.replicaLacksTag(ctx, repo, tag) {
		return "", u.Host + " cannot be contacted for this tag now, and the mesh has no copy; it may exist there", oci.ErrManifestUnknown
	}
	if err != nil {
		return "", "", err
	}
	m.recordServed(u, repo, f)
	return f.Digest, f.Warning, nil
}

// replicaLacksTag reports whether this replica is certain not to have a tag.
func (m *Mirror) replicaLacksTag(ctx context.Context, repo, tag string) bool {
	_, err := m.Catalog.Manifest(ctx, repo, oci.Reference{Tag: tag})
	if !isUnavailable(err) {
		return oci.IsManifestUnknown(err)
	}
	isFound := false // a node that is cut off may refuse to resolve a tag that it has
	err = m.Catalog.Images(ctx, func(other string) bool { return other == repo }, func(_ string, _ digest.Digest, tags []string) bool {
		isFound = isFound || slices.Contains(tags, tag)
		return !isFound
	})
	return err == nil && !isFound
}

// trackAttachment records the result of a HEAD request, if key is an attachment tag.
func (o *upstreamClient) trackAttachment(key reference, d digest.Digest, err error) {
	switch {
	case !isAttachmentTag(key.name):
	case err == nil:
		o.seenAttachments.Put(key, d, seenAttachmentTTL)
	case oci.IsManifestUnknown(err):
		o.seenAttachments.Remove(key)
	}
}

// resolveUncachedAttachmentTag resolves an attachment tag that the mesh has no copy of. It normally waits at
// most staleTimeout. If the upstream is known to have the tag, it waits longer, and returns the tag's last
// known digest even with an error.
func (o *upstreamClient) resolveUncachedAttachmentTag(ctx context.Context, key reference, refresh func(context.Context) (lookupResult, error)) (lookupResult, error) {
	f, err := o.lookupWithStaleTimeout(ctx, refresh)
	seen, isSeen := o.seenAttachments.Get(key)
	if err != nil && isSeen {
		f, err = refresh(ctx)
	}
	if err != nil {
		return lookupResult{Digest: seen}, clientError(o.u, err)
	}
	return f, nil
}
