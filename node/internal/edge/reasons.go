package edge

import (
	"errors"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// waitError means that an image is incomplete because of a rule, and not because something failed.
type waitError struct {
	reason  sitelist.Reason
	message string
}

func (e waitError) Error() string { return e.message }

var (
	errHeld        = waitError{sitelist.ReasonHeld, "a safety check has stopped the change"}
	errNotImported = errors.New("a part of the image is missing")
)

// isAbsent reports whether err says that a source does not have a manifest or a blob.
func isAbsent(err error) bool {
	return errors.Is(err, oci.ErrBlobUnknown) || oci.IsManifestUnknown(err)
}

// classifyFailure returns the reason and the message that a report gives for err. Both are empty for nil.
func classifyFailure(err error) (sitelist.Reason, string) {
	if wait, ok := errors.AsType[waitError](err); ok {
		return wait.reason, wait.message
	}
	switch {
	case err == nil:
		return "", ""
	case errors.Is(err, oci.ErrDiskFull):
		return sitelist.ReasonDiskFull, mirror.SummarizeError(err)
	case oci.IsBlocked(err):
		return sitelist.ReasonBlocked, mirror.SummarizeError(err)
	case isAbsent(err):
		return sitelist.ReasonMissingAtCentre, mirror.SummarizeError(err)
	}
	return sitelist.ReasonError, mirror.SummarizeError(err)
}

func describeIncomplete(image sitelist.Image, missingBytes int64, err error) IncompleteTag {
	reason, message := classifyFailure(err)
	return IncompleteTag{
		IncompleteImage: sitelist.IncompleteImage{
			Repo: image.Repo, Tag: image.Tag, Digest: image.Digest, MissingBytes: missingBytes, Reason: reason,
		},
		Message: message,
	}
}
