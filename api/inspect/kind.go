package inspect

import (
	"cmp"
	"slices"
	"strings"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const cosignSignPredicate = "https://sigstore.dev/cosign/sign/v1"

// artifactFormat is a kind of artifact as one client writes it.
type artifactFormat struct {
	typePrefix string // of the artifact type, or of the media type of a blob
	kind       string
	client     string // the command that pulls it
}

var artifactFormats = []artifactFormat{
	{"application/vnd.cncf.helm.", admin.KindHelmChart, "helm"},
	{"application/vnd.buildkit.cacheconfig.", admin.KindBuildCache, "docker buildx"},
	{"application/vnd.docker.ai.", admin.KindModel, "docker model"},
	{"application/vnd.cncf.model.", admin.KindModel, "modctl"},
	{"application/vnd.cnai.model.", admin.KindModel, "modctl"},
	{"application/vnd.kitops.modelkit.", admin.KindModel, "kit"},
	{"application/vnd.ollama.image.", admin.KindModel, "ollama"},
}

// attachmentKinds maps substrings of media types and predicate types to kinds. The first match wins.
var attachmentKinds = []struct{ substring, kind string }{
	{"cosign.artifact.sig", admin.KindSignature},
	{"cosign.simplesigning", admin.KindSignature},
	{"signature", admin.KindSignature},
	{"spdx", admin.KindSBOM},
	{"cyclonedx", admin.KindSBOM},
	{"syft", admin.KindSBOM},
	{"sbom", admin.KindSBOM},
	{"provenance", admin.KindProvenance},
	{"in-toto", admin.KindAttestation},
	{"dsse", admin.KindAttestation},
	{"attestation", admin.KindAttestation},
	{"sigstore.bundle", admin.KindAttestation},
}

// KindLabel returns the name of a kind for people, such as "Helm chart".
func KindLabel(kind string) string {
	switch kind {
	case admin.KindHelmChart:
		return "Helm chart"
	case admin.KindBuildCache:
		return "Build cache"
	case admin.KindSBOM:
		return "SBOM"
	case admin.KindOther:
		return "Artifact"
	case "":
		return ""
	}
	return strings.ToUpper(kind[:1]) + kind[1:]
}

// ClassifyAttachment returns the kind of an attachment with the given predicate type, which may be empty.
// The first media type that is known decides.
func ClassifyAttachment(predicateType string, mediaTypes ...string) string {
	if predicateType == cosignSignPredicate {
		return admin.KindSignature
	}
	if predicateType != "" { // any other statement is an attestation, even one about signatures
		if kind := matchAttachmentKind(predicateType); kind == admin.KindSBOM || kind == admin.KindProvenance {
			return kind
		}
		return admin.KindAttestation
	}
	for _, mediaType := range mediaTypes {
		if kind := matchAttachmentKind(mediaType); kind != "" {
			return kind
		}
	}
	return admin.KindOther
}

func matchAttachmentKind(text string) string {
	text = strings.ToLower(text)
	for _, known := range attachmentKinds {
		if strings.Contains(text, known.substring) {
			return known.kind
		}
	}
	return ""
}

// declaredType returns the artifact type of m. It falls back to the config's media type, where older clients
// put the artifact type.
func (m *manifest) declaredType() string {
	if m.ArtifactType != "" || m.hasImageConfig() || m.Config.MediaType == v1.MediaTypeEmptyJSON {
		return m.ArtifactType
	}
	return m.Config.MediaType
}

func (m *manifest) hasImageConfig() bool {
	return oci.IsImageConfigType(m.Config.MediaType)
}

// findFormat returns the zero value if m is in none of artifactFormats.
func (m *manifest) findFormat() artifactFormat {
	blobs := m.blobs()
	for _, f := range artifactFormats {
		if strings.HasPrefix(m.ArtifactType, f.typePrefix) || slices.ContainsFunc(blobs, func(d descriptor) bool { return strings.HasPrefix(d.MediaType, f.typePrefix) }) {
			return f
		}
	}
	return artifactFormat{}
}

// isImage reports whether a container runtime can run m. The config alone does not tell, because
// cosign and BuildKit give their attachments the config of an image.
func (m *manifest) isImage() bool {
	return m.hasImageConfig() && m.declaredType() == "" && (len(m.Layers) == 0 || slices.ContainsFunc(m.Layers, func(d descriptor) bool {
		return strings.Contains(d.MediaType, ".image.layer.") || strings.Contains(d.MediaType, ".image.rootfs.")
	}))
}

// FindImages reports whether a manifest is an image that a container runtime can run. For an index, it returns the digests
// and platforms of the entries that may be, or lead to, such images.
func FindImages(mediaType string, body []byte) (isImage bool, entries []v1.Descriptor) {
	m := manifest{mediaType: mediaType}
	if m.decode(body) != nil || !m.isIndex() {
		return m.isImage(), nil
	}
	for _, entry := range m.Manifests {
		if !entry.isAttestation() && (entry.MediaType == "" || oci.IsManifestType(entry.MediaType)) {
			entries = append(entries, v1.Descriptor{Digest: entry.Digest, Platform: entry.Platform})
		}
	}
	return false, entries
}

// representativeManifest returns the manifest that decides the kind of root: root itself, or the first image
// of an index that declares no kind.
func representativeManifest(root *manifest, entries []indexEntry) *manifest {
	if root.ArtifactType == "" && root.findFormat().kind == "" {
		for _, e := range entries {
			if e.isPlatformImage() && e.manifest != nil {
				return e.manifest
			}
		}
	}
	return root
}

// classifyArtifact returns the kind of artifact that root is, such as an image, a chart or a signature, for
// admin.ImageDetails.Kind.
func classifyArtifact(root *manifest, entries []indexEntry) string {
	m := representativeManifest(root, entries)
	if kind := m.findFormat().kind; kind != "" {
		return kind
	}
	if m.isImage() || (m.isIndex() && m.ArtifactType == "") {
		return admin.KindImage
	}
	return m.attachmentKind()
}

// predicateType returns the predicate type of a layer of m, wherever BuildKit, cosign or oras put it.
func (m *manifest) predicateType(layer descriptor) string {
	for _, annotations := range []map[string]string{layer.Annotations, m.Annotations} {
		if text := cmp.Or(annotations["in-toto.io/predicate-type"], annotations["dev.sigstore.bundle.predicateType"], annotations["predicateType"]); text != "" {
			return text
		}
	}
	return ""
}

func (m *manifest) layerKind(layer descriptor) string {
	if m.Annotations["dev.sigstore.bundle.content"] == "message-signature" {
		return admin.KindSignature
	}
	return ClassifyAttachment(m.predicateType(layer), m.declaredType(), layer.MediaType)
}

// attachmentKind returns the kind that all layers of m share. A mix of in-toto statements, such as BuildKit's
// SBOM and provenance, counts as an attestation. Any other mix is KindOther.
func (m *manifest) attachmentKind() string {
	if len(m.Layers) == 0 {
		return m.layerKind(descriptor{})
	}
	kind := m.layerKind(m.Layers[0])
	for _, layer := range m.Layers[1:] {
		switch {
		case m.layerKind(layer) == kind:
		case m.predicateType(layer) != "":
			return admin.KindAttestation
		default:
			return admin.KindOther
		}
	}
	return kind
}
