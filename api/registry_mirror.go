package api

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sort"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// noteIfRuntimePull recognizes a container runtime by the ns parameter. Tools that only look at manifests send none.
func (s *server) noteIfRuntimePull(r *http.Request, repo string, d digest.Digest) {
	if namespaceParam(r) != "" && s.isMirrored(repo) {
		s.Mirror.NoteRuntimePull(r.Context(), repo, d)
	}
}

// markUncached sets Uncached in the descriptions of mirrored images.
func (s *server) markUncached(ctx context.Context, infos map[ImageID][]*admin.TagInfo) {
	mirrored := slices.DeleteFunc(slices.Collect(maps.Keys(infos)), func(image ImageID) bool { return !s.isMirrored(image.Repository) })
	for image, isUncached := range s.Mirror.FindUncached(ctx, mirrored) {
		for _, info := range infos[image] {
			info.Uncached = isUncached
		}
	}
}

// needsLinkForPush reports whether repo is a mirrored repository that accepts pushes, and lacks a
// fresh link to d that a pushed manifest could rely on.
func (s *server) needsLinkForPush(repo string, d digest.Digest) bool {
	if !s.isMirrored(repo) || s.Mirror.Pushes(repo) != nil {
		return false
	}
	link, err := s.Catalog.BlobHere(repo, d)
	return err != nil || link.Stale
}

// acceptsTagOn reports whether mirroring lets a client point a tag at the stored manifest d, as the
// undo of a deletion does. That needs a repository that accepts pushes, and links all blobs of d.
func (s *server) acceptsTagOn(ctx context.Context, repo string, d digest.Digest) bool {
	return !s.isMirrored(repo) || (s.Mirror.Pushes(repo) == nil && len(s.Mirror.Missing(ctx, repo, d)) == 0)
}

// linkSkippedUploads links the parts of a pushed manifest that repo has only as cached upstream content. The
// client skipped uploading these parts, because its HEAD requests found them. A part can be a blob, or a
// whole child image of an index.
func (s *server) linkSkippedUploads(r *http.Request, repo string, m oci.Manifest) error {
	if !s.isMirrored(repo) {
		return nil
	}
	for _, b := range m.Blobs {
		if err := s.linkCachedBlob(r, repo, b.Digest); err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
			return err // ErrBlobUnknown is left to the metadata, which lists all missing blobs when it refuses the manifest
		}
	}
	for _, child := range m.Children {
		for _, b := range s.Mirror.Missing(r.Context(), repo, child.Digest) {
			switch err := s.linkCachedBlob(r, repo, b.Digest); {
			case errors.Is(err, oci.ErrBlobUnknown):
				return oci.ErrManifestBlobUnknown.Because("the mesh has the manifest %s of this index, but not its layers: push that image under a tag first", child.Digest)
			case err != nil:
				return err
			}
		}
	}
	return nil
}

// linkCachedImages links the blobs of stored images that their repositories have only as cached upstream
// content. A blob that is not cached stays absent.
func (s *server) linkCachedImages(r *http.Request, images []publishedImage) error {
	for _, image := range images {
		if !s.isMirrored(image.repo) {
			continue
		}
		for _, b := range s.Mirror.Missing(r.Context(), image.repo, image.digest) {
			if err := s.linkCachedBlob(r, image.repo, b.Digest); err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
				return err
			}
		}
	}
	return nil
}

// linkCachedBlob stores and links a cached upstream blob as if r had uploaded it.
func (s *server) linkCachedBlob(r *http.Request, repo string, d digest.Digest) error {
	if !s.needsLinkForPush(repo, d) {
		return nil
	}
	return s.copyMirroredBlob(r, repo, repo, d, s.Blobs.Open)
}

// copyMirroredBlob stores a blob of the mirrored repository from as if r had uploaded it to the repository to.
// open decides whether the upstream may supply the content.
func (s *server) copyMirroredBlob(r *http.Request, from, to string, d digest.Digest, open openBlobFunc) error {
	ctx := r.Context()
	size, err := s.Mirror.Blob(ctx, from, d) // the blob must belong to from: knowing a digest grants no access
	if err != nil {
		return err
	}
	content, size, err := s.Blobs.OpenSized(ctx, d, size, open)
	if err != nil {
		return err
	}
	defer content.Close()
	return s.storeAndLinkBlob(r, to, d, size, content)
}

// paginate returns page p of a complete list, which must be sorted by key.
func paginate[T any](all []T, p metadata.Page, key func(T) string) (l metadata.List[T]) {
	from := 0
	if p.Last != "" {
		from = sort.Search(len(all), func(i int) bool { return key(all[i]) > p.Last })
	}
	const maxPageSize = 10_000 // same limit as for local repositories
	n := maxPageSize
	if p.N >= 0 {
		n = min(p.N, maxPageSize)
	}
	l.Items = all[from:min(from+n, len(all))]
	l.More = from+n < len(all)
	return l
}

// listMirroredTags returns one page of the tags of a mirrored repository, and passes any warning from the
// mirror on in a response header.
func (s *server) listMirroredTags(w http.ResponseWriter, r *http.Request, repo string, p metadata.Page) (l metadata.List[string], err error) {
	all, warning, err := s.Mirror.Tags(r.Context(), repo)
	if err != nil {
		return l, err
	}
	if warning != "" {
		addWarningHeader(w, warning)
	}
	return paginate(all, p, func(tag string) string { return tag }), nil
}

// listMirroredReferrers returns one page of subject's referrers in a mirrored repository, sorted by digest
// and filtered by artifactType unless that is empty. It passes any warning from the mirror on in a response
// header.
func (s *server) listMirroredReferrers(w http.ResponseWriter, r *http.Request, repo string, subject digest.Digest, artifactType string, p metadata.Page) (l metadata.List[v1.Descriptor], err error) {
	list, warning, err := s.Mirror.Referrers(r.Context(), repo, subject)
	if err != nil {
		return l, err
	}
	if warning != "" {
		addWarningHeader(w, warning)
	}
	all := slices.DeleteFunc(slices.Clone(list), func(d v1.Descriptor) bool { return artifactType != "" && d.ArtifactType != artifactType })
	slices.SortFunc(all, func(a, b v1.Descriptor) int { return strings.Compare(a.Digest.String(), b.Digest.String()) })
	return paginate(all, p, func(d v1.Descriptor) string { return d.Digest.String() }), nil
}

// markSyncsBehind tells the syncs of repos that a client has deleted something there. Otherwise they would stay
// current, and allow a take-over. The deletion is committed, so an error is only logged.
func (s *server) markSyncsBehind(ctx context.Context, repos ...string) {
	if !slices.ContainsFunc(repos, s.isMirrored) {
		return
	}
	if err := s.Mirror.OnLoss(context.WithoutCancel(ctx), repos); err != nil {
		s.Log.Warn("could not mark the syncs as behind after a deletion", "error", err)
	}
}
