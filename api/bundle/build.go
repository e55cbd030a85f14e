package bundle

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Source is the registry that a bundle is made from.
type Source interface {
	ManifestSource
	// StatBlob returns the size of a blob, or oci.ErrBlobUnknown.
	StatBlob(ctx context.Context, repo string, d digest.Digest) (int64, error)
}

// Draft describes a bundle for Build.
type Draft struct {
	Scope   Scope
	List    sitelist.List
	Created time.Time
	Host    string                 // of the registry, for the names under which containerd imports the images
	Have    map[digest.Digest]bool // blobs that the site has, and the bundle omits

	Omissions []string // see Header; Build adds the missing platforms

	// EncodeDelta, if set, returns a delta that replaces a blob of repo, or nil to keep the blob. The caller
	// passes the delta's content to WriteBlob.
	EncodeDelta func(ctx context.Context, repo string, blob File) (*Delta, error)
}

// builder is a bundle that Build is filling. It implements ManifestSource, and records what it loads.
type builder struct {
	bundle        *Bundle
	source        Source
	draft         Draft
	repoOf        map[digest.Digest]string // for each blob of the bundle, the first repository that needs it
	blocked       map[sitelist.Name]bool   // the tags whose layers the bundle omits
	manifestBytes int64
}

// Build collects the manifests of a list, and decides which blobs the bundle holds. The result must
// be signed before it is written.
func Build(ctx context.Context, source Source, draft Draft) (*Bundle, error) {
	b := newBundle(Header{
		Format: Format, Created: draft.Created.UTC().Truncate(time.Second), Scope: draft.Scope, List: draft.List,
		Manifests: []File{}, Blobs: []File{}, Omissions: slices.Clone(draft.Omissions),
	})
	builder := &builder{bundle: b, source: source, draft: draft, repoOf: map[digest.Digest]string{}, blocked: map[sitelist.Name]bool{}}
	for _, image := range draft.List.Images {
		if err := builder.addImage(ctx, image); err != nil {
			return nil, err
		}
	}
	// Older readers ignore the selection of attachments, and need every referrer that the header names.
	b.Referrers = slices.DeleteFunc(b.Referrers, func(r Referrer) bool { return b.manifests[r.Digest].Digest == "" })
	if draft.EncodeDelta != nil {
		if err := builder.replaceBlobsByDeltas(ctx); err != nil {
			return nil, err
		}
	}
	b.Omissions = limitOmissions(b.Omissions)
	var err error
	if b.indexBytes, err = json.Marshal(b.newIndex(draft.Host, builder.blocked)); err != nil {
		return nil, err
	}
	b.Index = File{Digest: digest.FromBytes(b.indexBytes), Size: int64(len(b.indexBytes))}
	if b.headerBytes, err = json.Marshal(b.Header); err != nil {
		return nil, err
	}
	// A bundle that the site would refuse must fail here, before anybody has carried it there.
	if _, err = decodeHeader(b.headerBytes); err == nil && len(b.headerBytes) > maxHeaderBytes {
		err = fmt.Errorf("its header is larger than %d MiB", maxHeaderBytes>>20)
	}
	if err != nil {
		return nil, oci.ErrUnsupported.Because("no site could read this bundle: %v", err)
	}
	return b, nil
}

func (b *builder) addImage(ctx context.Context, image sitelist.Image) error {
	content, err := CollectContent(ctx, b, image)
	if err != nil {
		return err
	}
	if content.LacksPlatforms {
		return oci.ErrManifestUnknown.Because("%s cannot be exported, because it has no image for %s; flotilla inspect lists its platforms", image.Name(), strings.Join(image.Platforms, " or "))
	}
	if block, isBlocked := content.dropIfBlocked(b.draft.List); isBlocked {
		b.blocked[image.Name()] = true
		b.bundle.Omissions = append(b.bundle.Omissions, fmt.Sprintf("%s is blocked (%s), so its%s", image.Name(), block.Reason, blockedSuffix))
	} else if len(content.Missing) > 0 {
		b.bundle.Omissions = append(b.bundle.Omissions, fmt.Sprintf("%s is exported without %.400q, which its index lists and the mesh does not have", image.Name(), strings.Join(content.Missing, ", ")))
	}
	for _, blob := range content.Blobs {
		if err := b.addBlob(ctx, image.Repo, blob.Digest); errors.Is(err, oci.ErrBlobUnknown) {
			return oci.ErrBlobUnknown.Because("%s cannot be exported, because the mesh is missing its blob %s; see flotilla broken", image.Name(), blob.Digest)
		} else if err != nil {
			return fmt.Errorf("%s: %w", image.Name(), err)
		}
	}
	for _, blob := range content.Optional {
		if err := b.addBlob(ctx, image.Repo, blob.Digest); err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
			return fmt.Errorf("%s: %w", image.Name(), err)
		}
	}
	if err := checkCounts(len(b.bundle.Manifests), len(b.bundle.Referrers), len(b.bundle.Blobs)); err != nil {
		return oci.ErrUnsupported.Because("%v: export fewer tags", err)
	}
	return nil
}

