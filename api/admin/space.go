package admin

import (
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/opencontainers/go-digest"
)

// Space measures the content of one or more repositories. A blob counts once in each repository that has it,
// whatever the number of copies.
type Space struct {
	// Bytes is the size of all manifests and of the stored blobs that they refer to. Quotas limit it.
	Bytes int64 `json:"bytes"`
	// UntaggedImages does not count the platforms of an index, or what is attached to a stored image.
	UntaggedImages int   `json:"untaggedImages"`
	UntaggedBytes  int64 `json:"untaggedBytes"` // the part of Bytes that no tagged image needs
	// UnusedBytes is the size of the blobs of deleted images and unfinished pushes. Garbage collection
	// frees them, and they are not part of Bytes.
	UnusedBytes int64 `json:"unusedBytes"`
}

// Add adds the figures of other to s.
func (s *Space) Add(other Space) {
	s.Bytes += other.Bytes
	s.UntaggedImages += other.UntaggedImages
	s.UntaggedBytes += other.UntaggedBytes
	s.UnusedBytes += other.UnusedBytes
}

// RepositorySpace is the space of one repository.
type RepositorySpace struct {
	Repository string `json:"repository"`
	Space
	EarlierReleases EarlierReleases `json:"earlierReleases,omitzero"`
}

// EarlierReleases is the space of the images that pins keep, so that a rollback can return to them.
type EarlierReleases struct {
	Images int `json:"images"`
	// Bytes counts what these images hold beyond the other tagged ones. Retention cannot free it.
	Bytes int64 `json:"bytes"`
	// KeepReleases is how many earlier releases stay, by the setting or its default. If pins differ, it is the highest.
	KeepReleases int `json:"keepReleases"`
}

// Add adds the figures of other to e.
func (e *EarlierReleases) Add(other EarlierReleases) {
	e.Images += other.Images
	e.Bytes += other.Bytes
	e.KeepReleases = max(e.KeepReleases, other.KeepReleases)
}

// Describe returns the sentence with which all messages, commands and pages explain e, or "" if there are no such images.
func (e EarlierReleases) Describe() string {
	if e.Images == 0 {
		return ""
	}
	text := fmt.Sprintf("%s are earlier releases (%s), kept for rollbacks; keep-releases is %d",
		FormatSize(e.Bytes), Pluralize(e.Images, "image", "images"), e.KeepReleases)
	if e.KeepReleases <= 1 {
		return text + ", so only a new release or the removal of their pin frees them"
	}
	return text + "; lower it with flotilla settings set keep-releases NUMBER to let retention delete older ones"
}

// SpaceList is the response of GET /flotilla/v1/space.
type SpaceList struct {
	Repositories []RepositorySpace `json:"repositories"` // sorted by name
	// Quotas has the quotas of those of the repositories to which the client may push.
	Quotas []QuotaUsage `json:"quotas,omitempty"`
	More   bool         `json:"more,omitempty"` // the next page starts after the last repository
	// IdleUploadBytes is as in Garbage. Only auditors and administrators get it, on the first page of a list
	// without a pattern.
	IdleUploadBytes int64 `json:"idleUploadBytes,omitempty"`
	// Bucket is given under the same conditions, if the mesh has one.
	Bucket *BucketStatus `json:"bucket,omitempty"`
}

// Total returns the sum over the repositories.
func (l SpaceList) Total() (total Space) {
	for _, r := range l.Repositories {
		total.Add(r.Space)
	}
	return total
}

// SumEarlierReleases returns the sum over the repositories.
func (l SpaceList) SumEarlierReleases() (total EarlierReleases) {
	for _, r := range l.Repositories {
		total.Add(r.EarlierReleases)
	}
	return total
}

// UntaggedList is the response of GET /flotilla/v1/space/untagged.
type UntaggedList struct {
	RepositorySpace
	Images []UntaggedImage `json:"images"`         // newest first
	More   bool            `json:"more,omitempty"` // the next page starts after the last digest in Images
}

// UntaggedImage is an image that no tag keeps.
type UntaggedImage struct {
	Digest digest.Digest `json:"digest"`
	Since  time.Time     `json:"since,omitzero"` // when it was pushed, or lost its last tag
	// Bytes is the size of the data that the image, its platforms and its attachments hold beyond the tagged images and the
	// newer untagged ones.
	Bytes int64 `json:"bytes"`
	// Retention says why the image stays, or when it goes. It is nil if the node cannot tell.
	Retention *ImageRetention `json:"retention,omitempty"`
}

// DescribeRetention returns the field Retention in words, or "" if it is nil.
func (i UntaggedImage) DescribeRetention() string {
	switch r := i.Retention; {
	case r == nil:
		return ""
	case !r.Goes.IsZero():
		return "will be deleted on " + r.Goes.UTC().Format(time.DateOnly) + ", unless it is used again"
	case len(r.Reasons) == 0:
		return "no rule deletes it"
	}
	return strings.Join(i.Retention.Reasons, "; ")
}

// FormatSize formats n bytes with a binary unit, such as "1.5 MiB". A negative n means unknown and
// gives "-".
func FormatSize(n int64) string {
	if n < 0 {
		return "-"
	}
	return humanize.IBytes(uint64(n))
}

// Pluralize returns n followed by the singular or the plural phrase, such as "1 repository".
func Pluralize[N int | int64](n N, singular, plural string) string {
	if n == 1 {
		return "1 " + singular
	}
	return fmt.Sprintf("%d %s", n, plural)
}

// AbbreviateNames joins the first limit names with commas, and counts the rest: "a, b and 3 more".
func AbbreviateNames(names []string, limit int) string {
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}
