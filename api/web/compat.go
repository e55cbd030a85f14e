package web

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
)

// Attachment is a manifest that refers to an image, such as a signature.
//
// Deprecated: pages show the attachments of Image.Details.
type Attachment struct {
	Type   string // artifact type, as the manifest declares it
	About  string // predicate type of an attestation; empty for other artifacts
	Digest string
	Size   int64
}

// Kind returns a display label such as "Signature" or "SBOM", or "" for an unknown type.
func (a Attachment) Kind() string {
	if kind := inspect.ClassifyAttachment(a.About, a.Type); kind != admin.KindOther {
		return inspect.KindLabel(kind)
	}
	return ""
}

// Platform is the image for one platform of an index.
//
// Deprecated: pages show the platforms of Image.Details.
type Platform struct {
	Name string
	Size int64 // size of the config and layers in bytes
}

// Annotation is one annotation of a manifest.
//
// Deprecated: pages show the annotations of Image.Details.
type Annotation struct{ Key, Value string }
