package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Mirror has repositories of other registries as repositories of this one,
// called HOST/NAME.
type Mirror interface {
	// Resolve returns the repository that a client means by name in the registry
	// host, or by name alone where host is "". ok is false where no upstream has
	// it. The name that it returns means the same repository.
	Resolve(host, name string) (repo string, ok bool)
	// Pushes returns nil where clients may push to a mirrored repository.
	Pushes(repo string) error
	// Manifest returns the digest that ref names in a mirrored repository, whose
	// manifest the catalogue has then. A warning says how old a copy is that the
	// upstream does not confirm.
	Manifest(ctx context.Context, repo string, ref oci.Reference) (d digest.Digest, warning string, err error)
	// Tags lists the tags of a mirrored repository, in byte order, and Referrers the
	// manifests there that refer to one: all at once. A warning says that these are
	// only those here.
	Tags(ctx context.Context, repo string) (tags []string, warning string, err error)
	Referrers(ctx context.Context, repo string, of digest.Digest) (list []v1.Descriptor, warning string, err error)
	// Blob returns the size of a blob that a mirrored repository has.
	Blob(ctx context.Context, repo string, d digest.Digest) (size int64, err error)
	// HasHere reports whether an image here of a mirrored repository has a blob. No upstream
	// is asked.
	HasHere(ctx context.Context, repo string, d digest.Digest) bool
	// Missing returns the blobs of a mirrored image that its repository does not link.
	Missing(ctx context.Context, repo string, d digest.Digest) []oci.Descriptor
	// Open returns the bytes of what Blob found, be it while they come in.
	Open(ctx context.Context, repo string, d digest.Digest) (io.ReadSeekCloser, int64, error)
}

// noMirror is the Mirror of a registry without upstreams.
type noMirror struct{ Mirror }

// Resolve implements Mirror: no other method is called then.
func (noMirror) Resolve(string, string) (string, bool) { return "", false }

// mirrored reports whether repo, a name that Resolve has seen, is of an upstream.
func (s *server) mirrored(repo string) bool {
	_, ok := s.Mirror.Resolve("", repo)
	return ok
}

// unlinked reports whether repo is mirrored, takes pushes, and has no link to d that a push
// could rely on.
func (s *server) unlinked(repo string, d digest.Digest) bool {
	if !s.mirrored(repo) || s.Mirror.Pushes(repo) != nil {
		return false
	}
	link, err := s.Catalog.BlobHere(repo, d)
	return err != nil || link.Stale
}

// linkSkipped stores the parts of a pushed manifest that repo has from its upstream. The
// client skipped them since HEAD found them: blobs, and whole images of an index.
func (s *server) linkSkipped(r *http.Request, repo string, m oci.Manifest) error {
	if !s.mirrored(repo) {
		return nil
	}
	for _, b := range m.Blobs {
		if err := s.linkCached(r, repo, b.Digest); err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
			return err // the metadata lists missing blobs when it refuses the manifest
		}
	}
	for _, child := range m.Children {
		for _, b := range s.Mirror.Missing(r.Context(), repo, child.Digest) {
			switch err := s.linkCached(r, repo, b.Digest); {
			case errors.Is(err, oci.ErrBlobUnknown):
				return oci.ErrManifestBlobUnknown.Because("the mesh has the manifest %s of this index, but not its layers: push that image under a tag first", child.Digest)
			case err != nil:
				return err
			}
		}
	}
	return nil
}

// linkCached stores a blob that repo has from its upstream as if r had uploaded it.
func (s *server) linkCached(r *http.Request, repo string, d digest.Digest) error {
	if !s.unlinked(repo, d) {
		return nil
	}
	ctx := r.Context()
	size, err := s.Mirror.Blob(ctx, repo, d) // knowing a digest gives no access to other repositories
	if err != nil {
		return err
	}
	content, size, err := s.openSized(ctx, d, size, s.Blobs.Open)
	if err != nil {
		return err
	}
	defer content.Close()
	return s.placeAndName(r, placing{
		place: func() error { return s.Blobs.Put(ctx, d, size, content) },
		again: func() error { return s.Blobs.Renew(ctx, d) },
		name:  func(placed time.Time) error { return s.Catalog.LinkBlob(ctx, repo, d, size, placed) },
	})
}

