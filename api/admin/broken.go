package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// BrokenList is the response of GET /flotilla/v1/broken: the images that cannot be pulled, because
// a blob is lost or has no live copy.
type BrokenList struct {
	Images []BrokenImage `json:"images"` // sorted by repository and digest
	// Together has the other tags of --together pins that return with those of Images.
	Together []Rollback `json:"together,omitempty"`
	// Next, unless empty, is the parameter "after" for the next page. A page covers a limited number
	// of images, so it may be empty although more follow.
	Next string `json:"next,omitempty"`
	// Degraded reports that the list was made from local metadata that may be stale.
	Degraded bool `json:"degraded,omitempty"`
}

// BrokenImage is one tag of a broken image, or a broken image without a tag.
type BrokenImage struct {
	Repository  string        `json:"repository"`
	Tag         string        `json:"tag,omitempty"`
	Digest      digest.Digest `json:"digest"`
	Lost        int           `json:"lost"`        // blobs that no member holds, and deleted layers and platforms
	Unavailable int           `json:"unavailable"` // blobs that only a member that is down or does not answer may hold, or a failing bucket
	// LacksAllPlatforms says that the image is an index which was pushed without any of its images. Lost counts those.
	LacksAllPlatforms bool `json:"lacksAllPlatforms,omitempty"`
	// LastComplete is the tag's image in the newest earlier release that can be pulled and tagged, if any.
	// Replaced is when the tag left that image.
	LastComplete digest.Digest `json:"lastComplete,omitempty"`
	Replaced     time.Time     `json:"replaced,omitzero"`
	// Restriction, unless empty, is why the tag must not be moved back: RestrictionMirrored,
	// RestrictionImmutable, RestrictionSignature or RestrictionBucket.
	Restriction string `json:"restriction,omitempty"`
	Plan        string `json:"plan,omitempty"`   // see Rollback
	Remark      string `json:"remark,omitempty"` // which releases were skipped, and why
	Guess       string `json:"guess,omitempty"`  // a warning, if the release of LastComplete was inferred from pushes
	Sites       string `json:"sites,omitempty"`  // the selectors of the sites for which the tag is pinned
}

// CanRollBack reports whether the tag can be moved back to LastComplete.
func (b BrokenImage) CanRollBack() bool { return b.LastComplete != "" && b.Restriction == "" }

// The values of BrokenImage.Restriction.
const (
	RestrictionMirrored  = "mirrored"  // the upstream decides the tag, and supplies the blobs again
	RestrictionImmutable = "immutable" // the access policy forbids moving the tag
	// RestrictionSignature marks a tag such as sha256-HEX.sig. An earlier image of it could bring
	// back a signature that was withdrawn.
	RestrictionSignature = "signature"
	// RestrictionBucket marks an image that works again once the mesh's bucket can be read.
	RestrictionBucket = "bucket"
)

// Rollback is the body of POST /flotilla/v1/broken/rollback, and its response.
type Rollback struct {
	Repository string        `json:"repository"`
	Tag        string        `json:"tag"`
	From       digest.Digest `json:"from"` // the broken or blocked image, to which the tag must still point
	To         digest.Digest `json:"to"`   // a complete image of the same repository
	// Plan is equal for the tags that return in one transaction; a request for one of them moves all. A request that has it
	// is refused if these moves have changed.
	Plan string `json:"plan,omitempty"`
	// Cause is the blocked REPOSITORY:TAG or REPOSITORY@DIGEST behind the plan, if the plan moves no tag of the recalled image.
	Cause string `json:"cause,omitempty"`
}

// ToRollback returns the move of the image's tag to LastComplete.
func (b BrokenImage) ToRollback() Rollback {
	return Rollback{Repository: b.Repository, Tag: b.Tag, From: b.Digest, To: b.LastComplete, Plan: b.Plan}
}

// GroupRollbacks returns the moves of each plan. A request for the first carries out all. A move without a plan
// is a group of its own.
func (l BrokenList) GroupRollbacks() (groups [][]Rollback) {
	var moves []Rollback
	for _, b := range l.Images {
		if b.CanRollBack() {
			moves = append(moves, b.ToRollback())
		}
	}

	groupOf := map[string]int{}
	for _, move := range append(moves, l.Together...) {
		if i, isKnown := groupOf[move.Plan]; isKnown && move.Plan != "" {
			groups[i] = append(groups[i], move)
			continue
		}
		groupOf[move.Plan] = len(groups)
		groups = append(groups, []Rollback{move})
	}
	return groups
}

// GroupRollbacks is BrokenList.GroupRollbacks for the tags of a new block.
func (c BlockChange) GroupRollbacks() [][]Rollback {
	return BrokenList{Images: c.Tags, Together: c.Together}.GroupRollbacks()
}
