package registrytest

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// repository holds the content of one fake repository.
type repository struct {
	private   bool
	blocked   []digest.Digest // see Server.Block
	blobs     map[digest.Digest][]byte
	manifests map[digest.Digest]manifest
	tags      map[string]digest.Digest
}

type manifest struct {
	mediaType string
	body      []byte
}

// Name returns a repository's full name on this system. For example, "app" is library/app on Docker
// Hub.
func (s *Server) Name(short string) string { return s.quirks.prefix + short }

// withRepository calls f with the named repository under the lock, and creates it if necessary.
func (s *Server) withRepository(name string, f func(*repository)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.repositories[name]
	if r == nil {
		r = &repository{blobs: map[digest.Digest][]byte{}, manifests: map[digest.Digest]manifest{}, tags: map[string]digest.Digest{}}
		s.repositories[name] = r
	}
	f(r)
}

// Private makes a repository readable only with the account.
func (s *Server) Private(name string) {
	s.withRepository(name, func(r *repository) { r.private = true })
}

// Blob adds a blob to a repository.
func (s *Server) Blob(name, mediaType string, body []byte) oci.Descriptor {
	d := oci.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(body), Size: int64(len(body))}
	s.withRepository(name, func(r *repository) { r.blobs[d.Digest] = body })
	return d
}

// Manifest adds a manifest to a repository, and points the given tags at it.
func (s *Server) Manifest(name, mediaType string, body []byte, tags ...string) oci.Descriptor {
	d := oci.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(body), Size: int64(len(body))}
	s.withRepository(name, func(r *repository) {
		r.manifests[d.Digest] = manifest{mediaType, body}
		for _, tag := range tags {
			r.tags[tag] = d.Digest
		}
	})
	return d
}

// Image adds a linux image that a container runtime can unpack, with layers of about the given
// sizes. Equal arguments give equal digests.
func (s *Server) Image(name, architecture string, sizes []int, tags ...string) oci.Descriptor {
	m := v1.Manifest{MediaType: oci.TypeImage}
	m.SchemaVersion = 2
	var config v1.Image
	config.OS = "linux"
	config.Architecture = architecture
	config.RootFS.Type = "layers"
	for i, size := range sizes {
		packed, plain := buildLayer(name+" "+architecture+" "+strconv.Itoa(i), size)
		m.Layers = append(m.Layers, s.Blob(name, v1.MediaTypeImageLayerGzip, packed))
		config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, plain)
	}
	m.Config = s.Blob(name, v1.MediaTypeImageConfig, mustMarshal(config))
	d := s.Manifest(name, oci.TypeImage, mustMarshal(m), tags...)
	d.Platform = &v1.Platform{OS: "linux", Architecture: architecture}
	return d
}

// Index adds an index of manifests that the repository already has.
func (s *Server) Index(name string, manifests []oci.Descriptor, tags ...string) oci.Descriptor {
	m := v1.Index{MediaType: oci.TypeIndex, Manifests: manifests}
	m.SchemaVersion = 2
	return s.Manifest(name, oci.TypeIndex, mustMarshal(m), tags...)
}

// Referrer adds an artifact that refers to subject. It also lists the artifact under the referrers
// tag, for registries without a referrers API.
func (s *Server) Referrer(name, artifactType string, subject oci.Descriptor) oci.Descriptor {
	subject.Platform = nil
	empty := s.Blob(name, v1.MediaTypeEmptyJSON, []byte("{}"))
	m := v1.Manifest{MediaType: oci.TypeImage, ArtifactType: artifactType, Config: empty, Layers: []oci.Descriptor{empty}, Subject: &subject}
	m.SchemaVersion = 2
	d := s.Manifest(name, oci.TypeImage, mustMarshal(m))
	d.ArtifactType = artifactType
	s.Index(name, append(s.listReferrers(name, subject.Digest), d), referrersTag(subject.Digest))
	return d
}

// referrersTag returns the tag under which the referrers of d are listed.
func referrersTag(d digest.Digest) string { return d.Algorithm().String() + "-" + d.Encoded() }

// listReferrers returns the descriptors under the referrers tag of subject.
func (s *Server) listReferrers(name string, subject digest.Digest) []oci.Descriptor {
	var list v1.Index
	s.withRepository(name, func(r *repository) {
		if m, ok := r.manifests[r.tags[referrersTag(subject)]]; ok {
			_ = json.Unmarshal(m.body, &list) // cannot fail: this package encoded it
		}
	})
	return list.Manifests
}

// Tag points a tag at the manifest d, or deletes the tag if d is "".
func (s *Server) Tag(name, tag string, d digest.Digest) {
	s.withRepository(name, func(r *repository) {
		if d == "" {
			delete(r.tags, tag)
			return
		}
		r.tags[tag] = d
	})
}

func (s *Server) sortedTags(name string) (tags []string) {
	s.withRepository(name, func(r *repository) { tags = slices.Sorted(maps.Keys(r.tags)) })
	return tags
}

// buildLayer returns a gzip layer with one file, and the digest of its tar. The content depends only
// on seed and size. It is stored without compression, so that its digest does not depend on the gzip
// library.
func buildLayer(seed string, size int) (packed []byte, diffID digest.Digest) {
	content := make([]byte, size)
	_, _ = rand.NewChaCha8(sha256.Sum256([]byte(seed))).Read(content) // never fails
	var archive, zipped bytes.Buffer
	t := tar.NewWriter(&archive)
	z, err := gzip.NewWriterLevel(&zipped, gzip.NoCompression)
	must(err)
	must(t.WriteHeader(&tar.Header{Name: "content", Mode: 0o644, Size: int64(size), Typeflag: tar.TypeReg}))
	_, err = t.Write(content)
	must(err)
	must(t.Close())
	_, err = z.Write(archive.Bytes())
	must(err)
	must(z.Close())
	return zipped.Bytes(), digest.FromBytes(archive.Bytes())
}

func mustMarshal(v any) []byte {
	b, err := json.Marshal(v)
	must(err)
	return b
}

// must panics on an error. It is for writes to memory, which fail only through a bug in this
// package.
func must(err error) {
	if err != nil {
		panic(err)
	}
}
