package api

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// copyChecker is an optional interface of Blobs for the content that a push relies on without
// uploading it. mesh.Blobs implements it.
type copyChecker interface {
	HasLiveCopy(ctx context.Context, d digest.Digest) bool
	ConfirmInTwoZones(ctx context.Context, list func() ([]digest.Digest, error)) error
}

// hasLiveCopy reports whether a node that can be reached holds the linked blob d.
func (s *server) hasLiveCopy(ctx context.Context, d digest.Digest) bool {
	checker, ok := s.Blobs.(copyChecker)
	return !ok || checker.HasLiveCopy(ctx, d)
}

// requireLiveCopy checks, for a HEAD request, that a live node holds the linked blob d. If all holders are
// down it returns ErrBlobUnknown, because clients upload a blob again only after a 404. If this node cannot
// accept pushes, it returns ErrUnavailable instead: an upload would be useless, and the node is more likely
// to be cut off itself.
func (s *server) requireLiveCopy(ctx context.Context, d digest.Digest) error {
	if s.hasLiveCopy(ctx, d) {
		return nil
	}
	if err := s.Health.Writable(ctx); err != nil {
		return oci.ErrUnavailable.Because("no node that holds the blob can be reached").Wrap(err)
	}
	return oci.ErrBlobUnknown
}

// isMountUseless reports whether d is linked somewhere, but all its holders are down.
func (s *server) isMountUseless(ctx context.Context, d digest.Digest) (bool, error) {
	repos, err := s.Catalog.Linking(d, "", 1)
	return len(repos) > 0 && !s.hasLiveCopy(ctx, d), err
}

// confirmImageInTwoZones waits until everything that a pull of m needs from repo is durable in two zones, if
// the mesh requires that. isComplete is false if repo lacks a blob that m requires. The other blobs are
// confirmed even then, because a mesh that allows sparse images accepts the manifest.
func (s *server) confirmImageInTwoZones(ctx context.Context, repo string, m oci.Manifest, body []byte) (isComplete bool, err error) {
	checker, ok := s.Blobs.(copyChecker)
	if !ok {
		return true, nil
	}
	isComplete = true
	err = checker.ConfirmInTwoZones(ctx, func() ([]digest.Digest, error) {
		stored, absent, err := s.listStoredParts(ctx, repo, m, body)
		if err == nil && len(absent) > 0 { // this replica may lag behind the upload or the mount
			if err = s.Catalog.Sync(ctx); err == nil {
				stored, absent, err = s.listStoredParts(ctx, repo, m, body)
			}
		}
		isComplete = !slices.ContainsFunc(m.Blobs, func(b oci.Descriptor) bool { return absent[b.Digest] })
		return stored, err
	})
	return isComplete, err
}

// listStoredParts walks the image m in the local replica of repo. stored lists the image's linked blobs and
// the child manifests that are stored as blobs. absent holds the parts that repo lacks.
func (s *server) listStoredParts(ctx context.Context, repo string, m oci.Manifest, body []byte) (stored []digest.Digest, absent map[digest.Digest]bool, err error) {
	absent = map[digest.Digest]bool{}
	load := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		if d == m.Digest {
			return m, body, nil
		}
		child, err := s.Catalog.ManifestHere(repo, d)
		if err == nil && child.Body == nil {
			stored = append(stored, d)
			child.Body, err = s.readManifestBlob(ctx, child)
		}
		if err != nil {
			return oci.Manifest{}, nil, err
		}
		parsed, err := oci.ParseManifest(child.MediaType, d, child.Body)
		return parsed, child.Body, err
	}
	seen := map[digest.Digest]bool{}
	for v, err := range oci.Walk(ctx, m.Digest, load, oci.WalkFilter{}) {
		if err != nil {
			return nil, nil, err
		}
		blobs := slices.Concat(v.Blobs, v.Manifest.Optional)
		if v.State == oci.VisitMissing {
			blobs = append(blobs, v.Descriptor) // an index may list a blob under a manifest's media type
		}
		for _, b := range blobs {
			if seen[b.Digest] {
				continue
			}
			seen[b.Digest] = true
			switch _, err := s.Catalog.BlobHere(repo, b.Digest); {
			case err == nil:
				stored = append(stored, b.Digest)
			case errors.Is(err, oci.ErrBlobUnknown):
				absent[b.Digest] = true
			default:
				return nil, nil, err
			}
		}
	}
	return stored, absent, nil
}

// readManifestBlob returns the body of a manifest that is stored as a blob.
func (s *server) readManifestBlob(ctx context.Context, m metadata.Manifest) ([]byte, error) {
	content, _, err := s.openWithSizeCheck(ctx, m.Digest, m.Size, s.Blobs.Open)
	if errors.Is(err, oci.ErrBlobUnknown) {
		return nil, oci.ErrManifestBlobUnknown.Because("no node holds the manifest %s: push it again", m.Digest)
	}
	if err != nil {
		return nil, err
	}
	stopClosing := context.AfterFunc(ctx, func() { _ = content.Close() }) // unblocks a Read that waits for another node
	defer func() {
		if stopClosing() {
			_ = content.Close()
		}
	}()
	return io.ReadAll(io.LimitReader(content, oci.MaxManifest))
}
