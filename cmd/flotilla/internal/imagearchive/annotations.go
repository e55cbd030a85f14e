package imagearchive

import (
	"cmp"
	"strings"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/oci"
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

// entryKind is what cosign save and Hauler say that an entry is, such as "image" or "sigs". It is empty for other programs.
type entryKind string

func kindOf(entry oci.Descriptor) entryKind {
	program, kind, _ := strings.Cut(entry.Annotations["kind"], "/")
	if program != "dev.hauler" && program != "dev.cosignproject.cosign" { // earlier versions of Hauler write the second
		return ""
	}
	return entryKind(kind)
}

func (k entryKind) isReferrer() bool { return strings.HasPrefix(string(k), "referrers") }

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
