package oci

import (
	"regexp"
	"strings"

	"github.com/opencontainers/go-digest"
)

// attachmentTag matches the tags that attach something to the image with that digest: cosign's
// signatures, attestations and SBOMs, and the fallback tag of the referrers API.
var attachmentTag = regexp.MustCompile(`^(sha256|sha512)-([0-9a-f]{64})(\.(sig|att|sbom))?$`)

// AttachedTo returns the image that a tag such as sha256-HEX.sig belongs to, or "" for any other
// tag. A tag has room for only half of a SHA-512 digest, so that result names no manifest.
func AttachedTo(tag string) digest.Digest {
	if !strings.HasPrefix(tag, "sha") { // spares most tags the regular expression
		return ""
	}
	match := attachmentTag.FindStringSubmatch(tag)
	if match == nil {
		return ""
	}
	return digest.Digest(match[1] + ":" + match[2])
}

// SubjectOfTag is AttachedTo for a tag that is known to name the manifest target. A tag that is named
// after its own manifest attaches nothing: oc-mirror gives sha256-HEX to the images that it copies by digest.
func SubjectOfTag(tag string, target digest.Digest) digest.Digest {
	subject := AttachedTo(tag)
	if strings.HasPrefix(string(target), string(subject)) { // a prefix, because of SHA-512
		return ""
	}
	return subject
}

// ReferrersTag returns the tag under which clients list the referrers of d in a registry without
// the referrers API; see distribution-spec, "Referrers Tag Schema".
func ReferrersTag(d digest.Digest) string {
	algorithm, hex, _ := strings.Cut(d.String(), ":")
	return algorithm + "-" + hex[:min(len(hex), 64)]
}

// AttachmentTags returns the tags that may attach something to the manifest d: those of cosign, and
// then ReferrersTag.
func AttachmentTags(d digest.Digest) []string {
	tag := ReferrersTag(d)
	return []string{tag + ".sig", tag + ".att", tag + ".sbom", tag}
}
