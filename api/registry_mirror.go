package api

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"sort"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Mirror serves the repositories of upstream registries under the local names HOST/NAME.
type Mirror interface {
	// Resolve maps name in the registry host to a local repository name. An empty host means that
	// the client named no registry. ok is false if no upstream serves the name. Resolving the
	// returned name gives the same repository again.
	Resolve(host, name string) (repo string, ok bool)
	// Pushes returns nil if clients may push to the mirrored repository.
	Pushes(repo string) error
	// Manifest resolves ref in a mirrored repository, and makes sure that the metadata has the
	// manifest. If the upstream could not confirm a cached result, warning gives its age.
	Manifest(ctx context.Context, repo string, ref oci.Reference) (d digest.Digest, warning string, err error)
	// Tags returns all tags of a mirrored repository in byte order, and Referrers all manifests
	// whose subject is the given digest. If the upstream could not be asked, both return only local
	// results and set warning.
	Tags(ctx context.Context, repo string) (tags []string, warning string, err error)
	Referrers(ctx context.Context, repo string, of digest.Digest) (list []v1.Descriptor, warning string, err error)
	// Blob returns the size of a blob in a mirrored repository.
	Blob(ctx context.Context, repo string, d digest.Digest) (size int64, err error)
	// HasHere reports whether a locally stored manifest of the mirrored repository refers to the
	// blob. It never contacts the upstream.
	HasHere(ctx context.Context, repo string, d digest.Digest) bool
	// Missing returns the blobs of a mirrored image that are not linked in its repository.
	Missing(ctx context.Context, repo string, d digest.Digest) []oci.Descriptor
	// Open opens a blob that Blob has found. The blob can be read while it is still being
	// downloaded.
	Open(ctx context.Context, repo string, d digest.Digest) (io.ReadSeekCloser, int64, error)

	// Attachment resolves a signature's tag, and presumes it absent while the upstream fails. It then returns
	// a warning with the error.
	Attachment(ctx context.Context, repo, tag string) (d digest.Digest, warning string, err error)
	// UnstoredManifest supplies a manifest that Manifest has resolved but could not store, as without a quorum.
	UnstoredManifest(repo string, d digest.Digest) (mediaType string, body []byte, ok bool)
	// NoteRuntimePull counts a container runtime's request for a manifest as a pull of the image. It must not block.
	NoteRuntimePull(ctx context.Context, repo string, d digest.Digest)
	// FindUncached returns which of the images need their upstream for every platform.
	FindUncached(ctx context.Context, images []ImageID) map[ImageID]bool
	// OnLoss tells the syncs of repos that these have lost content.
	OnLoss(ctx context.Context, repos []string) error
	// ClassifyPattern tells where the repositories of a pattern come from.
	ClassifyPattern(pattern string) (isMirrored, isSynced bool)
	// Registries returns the upstreams that have not been removed, sorted by host. It reads only
	// local state, because every machine of a cluster polls it, also while there is no quorum.
	Registries() ([]admin.Registry, error)
	// TakenOverName returns the local name of the repository name of the registry host, if that
	// registry was taken over. The name may begin with the host, and must if host is empty.
	TakenOverName(host, name string) (repo string, ok bool)
	CentreNames() []string
	HasCentre() (has, isOffline bool)
}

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

// isMirrored reports whether an upstream serves repo, which must already be resolved.
func (s *server) isMirrored(repo string) bool {
	_, ok := s.Mirror.Resolve("", repo)
	return ok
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

// withHostPrefixRewrite serves /HOST/v2/... as /v2/HOST/... if HOST is an upstream. Some clients put
// the path of a mirror's URL before /v2.
func (s *server) withHostPrefixRewrite(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if u, host := s.moveHostIntoRepoName(r.URL); u != nil {
			r = r.WithContext(auth.WithService(r.Context(), host))
			r.URL = u
		}
		h.ServeHTTP(w, r)
	})
}

// moveHostIntoRepoName converts /HOST/v2/... to /v2/HOST/..., and returns nil for any other URL.
func (s *server) moveHostIntoRepoName(u *url.URL) (_ *url.URL, host string) {
	if strings.HasPrefix(u.Path, "/v2/") {
		return nil, ""
	}
	host, rest, found := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/v2")
	host = oci.EscapeHost(host)
	if !found || (rest != "" && rest[0] != '/') || !s.isHostPrefix(host) {
		return nil, ""
	}
	moved := *u
	if name := strings.TrimPrefix(rest, "/"); name != "" && name[0] != '_' { // paths such as _catalog are not repositories
		rest = "/" + host + rest
	}
	moved.Path = "/v2" + rest
	moved.RawPath = ""
	if !hasOnlyAllowedEscapes(u, true, false) {
		moved.RawPath = u.EscapedPath() // keep the escapes, so that dispatch refuses the path
	}
	return &moved, host
}

// isPublicMirrorRead reports whether r reads a mirrored repository that anonymous clients may read.
// The credentials of such a request are ignored. Clients send their upstream credentials to its
// mirrors too, where they would be invalid, and a challenge would prompt other clients to send
// theirs.
func (s *server) isPublicMirrorRead(r *http.Request, act auth.Action) bool {
	repo := mux.Vars(r)["name"]
	return act&^(auth.Pull|auth.List) == 0 && s.isMirrored(repo) && s.Auth.Allow(auth.Principal{}, repo, act) == nil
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

// checkSenderIsOtherMesh refuses a request that this mesh has sent to an upstream, whose address leads back here. Any
// answer would be taken for the upstream's: a 404 for a deletion, and the mesh's own repositories for images to copy.
func (s *server) checkSenderIsOtherMesh(w http.ResponseWriter, r *http.Request) error {
	passed := oci.Passed(r.Context())
	if len(passed) == 0 || passed[len(passed)-1] != s.Catalog.Cluster().ID {
		return nil
	}

	w.Header().Set(oci.OwnMeshHeader, "true")
	return oci.ErrConflict.Because("the request came from this mesh itself: the address of one of its upstreams leads back to it")
}
