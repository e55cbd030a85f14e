package sitelist

import (
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
)

// The default and the limits of Grace, and the limit of Report.Leaving.
const (
	DefaultGrace = 7 * oneDay
	MaxGrace     = 30 * oneDay // the centre's history has the withdrawals for that long
	MaxWithdrawn = 1000
	MaxLeaving   = 50
)

// Grace says how long a site serves a tag that has left its list. List.Hash does not cover it, because the
// form of that hash is fixed. For a list without Grace, a site removes such tags at once.
type Grace struct {
	Period time.Duration `json:"period"`
	// Withdrawn has, sorted, the REPO:TAG and REPO@DIGEST that were deleted at the centre, and so get no grace.
	// A list need not repeat those that the site has had.
	Withdrawn []string `json:"withdrawn,omitempty"`
	// Deleted has, sorted, the REPO@DIGEST that a person has deleted from the site's repositories. The site does not keep
	// them for a rollback. The list has those after Report.DeletedThrough, up to the number DeletedThrough of the centre's history.
	Deleted        []string `json:"deleted,omitempty"`
	DeletedThrough uint64   `json:"deletedThrough,omitempty"`
}

// Withdraws reports whether a tag, or the image d that it names, is withdrawn.
func (g Grace) Withdraws(name Name, d digest.Digest) bool {
	_, hasTag := slices.BinarySearch(g.Withdrawn, name.String())
	_, hasImage := slices.BinarySearch(g.Withdrawn, name.Repo+"@"+d.String())
	return hasTag || hasImage
}

// LeavingTag is a tag that a site still serves, although its list has dropped it.
type LeavingTag struct {
	Name
	Digest digest.Digest `json:"digest"`
	// Until is the end of the grace period. It is zero if the tag only waits for a resume or for its replacement, or is Kept.
	Until     time.Time `json:"until,omitzero"`
	Withdrawn bool      `json:"withdrawn,omitempty"`
	// Kept is set if the site keeps the tag beyond its grace period, because it pins, syncs or runs it.
	Kept bool `json:"kept,omitempty"`
}

func (t LeavingTag) isMalformed() bool { return t.check() != nil || t.Digest.Validate() != nil }
