package web

import "strings"

// Attachment is a manifest that refers to an image, such as a signature.
type Attachment struct {
	Type   string // artifact type, as the manifest declares it
	About  string // predicate type of an attestation; empty for other artifacts
	Digest string
	Size   int64
}

// attachmentLabels maps substrings of artifact and predicate types to display labels. The first
// match wins.
var attachmentLabels = []struct{ substring, label string }{
	{"cosign.artifact.sig", "Signature"},
	{"notary.signature", "Signature"},
	{"sigstore.dev/cosign/sign", "Signature"},
	{"spdx", "SBOM"},
	{"cyclonedx", "SBOM"},
	{"sbom", "SBOM"},
	{"provenance", "Provenance"},
	{"in-toto", "Attestation"},
	{"sigstore.bundle", "Signature or attestation"},
	{"signature", "Signature"},
}

// Kind returns a display label such as "Signature" or "SBOM", or "" for an unknown type.
func (a Attachment) Kind() string {
	for _, text := range []string{a.About, a.Type} { // the predicate type is more specific, so it is tried first
		for _, known := range attachmentLabels {
			if strings.Contains(strings.ToLower(text), known.substring) {
				return known.label
			}
		}
	}
	return ""
}
