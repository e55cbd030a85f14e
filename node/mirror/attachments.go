package mirror

import (
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Syncs and pins search an upstream for the attachments of an image by the rules in this file, so that
// both mean the same by "complete".

// maxAttachmentDepth bounds chains of attachments, such as the signature of an image's SBOM.
const maxAttachmentDepth = 3

// WalkAttachments calls visit once for each of the subjects, and in turn for the attached manifests
// that visit returns. It stops at the first error.
func WalkAttachments(subjects []digest.Digest, visit func(subject digest.Digest) (attached []digest.Digest, err error)) error {
	seen := digestSet{}
	for range maxAttachmentDepth {
		var next []digest.Digest
		for _, subject := range subjects {
			if seen[subject] {
				continue
			}
			seen[subject] = true
			attached, err := visit(subject)
			if err != nil {
				return err
			}
			next = append(next, attached...)
		}
		subjects = next
	}
	return nil
}

// CandidateAttachmentTags returns the attachment tags of subject that are among the upstream's sorted
// tags. Without a list it returns all but the referrers tag, which GitLab reads as the digest.
func CandidateAttachmentTags(subject digest.Digest, sortedTags []string, hasList bool) []string {
	return slices.DeleteFunc(oci.AttachmentTags(subject), func(tag string) bool {
		_, isListed := slices.BinarySearch(sortedTags, tag)
		return !isListed && (hasList || tag == oci.ReferrersTag(subject))
	})
}

// IsSkippableAttachment reports whether an attachment failed permanently, so that its image is
// complete without it: it was deleted, or has a format that registries no longer accept.
func IsSkippableAttachment(err error) bool {
	return oci.IsManifestUnknown(err) || errors.Is(err, oci.ErrManifestInvalid)
}
