package imagearchive

import (
	"cmp"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// haulerSubjectAnnotation has the digest to which an attachment belongs, which may be one platform of an image.
	haulerSubjectAnnotation = "hauler.dev/subject-digest"
	// haulerIndexFile lists everything in a store that was saved with --containerd, whose index.json has only the images.
	haulerIndexFile = "hauler-index.json"
)

// entryName is the name of an entry of index.json. Either part may be empty.
type entryName struct{ repo, tag string }

// nameOf returns the name in the annotations of an entry. The standard annotation holds a whole name, only a tag, or, in a
// store of Hauler, containerd's name without its host.
func nameOf(entry oci.Descriptor) entryName {
	name := entry.Annotations[v1.AnnotationRefName]
	containerdName := entry.Annotations[bundle.ContainerdNameAnnotation]
	var tag string
	switch host, path, _ := strings.Cut(containerdName, "/"); {
	case !strings.ContainsAny(name, "/:@"):
		tag = name
		name = containerdName
	case path == name && isHost(host):
		name = containerdName
	}
	if _, err := oci.ParseDigest(name); err == nil { // containerd names some images by their ID
		return entryName{tag: tag}
	}
	repo, ownTag := splitName(name)
	return entryName{repo, cmp.Or(ownTag, tag)}
}

// sourceName tells apart the images of one repository that Hauler has stored by digest. Their attachments have the same.
type sourceName struct {
	entryName
	digest digest.Digest // empty for an image that was stored by tag
}

func sourceNameOf(entry oci.Descriptor) sourceName {
	_, d, _ := strings.Cut(entry.Annotations[v1.AnnotationRefName], "@")
	return sourceName{nameOf(entry), digest.Digest(d)}
}

// entryKind is the kind that cosign save and Hauler record for an entry, such as "image" or "sigs". It is empty for other programs.
type entryKind string

func kindOf(entry oci.Descriptor) entryKind {
	program, kind, _ := strings.Cut(entry.Annotations["kind"], "/")
	if program != "dev.hauler" && program != "dev.cosignproject.cosign" { // earlier versions of Hauler write the second
		return ""
	}
	kind, _, _ = strings.Cut(kind, "/") // Hauler appends a digest where an image can have several of a kind
	return entryKind(kind)
}

func (k entryKind) isReferrer() bool { return k == "referrers" }

func (k entryKind) isImage() bool { return k == "image" || k == "imageIndex" }

// tagSuffix returns the end of cosign's tag for this kind of attachment, or "".
func (k entryKind) tagSuffix() string {
	switch k {
	case "sigs":
		return ".sig"
	case "atts":
		return ".att"
	case "sboms":
		return ".sbom"
	}
	return ""
}
