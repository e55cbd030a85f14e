package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// MaxListedNames limits the tags and manifests that a response names. Its counts include the rest.
const MaxListedNames = 10_000

// DeletionRequest is the request of POST /flotilla/v1/deletions.
type DeletionRequest struct {
	Targets []DeletionTarget `json:"targets"`
	// Plan is Deletion.Plan of a preview. Without it, the request is a preview and changes nothing.
	Plan string `json:"plan,omitempty"`
	// InBatches allows a deletion that is too large for one transaction.
	InBatches bool `json:"inBatches,omitempty"`
}

// DeletionTarget selects what is deleted from a repository, with exactly one of Tag, Digest, Untagged
// and All.
type DeletionTarget struct {
	Repository string `json:"repository"`
	Tag        string `json:"tag,omitempty"`      // a tag or a pattern; the images stay
	Digest     string `json:"digest,omitempty"`   // an image, by its digest or the start of it
	Untagged   bool   `json:"untagged,omitempty"` // the images without a tag, but see DeletionResult.Spared
	All        bool   `json:"all,omitempty"`      // the whole repository
	// OlderThan, such as "7d", limits Untagged to the images that have had no tag for that long. If it
	// is omitted, only those stay that were pushed by digest within the last hour.
	OlderThan string `json:"olderThan,omitempty"`
}

// Deletion is the response of POST /flotilla/v1/deletions.
type Deletion struct {
	Plan         string           `json:"plan"`                 // changes with the tags and manifests that go
	Results      []DeletionResult `json:"results"`              // one for each target
	Transactions int              `json:"transactions"`         // more than one needs DeletionRequest.InBatches
	Everywhere   bool             `json:"everywhere,omitempty"` // every live node has applied the deletion
	// InUse says, in a preview, which of the tags and images are pinned, served at a site or lately pulled.
	InUse []string `json:"inUse,omitempty"`
	// SiteLosses is set only in a preview.
	SiteLosses SiteLosses `json:"siteLosses,omitzero"`
	// UndoFor, such as "1d", is how long deleted images can be brought back.
	UndoFor string `json:"undoFor,omitempty"`
}

// DeletionResult describes the deletions for one target. An item that several targets select counts for one of them.
type DeletionResult struct {
	Repository string          `json:"repository"`
	Digest     digest.Digest   `json:"digest,omitempty"`    // the image of a target that is one tag or one digest
	Tags       []string        `json:"tags,omitempty"`      // see MaxListedNames
	Manifests  []digest.Digest `json:"manifests,omitempty"` // other than Digest; see MaxListedNames

	TagCount    int `json:"tagCount"`
	Images      int `json:"images"`      // manifests that are neither of the next two
	Platforms   int `json:"platforms"`   // manifests that a deleted index lists
	Attachments int `json:"attachments"` // signatures, SBOMs and other attached manifests
	// Bytes counts the manifests, and the blobs that nothing else in the repository needs.
	Bytes int64 `json:"bytes"`
	// EarlierReleases, in a preview, is the part of Images and Bytes to which no rollback can return afterwards.
	EarlierReleases EarlierReleases `json:"earlierReleases,omitzero"`
	// HasEarlierReleases says, in a preview, that pins keep earlier releases in the repository.
	HasEarlierReleases bool `json:"hasEarlierReleases,omitempty"`

	// KeptTags counts the tags that stay on the image of a target that is one tag.
	KeptTags int `json:"keptTags,omitempty"`
	// KeptManifests counts the platforms and attachments that stay, because something else needs them.
	KeptManifests int `json:"keptManifests,omitempty"`
	// StaysListed is set if a deleted repository is listed, without tags, until its blobs expire.
	StaysListed bool `json:"staysListed,omitempty"`
	// KeptRecent counts the untagged images that stay because of their age.
	KeptRecent int `json:"keptRecent,omitempty"`
	// SparedCount counts the untagged images that stay, because they are pinned, running, served or earlier
	// releases. Spared names the first of them.
	SparedCount int           `json:"sparedCount,omitempty"`
	Spared      []SparedImage `json:"spared,omitempty"`
	// Final reports that the tags cannot be put back, because the repository is mirrored.
	Final bool `json:"final,omitempty"`
}

// SparedImage is an untagged image that a deletion leaves.
type SparedImage struct {
	Digest digest.Digest `json:"digest"`
	Reason string        `json:"reason"` // for people
}

// UndeleteQuery selects deleted images and tags of one repository. Its fields are the parameters repo, ref and
// since of /flotilla/v1/undelete.
type UndeleteQuery struct {
	Repository string
	// Reference is a tag, a pattern of tags, or a digest or the start of one. Empty selects everything.
	Reference string
	// Since leaves out earlier deletions. If it is zero and Reference is empty, it is the start of keepDeleted.
	Since time.Time
}

// Undeletion is the response of /flotilla/v1/undelete: what a POST would bring back, or has.
type Undeletion struct {
	Repository string           `json:"repository"`
	Images     []UndeletedImage `json:"images"`         // the latest deletion first
	Gone       []string         `json:"gone,omitempty"` // selected tags whose image can no longer be brought back
	More       bool             `json:"more,omitempty"` // the rest needs another transaction; repeat the request
	// Refused has the tags that stay deleted, because their images are blocked or lack a required signature.
	Refused []UnchangedTag `json:"refused,omitempty"`
}

// UndeletedImage is a deleted image with what returns with it, deleted tags of an image that is stored, or a blob.
type UndeletedImage struct {
	Digest      digest.Digest `json:"digest"`
	Tags        []string      `json:"tags,omitempty"`
	Platforms   int           `json:"platforms,omitempty"`
	Attachments int           `json:"attachments,omitempty"`
	Deleted     time.Time     `json:"deleted"`
	Until       time.Time     `json:"until,omitzero"` // when the image is forgotten; zero if only tags were deleted
	Blob        bool          `json:"blob,omitempty"` // Digest is a layer or config that a client has deleted
}
