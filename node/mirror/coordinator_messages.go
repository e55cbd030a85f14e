package mirror

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// lookupRequest is a request to an upstream's coordinator. Its fields select a lookupKind; see kind.
type lookupRequest struct {
	Repo      string `json:"repo"`      // repository name in this mesh
	Name      string `json:"name"`      // repository name at the upstream
	Reference string `json:"reference"` // a tag or a digest
	Blob      bool   `json:"blob,omitempty"`

	// Have is the digest that the tag has in the mesh, if any. Confirmed is when the sender last
	// learned that the upstream agreed with it. If Reference is a digest and Have is set, the
	// request is an access check.
	Have      digest.Digest `json:"have,omitempty"`
	Confirmed time.Time     `json:"confirmed,omitzero"`
	Denied    time.Time     `json:"denied,omitzero"` // now, less the time for which the upstream has refused the account

	// ChecksBlock turns an access check into the question whether an upstream mesh has blocked the manifest.
	ChecksBlock bool `json:"checksBlock,omitempty"`
	// IsRecheck makes the coordinator ask the upstream although its last answer, or a 404, has not expired.
	IsRecheck bool `json:"recheck,omitempty"`
	// RecheckID is the same for all rechecks of one command, which may share their lists; see WithRecheck.
	RecheckID string `json:"recheckID,omitempty"`
	// IsNoPull is set if a command waits for the answer, so that it does not count as the first pull of a new tag.
	IsNoPull bool `json:"noPull,omitempty"`

	List string `json:"list,omitempty"` // listTags, or listReferrers for the referrers of Reference
	// Listed is set if the mesh has its own list to fall back on, so that the coordinator need not
	// wait long.
	Listed bool `json:"listed,omitempty"`

	// Token requests a token for the repository. Refused is the token that the upstream last
	// rejected, if any.
	Token   bool   `json:"token,omitempty"`
	Refused string `json:"refused,omitempty"`

	// Moves requests the images that the coordinator is copying for lagging tags of the repository.
	Moves bool `json:"moves,omitempty"`

	// Pulled reports what a client has done with the image Reference; see completion.go.
	Pulled pullEvent `json:"pulled,omitempty"`
	// Started announces what a client has begun to do with the image Reference; see completion_start.go.
	Started pullEvent `json:"started,omitempty"`

	// AcceptsManifest is set if the sender can serve lookupResult.Manifest. IsCutOff asks for it even if
	// it is stored, because the sender's replica cannot catch up.
	AcceptsManifest bool `json:"acceptsManifest,omitempty"`
	IsCutOff        bool `json:"cutOff,omitempty"`

	// IsAttachment is set if the sender presumes the tag absent when the upstream fails, so that the
	// coordinator need not wait long; see tag_attachment.go.
	IsAttachment bool `json:"attachment,omitempty"`

	Cause  string   `json:"cause,omitempty"`  // CauseKeep or CauseSync; empty if a client is waiting
	Passed []string `json:"passed,omitempty"` // the meshes that the request has passed; see oci.PassedHeader
}

func (q lookupRequest) cause() string { return cmp.Or(q.Cause, CausePull) }

func (q lookupRequest) isPull() bool { return q.Cause == "" && !q.IsNoPull }

// lookupKind is what a lookupRequest asks for.
type lookupKind int

const (
	kindTag          lookupKind = iota // resolves a tag
	kindManifest                       // fetches a manifest by digest
	kindBlob                           // the size of a blob
	kindAccessCheck                    // whether the upstream still grants access to what the mesh has
	kindBlockCheck                     // whether an upstream mesh has blocked a manifest that this mesh has
	kindPullStart                      // a client has requested a part of an image
	kindPullReport                     // a client has pulled a part of an image
	kindList                           // the tags of a repository, or the referrers of a manifest
	kindRepositories                   // the repositories that match a pattern
	kindMoves                          // the images that are being copied for lagging tags
	kindToken                          // a token for a repository
)

// kind derives the lookupKind from the fields, because a request carries no kind.
func (q lookupRequest) kind() lookupKind {
	switch {
	case q.List == listRepositories:
		return kindRepositories
	case q.Token:
		return kindToken
	case q.Moves:
		return kindMoves
	case q.List != "":
		return kindList
	}
	ref, _ := oci.ParseReference(q.Reference) // dispatchLookup refuses an invalid one
	switch {
	case ref.Digest != "" && q.Started != "":
		return kindPullStart
	case ref.Digest != "" && q.Pulled != "":
		return kindPullReport
	case ref.Digest != "" && q.ChecksBlock:
		return kindBlockCheck
	case ref.Digest != "" && q.Have != "":
		return kindAccessCheck
	case q.Blob:
		return kindBlob
	case ref.Digest != "":
		return kindManifest
	}
	return kindTag
}

// lookupResult is the coordinator's response to a lookupRequest.
type lookupResult struct {
	Digest    digest.Digest `json:"digest"`
	Size      int64         `json:"size,omitempty"`    // size of a blob, in bytes
	Fetched   bool          `json:"fetched,omitempty"` // the manifest was downloaded for this lookup, or for one that it joined
	Warning   string        `json:"warning,omitempty"`
	Confirmed time.Time     `json:"confirmed,omitzero"`
	Good      time.Duration `json:"good,omitempty"` // how long the sender may cache the result

	// IsWaiting is set if the tag waits for the minimum age. IsUnset is set too if the mesh has no such tag yet.
	IsWaiting bool `json:"waiting,omitempty"`
	IsUnset   bool `json:"unset,omitempty"`

	// RefusedFor is how long the upstream has refused the account. Denied is now less that time.
	RefusedFor time.Duration `json:"refusedFor,omitempty"`
	Denied     time.Time     `json:"denied,omitzero"`

	Manifest *rawManifest `json:"manifest,omitempty"` // set if the sender's replica cannot get it

	// Silent is set if the upstream does not respond to this coordinator. It is how long the sender
	// should prefer other nodes.
	Silent  time.Duration   `json:"silent,omitempty"`
	Failure json.RawMessage `json:"failure,omitempty"` // the encoded error, if the result crosses the network
	// IsDenied is set if the lookup failed because the upstream refuses the mesh, whatever error clients get.
	IsDenied bool `json:"isDenied,omitempty"`
	// IsNoMesh is set if the upstream has shown that it is another kind of registry.
	IsNoMesh bool `json:"noMesh,omitempty"`

	Tags      []string        `json:"tags,omitempty"`
	Referrers []v1.Descriptor `json:"referrers,omitempty"`
	Moving    []digest.Digest `json:"moving,omitempty"`
	// IsPartial is set if the upstream says that its list of repositories is not complete.
	IsPartial bool `json:"partial,omitempty"`

	Granted upstream.Token  `json:"granted,omitzero"`
	Budget  upstream.Budget `json:"budget,omitzero"`
}
