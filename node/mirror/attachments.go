package mirror

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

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
	return WalkAttachmentsAtOnce(subjects, 1, visit)
}

// WalkAttachmentsAtOnce is WalkAttachments with up to limit calls of visit at once.
func WalkAttachmentsAtOnce(subjects []digest.Digest, limit int, visit func(digest.Digest) ([]digest.Digest, error)) (err error) {
	seen := digestSet{}
	for range maxAttachmentDepth {
		var unseen []digest.Digest
		for _, subject := range subjects {
			if !seen[subject] {
				seen[subject] = true
				unseen = append(unseen, subject)
			}
		}
		if subjects, err = collectAtOnce(unseen, limit, visit); err != nil {
			return err
		}
	}
	return nil
}

// collectAtOnce calls find for each item, up to limit at once, and returns the results in the order of the items. After a
// failure it starts no more calls, and returns the error of the first item that has failed.
func collectAtOnce[T any](items []T, limit int, find func(T) ([]digest.Digest, error)) ([]digest.Digest, error) {
	found := make([][]digest.Digest, len(items))
	errs := make([]error, len(items))
	var next atomic.Int64
	work := func() {
		for i := next.Add(1) - 1; i < int64(len(items)); i = next.Add(1) - 1 {
			if found[i], errs[i] = find(items[i]); errs[i] != nil {
				next.Store(int64(len(items)))
			}
		}
	}

	// The caller's goroutine is one of the workers, so that a single item, or a limit of 1, starts none.
	var workers sync.WaitGroup
	for range min(limit, len(items)) - 1 {
		workers.Go(work)
	}
	work()
	workers.Wait()

	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	return slices.Concat(found...), nil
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