func (b *builder) addBlob(ctx context.Context, repo string, d digest.Digest) error {
	if b.draft.Have[d] || b.repoOf[d] != "" {
		return nil
	}
	size, err := b.source.StatBlob(ctx, repo, d)
	if err == nil {
		b.repoOf[d], b.bundle.Blobs = repo, append(b.bundle.Blobs, File{Digest: d, Size: size})
	}
	return err
}

// LoadManifest implements ManifestSource. A manifest that another repository has supplied counts for
// this one too, as it will when the bundle is read.
func (b *builder) LoadManifest(ctx context.Context, repo string, d digest.Digest) (Manifest, error) {
	if m, ok := b.bundle.manifests[d]; ok {
		return m, nil
	}
	m, err := b.source.LoadManifest(ctx, repo, d)
	if err != nil {
		return m, err
	}
	b.manifestBytes += m.Size
	if b.manifestBytes > MaxManifestBytes {
		return m, oci.ErrUnsupported.Because("the manifests of a bundle take at most %d MiB: export fewer tags", MaxManifestBytes>>20)
	}
	b.bundle.manifests[d] = m
	b.bundle.Manifests = append(b.bundle.Manifests, File{Digest: d, Size: m.Size, MediaType: m.MediaType})
	return m, nil
}

// ListReferrers implements ManifestSource. It asks once for each subject, so that a referrer that is
// pushed during the export cannot give two tags of one image different content.
func (b *builder) ListReferrers(ctx context.Context, repo string, subject digest.Digest) ([]digest.Digest, error) {
	key := subjectKey{repo, subject}
	if known, ok := b.bundle.referrers[key]; ok {
		return known, nil
	}
	referrers, err := b.source.ListReferrers(ctx, repo, subject)
	if err != nil {
		return nil, err
	}
	b.bundle.referrers[key] = referrers
	for _, d := range referrers {
		b.bundle.Referrers = append(b.bundle.Referrers, Referrer{Repo: repo, Subject: subject, Digest: d})
	}
	return referrers, nil
}

// newIndex returns the content of index.json: one entry for each tag that is not blocked, annotated with the
// image's name, and one unnamed entry for each referrer.
func (b *Bundle) newIndex(host string, blocked map[sitelist.Name]bool) v1.Index {
	index := v1.Index{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: oci.TypeIndex, Manifests: []oci.Descriptor{}}
	add := func(d digest.Digest, annotations map[string]string) {
		m := b.manifests[d]
		index.Manifests = append(index.Manifests, oci.Descriptor{MediaType: m.MediaType, Digest: d, Size: m.Size, Annotations: annotations})
	}
	for _, image := range b.List.Images {
		if name := image.Name().String(); !blocked[image.Name()] {
			add(image.Digest, map[string]string{v1.AnnotationRefName: name, ContainerdNameAnnotation: qualifyName(host, name)})
		}
	}
	for _, referrer := range b.Referrers {
		add(referrer.Digest, nil)
	}
	return index
}

// qualifyName adds host to an image's name, unless the name begins with the host of a mirrored registry.
func qualifyName(host, name string) string {
	if first, _, found := strings.Cut(name, "/"); host == "" || (found && strings.Contains(first, ".") && !strings.Contains(first, "_")) {
		return name
	}
	return host + "/" + name
}
