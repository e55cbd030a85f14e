package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// WaitingTag is a mirrored tag whose image at the upstream has not reached Upstream.MinAge, or has not been confirmed since.
type WaitingTag struct {
	Repository string        `json:"repository"`
	Tag        string        `json:"tag"`
	Digest     digest.Digest `json:"digest"` // the image that waits
	// Served is the image that pulls get meanwhile. It is Digest after the first pull of a new tag, and empty before.
	Served digest.Digest `json:"served,omitempty"`

	Since time.Time `json:"since"`          // when the tag began to wait, perhaps for an earlier image
	Seen  time.Time `json:"seen"`           // when the mesh first saw Digest under the tag
	Until time.Time `json:"until,omitzero"` // when Digest reaches the minimum age; zero if Stopped is set

	Admitted bool   `json:"admitted,omitempty"` // an administrator has ended the wait, and the tag has not moved yet
	Stopped  string `json:"stopped,omitempty"`  // why time does not end the wait, such as a block
}

// DescribeEnd says in words when the wait ends, if that is not simply at Until.
func (t WaitingTag) DescribeEnd(now time.Time) string {
	switch {
	case t.Stopped != "":
		return "never: " + t.Stopped
	case t.Admitted || !now.Before(t.Until):
		return "the upstream confirms the image, and the download ends"
	}
	return ""
}

// ImageAdmission is the response of POST /flotilla/v1/upstreams/admit.
type ImageAdmission struct {
	Repository string        `json:"repository"`
	Digest     digest.Digest `json:"digest"`
	// Tags are the tags whose pulls now get the image. Warnings says why another tag that waited for it does not.
	Tags       []string `json:"tags"`
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
}