// pageOf returns the page of a whole list that p asks for. key is what the list is in
// the order of.
func pageOf[T any](all []T, p metadata.Page, key func(T) string) (l metadata.List[T]) {
	from := 0
	if p.Last != "" {
		from = sort.Search(len(all), func(i int) bool { return key(all[i]) > p.Last })
	}
	const most = 10_000 // as of the mesh's own
	n := most
	if p.N >= 0 {
		n = min(p.N, most)
	}
	l.Items = all[from:min(from+n, len(all))]
	l.More = from+n < len(all)
	return l
}

// mirroredTags is Catalog.Tags for a mirrored repository.
func (s *server) mirroredTags(w http.ResponseWriter, r *http.Request, repo string, p metadata.Page) (l metadata.List[string], err error) {
	all, warning, err := s.Mirror.Tags(r.Context(), repo)
	if err != nil {
		return l, err
	}
	if warning != "" {
		warn(w, warning)
	}
	return pageOf(all, p, func(tag string) string { return tag }), nil
}

// mirroredReferrers is Catalog.Referrers for a mirrored repository.
func (s *server) mirroredReferrers(w http.ResponseWriter, r *http.Request, repo string, of digest.Digest, artifactType string, p metadata.Page) (l metadata.List[v1.Descriptor], err error) {
	list, warning, err := s.Mirror.Referrers(r.Context(), repo, of)
	if err != nil {
		return l, err
	}
	if warning != "" {
		warn(w, warning)
	}
	all := slices.DeleteFunc(slices.Clone(list), func(d v1.Descriptor) bool { return artifactType != "" && d.ArtifactType != artifactType })
	slices.SortFunc(all, func(a, b v1.Descriptor) int { return strings.Compare(a.Digest.String(), b.Digest.String()) })
	return pageOf(all, p, func(d v1.Descriptor) string { return d.Digest.String() }), nil
}

// byHost serves /HOST/v2/... as /v2/HOST/..., where HOST is an upstream: some
// clients put a path between a mirror's address and the API.
func (s *server) byHost(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if u, ok := s.withoutHost(r.URL); ok {
			moved := *r
			moved.URL = u
			r = &moved
		}
		h.ServeHTTP(w, r)
	})
}

func (s *server) withoutHost(u *url.URL) (*url.URL, bool) {
	host, rest, found := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/v2")
	named := host == "localhost" || strings.ContainsAny(host, ".:_") // as a registry is: an upstream may have all names
	host = strings.ReplaceAll(host, ":", "_")                        // as in the names of repositories
	if !found || !named || strings.Contains(host, "/") || rest != "" && rest[0] != '/' || !s.mirrored(host+"/any") {
		return nil, false
	}
	moved := *u
	if name := strings.TrimPrefix(rest, "/"); name != "" && name[0] != '_' { // else it is the API's own
		rest = "/" + host + rest
	}
	moved.Path, moved.RawPath = "/v2"+rest, ""
	if !plain(u, true) {
		moved.RawPath = u.EscapedPath() // which is refused
	}
	return &moved, true
}

// freely reports whether r reads a mirrored repository that anybody may read. Its
// credentials are not looked at then: clients that have some for the upstream
// show them to its mirrors too, and those that are challenged show them to
// any server that does so.
func (s *server) freely(r *http.Request, act auth.Action) bool {
	repo := mux.Vars(r)["name"]
	return act&^(auth.Pull|auth.List) == 0 && s.mirrored(repo) && s.Auth.Allow(auth.Principal{}, repo, act) == nil
}
