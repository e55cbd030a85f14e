package admin

import "github.com/opencontainers/go-digest"

// Promotion is the request of POST /flotilla/v1/tags/promote.
type Promotion struct {
	From       string `json:"from"`       // the repository that has the image
	Image      string `json:"image"`      // a tag or a digest in From
	Repository string `json:"repository"` // the repository that gets the image
	Tag        string `json:"tag"`
}

// Promoted is the response of POST /flotilla/v1/tags/promote.
type Promoted struct {
	Repository  string        `json:"repository"`
	Tag         string        `json:"tag"`
	Digest      digest.Digest `json:"digest"`
	Platforms   int           `json:"platforms"`   // copied children of an index, without attestations
	Attachments int           `json:"attachments"` // copied signatures, SBOMs and attestations
	Warnings    []string      `json:"warnings,omitempty"`
}
