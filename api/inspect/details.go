package inspect

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Query names an image to describe. The caller has validated all fields but Platform.
type Query struct {
	Repository string
	Tag        string // the tag that resolved to Digest, if any
	Digest     digest.Digest
	// Platform selects an entry of an index, by its digest or as os/architecture[/variant][:version].
	// The default is linux/amd64, or else the first entry that the mesh has.
	Platform string

	Host        string // of the registry, for the pull command
	IsPlainHTTP bool
}

// Describe returns the details of an image. What cannot be read within Options.Timeout is left out,
// with a warning. It fails only if the image or the requested platform does not exist.
func (in *Inspector) Describe(ctx context.Context, q Query) (admin.ImageDetails, error) {
	mediaType, _, _, err := in.store.Manifest(q.Repository, q.Digest)
	if err != nil {
		return admin.ImageDetails{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, in.options.Timeout)
	defer cancel()
	r := reader{Inspector: in, repo: q.Repository, blobsLeft: maxBlobManifests}
	details := admin.ImageDetails{Repository: q.Repository, Tag: q.Tag, Digest: q.Digest, MediaType: mediaType, AttachedTo: oci.AttachedTo(q.Tag)}
	var entries []indexEntry
	if root := r.readManifest(ctx, q.Digest); root != nil {
		entries = r.readEntries(ctx, root)
		if err := r.fillContentDetails(ctx, &details, q, root, entries); err != nil {
			return admin.ImageDetails{}, err
		}
	}
	if details.AttachedTo == q.Digest || details.AttachedTo.Validate() != nil {
		details.AttachedTo = ""
	}
	details.Attachments = r.describeAttachments(ctx, q.Digest, entries)
	details.Signed = slices.ContainsFunc(details.Attachments, func(a admin.Attachment) bool { return rankAttachment(a, q.Digest) == 0 }) || r.isSigned(ctx, q.Digest)
	details.Warnings = r.warnings
	return details, nil
}

// fillContentDetails fills in details from the manifest root and its index entries, except for the
// attachments.
func (r *reader) fillContentDetails(ctx context.Context, details *admin.ImageDetails, q Query, root *manifest, entries []indexEntry) error {
	typical := representativeManifest(root, entries)
	details.Kind, details.Size = classifyArtifact(root, entries), totalSize(root, entries)
	details.ArtifactType, details.PullCommand = admin.Truncate(typical.declaredType(), maxNameSize), pullCommand(q, details.Kind, typical)
	details.AttachedTo = cmp.Or(root.Subject.Digest, details.AttachedTo)
	var l textLimiter
	details.Annotations = l.limitMap(root.Annotations)
	if l.isTruncated {
		r.warn("long annotations are shortened")
	}
	selected := root
	if root.isIndex() {
		images := slices.DeleteFunc(slices.Clone(entries), func(e indexEntry) bool { return !e.isPlatformImage() })
		for _, e := range images {
			details.Platforms = append(details.Platforms, e.toPlatformImage())
		}
		var err error
		if selected, err = selectPlatform(images, q.Platform); selected == nil {
			details.Created = parseTime(root.Annotations[v1.AnnotationCreated])
			return err
		}
	}
	details.Selected = selected.digest
	details.Created = parseTime(cmp.Or(selected.Annotations[v1.AnnotationCreated], root.Annotations[v1.AnnotationCreated]))
	if !selected.isImage() {
		if details.Kind != admin.KindBuildCache { // its layers are of use to BuildKit only
			details.Files = r.listFiles(selected, maxFiles)
		}
		return nil
	}
	r.fillConfigAndLayers(ctx, details, selected)
	if c := details.Config; !root.isIndex() && c != nil && q.Platform != "" && q.Platform != root.digest.String() {
		if has, _ := oci.ParsePlatform(c.Platform); !platformMatches(q.Platform, &has, c.OSVersion) {
			return oci.ErrManifestUnknown.Because("the image is for %s, not for %.80q", cmp.Or(c.Platform, "no platform"), q.Platform)
		}
	}
	return nil
}

// fillConfigAndLayers adds the config and the layers of a single-platform image.
func (r *reader) fillConfigAndLayers(ctx context.Context, details *admin.ImageDetails, m *manifest) {
	config, err := r.readConfig(ctx, m.Config)
	if err != nil {
		r.warn("the config is not shown, because %v", err)
		config = &imageConfig{}
	} else {
		details.Config = &config.ImageConfig
	}
	if config.isTruncated || len(m.Layers) > maxBuildSteps {
		r.warn("long texts and lists of the config are shortened")
	}
	if !config.created.IsZero() {
		details.Created = config.created
	}
	details.Layers = pairHistoryWithLayers(config.history, m.Layers)
}

func (e indexEntry) toPlatformImage() admin.PlatformImage {
	p := admin.PlatformImage{Platform: oci.PlatformName(e.Platform), Digest: e.Digest, Missing: e.manifest == nil}
	if p.Platform != "" {
		p.OSVersion = admin.Truncate(e.Platform.OSVersion, maxNameSize)
	}
	if e.manifest != nil {
		p.Size = sizeSet{}.add(e.manifest).total()
	}
	return p
}

// selectPlatform returns the image that matches name, which is a platform or a digest, whole or short. If name
// is empty, it prefers linux/amd64, falls back to the first stored image, and returns nil if the mesh has
// none of the images.
func selectPlatform(images []indexEntry, name string) (*manifest, error) {
	var first *manifest
	var others []string
	isListed := false
	for _, e := range images {
		if other := e.toPlatformImage(); other.Platform != "" {
			others = append(others, other.Name())
		}
		matches := isDigestPrefix(name, e.Digest) || (e.Platform != nil && platformMatches(cmp.Or(name, "linux/amd64"), e.Platform, e.Platform.OSVersion))
		if matches && e.manifest != nil {
			return e.manifest, nil
		}
		first = cmp.Or(first, e.manifest)
		isListed = isListed || matches
	}
	switch {
	case name == "":
		return first, nil
	case isListed:
		return nil, oci.ErrManifestUnknown.Because("the index lists %.80q, but the mesh does not have that image", name)
	case len(others) > 0:
		return nil, oci.ErrManifestUnknown.Because("the index has no image for %.80q; it lists %s", name, admin.Truncate(Escape(strings.Join(others, ", "), ""), maxNameSize))
	}
	return nil, oci.ErrManifestUnknown.Because("the index has no image for %.80q", name)
}

// isDigestPrefix reports whether name is d, or its algorithm and at least four of its digits.
func isDigestPrefix(name string, d digest.Digest) bool {
	_, digits, _ := strings.Cut(name, ":")
	return len(digits) >= 4 && strings.HasPrefix(d.String(), name)
}

// platformMatches reports whether a platform is the one that name stands for. The version in name may
// omit its last components.
func platformMatches(name string, has *v1.Platform, osVersion string) bool {
	text, version, _ := strings.Cut(name, ":")
	want, ok := oci.ParsePlatform(text)
	return ok && oci.PlatformFits(want, has) && (version == "" || strings.HasPrefix(osVersion+".", version+"."))
}
