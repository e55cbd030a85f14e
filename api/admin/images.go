package admin

import (
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
)

// ImageList is the response of GET /flotilla/v1/images.
type ImageList struct {
	Images []ImageSummary `json:"images"`
	More   bool           `json:"more,omitempty"` // the next page starts after the last repository in Images
}

// ImageSummary describes a repository and its most recently set tag.
type ImageSummary struct {
	Repository string `json:"repository"`
	Tags       int    `json:"tags"`
	// Newest is nil if the repository has no tags. It is the tag of an attachment only if there is no other.
	Newest *TagInfo `json:"newest,omitempty"`
	// AttachmentTags is how many of Tags are named after a digest, such as sha256-HEX.sig.
	AttachmentTags int `json:"attachmentTags,omitempty"`
}

// TagList is the response of GET /flotilla/v1/tags.
type TagList struct {
	Repository string    `json:"repository"`
	Tags       []TagInfo `json:"tags"`
	More       bool      `json:"more,omitempty"` // the next page starts after the last tag in Tags

	Counts *TagCounts `json:"counts,omitempty"` // only with sort=pushed
}

// TagCounts are the numbers of tags in a repository.
type TagCounts struct {
	Tags           int `json:"tags"`
	AttachmentTags int `json:"attachmentTags"` // those of Tags that belong to signatures and attestations
}

// TagInfo describes a tag and the image that it points to.
type TagInfo struct {
	Tag    string        `json:"tag"`
	Digest digest.Digest `json:"digest"`
	// Size is the total size of the image's manifests and blobs for all platforms, counting
	// shared blobs once. It is zero if the manifest is too large to be stored in the metadata.
	Size      int64    `json:"size"`
	Platforms []string `json:"platforms,omitempty"` // platforms that the index lists
	// MissingPlatforms are those of Platforms whose image the repository lacks. It is empty for a mirrored
	// repository, whose upstream supplies them.
	MissingPlatforms []string `json:"missingPlatforms,omitempty"`
	// Blocked reports that the image, or one of its platforms, is blocked.
	Blocked bool `json:"blocked,omitempty"`
	// Uncached reports that the mesh lacks layers of a mirrored image for every platform, so that a pull needs the upstream.
	Uncached bool `json:"uncached,omitempty"`
	// Platform is the platform of an image that is no index. It is empty unless the answering node has the
	// image's config, or has read it lately.
	Platform string `json:"platform,omitempty"`
	// Set is when the tag was last pushed. For a tag that is older than the mesh's record of
	// push times, it is when that record began.
	Set     time.Time `json:"set,omitzero"`
	Account string    `json:"account,omitempty"` // who pushed the tag; empty if unknown, and hidden from anonymous clients

	// LastPull is the first pull of the image on the last day that had one; zero if none is known. Only in a TagList.
	LastPull time.Time `json:"lastPull,omitzero"`

	Kind string `json:"kind,omitempty"` // see ImageDetails.Kind; empty whenever Size is zero
	// Signed reports that a signature is attached to the manifest. Nobody has verified it.
	Signed bool `json:"signed,omitempty"`
	// AttachedTo is the image that a tag such as sha256-HEX.sig is named after.
	AttachedTo digest.Digest `json:"attachedTo,omitempty"`

	Retention *TagRetention `json:"retention,omitempty"` // only in a TagList, if a retention rule matches the repository
	// Findings is set for an image in a TagList, if the mesh scans and the client may pull the image.
	Findings *FindingSummary `json:"findings,omitempty"`
}

// DescribePlatforms returns the platforms of an index or of a single image, with the missing ones marked.
func (t TagInfo) DescribePlatforms() (names []string) {
	if t.Platform != "" {
		return []string{t.Platform}
	}
	for _, name := range t.Platforms {
		if slices.Contains(t.MissingPlatforms, name) {
			name += "(missing)" // without a space, because scripts split tables into columns
		}
		names = append(names, name)
	}
	return names
}

// Tagged is the response of PUT /flotilla/v1/tags.
type Tagged struct {
	Digest digest.Digest `json:"digest"` // the manifest that the tags now point to
}

// TagBatch is the request and the response of POST /flotilla/v1/tags/batch.
type TagBatch struct {
	Tags []BatchTag `json:"tags"`
}

// BatchTag is one tag of a TagBatch.
type BatchTag struct {
	Repository string        `json:"repository"`
	Image      string        `json:"image"` // a tag or a digest in the repository
	Tag        string        `json:"tag"`
	Digest     digest.Digest `json:"digest,omitempty"` // only in the response: what Image resolved to
}

// ImageOutline is the response of GET /flotilla/v1/tags?ref=. It lists what refers to
// a manifest and what the manifest refers to, so that a client can delete it safely.
type ImageOutline struct {
	Digest   digest.Digest   `json:"digest"`
	Size     int64           `json:"size,omitempty"` // see TagInfo.Size
	Tags     []string        `json:"tags,omitempty"`
	Indexes  []ImageOutline  `json:"indexes,omitempty"`  // up to 100 indexes that list the manifest, with only Digest and Tags set
	Children []digest.Digest `json:"children,omitempty"` // child manifests that the repository holds
	// Immutable lists the tags in Tags that can be neither moved nor deleted.
	Immutable []string `json:"immutable,omitempty"`
	// Final reports that a deleted tag of the manifest cannot be put back, because it is mirrored.
	Final bool `json:"final,omitempty"`
}

// HistoryList is the response of GET /flotilla/v1/history.
type HistoryList struct {
	Changes []TagChange `json:"changes"`        // newest first
	More    bool        `json:"more,omitempty"` // the next page has the changes before the last Number in Changes
}

// TagChange is one history entry: a tag was set, moved or removed, or a manifest or blob was deleted.
type TagChange struct {
	Number     uint64        `json:"number"`
	Time       time.Time     `json:"time"`
	Account    string        `json:"account,omitempty"` // see TagInfo.Account
	Change     string        `json:"change"`            // ChangeSet, ChangeMoved, ChangeRemoved, ChangeDeleted or ChangeBlobDeleted
	Repository string        `json:"repository"`
	Tags       []string      `json:"tags,omitempty"`   // the changed tag, or the first few tags of a deleted manifest
	Tagged     int           `json:"tagged,omitempty"` // number of tags that a deleted manifest had
	Digest     digest.Digest `json:"digest,omitempty"` // the tag's new target
	Before     digest.Digest `json:"before,omitempty"` // the tag's previous target, or the deleted manifest or blob
	Final      bool          `json:"final,omitempty"`  // the change cannot be undone, because the repository is mirrored
	// BeforeIs says what has become of Before, unless it is stored: ImageDeleted or ImageGone.
	BeforeIs string `json:"beforeIs,omitempty"`
	// PartOf is the deleted image that Before is a platform or an attachment of, and returns with.
	PartOf digest.Digest `json:"partOf,omitempty"`
	Copy   bool          `json:"copy,omitempty"` // the tag was restored or put back, not pushed
}

// The values of TagChange.BeforeIs.
const (
	ImageDeleted = "deleted" // POST /flotilla/v1/undelete brings it back
	ImageGone    = "gone"
)

// The values of TagChange.Change.
const (
	ChangeSet     = "set"     // the tag was created
	ChangeMoved   = "moved"   // the tag was pointed at another manifest
	ChangeRemoved = "removed" // the tag was removed, and its manifest remains
	ChangeDeleted = "deleted" // a manifest was deleted together with its tags

	ChangeBlobDeleted = "blob-deleted" // a client deleted a layer or config
)
