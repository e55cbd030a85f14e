package admin

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

// ReleaseQuery holds the parameters of GET /flotilla/v1/releases. Without Repository and List, it selects the groups of all
// pins for sites.
type ReleaseQuery struct {
	Repository string // a name or a pattern
	Tag        string // a name or a pattern
	List       string // the name of a pin's list, in place of both
	Before     string // ReleaseGroup.Next of the previous page
	Limit      int    // for each group; zero means 20, and a page of a large group may be shorter
}

// ReleaseList is the response of GET /flotilla/v1/releases.
type ReleaseList struct {
	Groups   []ReleaseGroup `json:"groups"`
	Warnings []string       `json:"warnings,omitempty"`
}

// The values of ReleaseGroup.Kind.
const (
	ReleasesOfTags   = "tags"   // a release moves tags
	ReleasesOfNewest = "newest" // a release adds version tags, which a pin with --newest selects
	ReleasesOfList   = "list"   // a release is a version of a pin's list
)

// ReleaseGroup is one page of the releases of some tags, or of a pin.
type ReleaseGroup struct {
	Kind       string    `json:"kind"`
	Repository string    `json:"repository,omitempty"` // a name or a pattern
	Tag        string    `json:"tag,omitempty"`        // a name or a pattern
	List       string    `json:"list,omitempty"`
	Sites      []string  `json:"sites,omitempty"` // the selectors of its pins; only for administrators and auditors
	Releases   []Release `json:"releases"`        // newest first
	Next       string    `json:"next,omitempty"`  // empty on the last page
	// Mirrored says that an upstream sets some of the tags, so that no rollback can move them.
	Mirrored bool `json:"mirrored,omitempty"`

	// These sites follow the group, but count for no release of this page or a newer one.
	Older     SiteCount `json:"older,omitzero"`     // they serve a release of a further page
	Unmatched SiteCount `json:"unmatched,omitzero"` // they serve a mix of releases, or none yet
	Unknown   SiteCount `json:"unknown,omitzero"`   // their reports do not tell
	// Rollout is the progress of the current release, without its cost. Only administrators and auditors get more than All.
	Rollout Rollout `json:"rollout,omitzero"`
}

// Name returns PATTERN:TAG, or "list NAME".
func (g ReleaseGroup) Name() string {
	if g.List != "" {
		return "list " + g.List
	}
	return g.Repository + ":" + cmp.Or(g.Tag, "*")
}

// DescribeWayBack says how to return to an earlier release of a group whose tags a rollback cannot move.
func (g ReleaseGroup) DescribeWayBack() string {
	const recall = "block the bad image with flotilla block add NAME@DIGEST --reason TEXT --rollback"
	switch g.Kind {
	case ReleasesOfList:
		return "add the pin again with the earlier image list, or " + recall
	case ReleasesOfNewest:
		return "give the earlier images a new, higher version tag, or " + recall
	}
	if g.Mirrored {
		return "move the mirrored tags back in their upstream, or " + recall
	}
	return ""
}

// Release is the set of images that the tags of a group named at one time.
type Release struct {
	// ID stands for the transaction that ended the release, and so for the same images whatever follows.
	ID      string         `json:"id"`
	Time    time.Time      `json:"time,omitzero"`
	Account string         `json:"account,omitempty"` // empty if the history no longer tells, and for anonymous clients
	Images  []ReleaseImage `json:"images"`

	Current    bool   `json:"current,omitempty"`
	Blocked    bool   `json:"blocked,omitempty"`    // one of its images is
	Incomplete bool   `json:"incomplete,omitempty"` // one of its images is deleted, not recorded, or lacks a part
	Guessed    bool   `json:"guessed,omitempty"`    // its end was inferred from the times of pushes
	Pushes     int    `json:"pushes,omitempty"`     // its transactions, if it has several
	TakenBack  bool   `json:"takenBack,omitempty"`  // a tag has since returned from its image to an earlier one
	ReturnsTo  string `json:"returnsTo,omitempty"`  // the ID of the earlier release whose images it has brought back
	Recall     bool   `json:"recall,omitempty"`     // a block has caused it

	// A site counts for the newest release whose images it served, or had staged, at its last report.
	Serving SiteCount `json:"serving,omitzero"`
	Staged  SiteCount `json:"staged,omitzero"`
	// RunCounts counts the sites of Serving again, by their pods.
	RunCounts
}

// ListNotes returns the remarks that tables show beside a release.
func (r Release) ListNotes() (notes []string) {
	add := func(applies bool, note string) {
		if applies {
			notes = append(notes, note)
		}
	}
	add(r.Current, "current")
	add(r.HasPods(), r.DescribeRuns())
	add(r.Staged.Count > 0, "staged at "+Pluralize(r.Staged.Count, "site", "sites"))
	add(r.Recall, "recall of a blocked image")
	add(r.ReturnsTo != "", "rollback to "+r.ReturnsTo)
	add(r.TakenBack, "rolled back")
	add(r.Blocked, "blocked")
	add(r.Incomplete, "incomplete")
	add(r.Guessed, "guessed from push times")
	add(r.Pushes > 0, fmt.Sprintf("made of %d pushes", r.Pushes))
	return notes
}

// ReleaseImage is one image of a release.
type ReleaseImage struct {
	Repository string        `json:"repository"`
	Tag        string        `json:"tag,omitempty"`     // under which sites get it; empty for a line with only a digest
	Digest     digest.Digest `json:"digest,omitempty"`  // empty if it is not recorded
	Version    string        `json:"version,omitempty"` // a tag that has only ever named this image
	// State is empty for an image that can be pulled. Otherwise it is ImageBlocked, ImageIncomplete, ImageUnavailable,
	// ImageDeleted or ImageGone.
	State   string `json:"state,omitempty"`
	Changed bool   `json:"changed,omitempty"` // the release before did not have it
}

// The further values of ReleaseImage.State.
const (
	ImageBlocked     = "blocked"
	ImageIncomplete  = "incomplete"
	ImageUnavailable = "unavailable" // until the mesh's bucket can be read
)

// Label returns the image's version tag, or else its short digest.
func (i ReleaseImage) Label() string { return cmp.Or(i.Version, ShortDigest(i.Digest), "unknown") }

// SiteCount is a number of sites. Anonymous clients of a mesh with accounts get zero.
type SiteCount struct {
	Count int      `json:"count"`
	Names []string `json:"names,omitempty"` // the first 20; only for administrators and auditors
}

// String returns the number, with the names if there are few.
func (c SiteCount) String() string {
	const maxNames = 3
	if c.Count == 0 || c.Count > min(len(c.Names), maxNames) {
		return strconv.Itoa(c.Count)
	}
	return fmt.Sprintf("%d (%s)", c.Count, strings.Join(c.Names, ", "))
}

// ReleaseChange is one row of what a recall, a rollback, an undo or a resume changes.
type ReleaseChange struct {
	Repository  string        `json:"repository"`
	Tag         string        `json:"tag,omitempty"`  // empty if one version tag takes the place of another
	From        digest.Digest `json:"from,omitempty"` // empty for a tag that the sites lack
	FromVersion string        `json:"fromVersion,omitempty"`
	To          digest.Digest `json:"to,omitempty"` // empty for a tag that has left the sites' list
	ToVersion   string        `json:"toVersion,omitempty"`
	ToState     string        `json:"toState,omitempty"` // see ReleaseImage.State

	Released time.Time `json:"released,omitzero"` // the time of the release with To
	// ReleasesBack counts the releases of the tag's group, without those from which the whole group has returned. It is negative
	// for a later release, and zero if neither is earlier or that is not known.
	ReleasesBack int       `json:"releasesBack"`
	Sites        SiteCount `json:"sites"`           // that switch
	Paused       SiteCount `json:"paused,omitzero"` // that have the tag, and wait for flotilla edge resume
}

// Name returns REPOSITORY:TAG, or only the repository.
func (c ReleaseChange) Name() string { return strings.TrimSuffix(c.Repository+":"+c.Tag, ":") }

// DescribeFrom returns the version tag of From, or else its short digest.
func (c ReleaseChange) DescribeFrom() string { return cmp.Or(c.FromVersion, ShortDigest(c.From), "-") }

// DescribeTo is DescribeFrom for To.
func (c ReleaseChange) DescribeTo() string { return cmp.Or(c.ToVersion, ShortDigest(c.To), "-") }

// DescribeDistance returns ReleasesBack in words.
func (c ReleaseChange) DescribeDistance() string {
	switch {
	case c.ReleasesBack > 0:
		return Pluralize(c.ReleasesBack, "release", "releases") + " back"
	case c.ReleasesBack < 0:
		return Pluralize(-c.ReleasesBack, "release", "releases") + " ahead"
	}
	return "-"
}

// DescribeSites returns Sites and Paused in words.
func (c ReleaseChange) DescribeSites() string {
	if c.Paused.Count == 0 {
		return c.Sites.String()
	}
	return fmt.Sprintf("%s, not counting %s", c.Sites, Pluralize(c.Paused.Count, "paused site", "paused sites"))
}

// RollbackRequest is the body of POST /flotilla/v1/releases/rollback. A GET takes all but Plan as parameters.
type RollbackRequest struct {
	Repository string `json:"repository,omitempty"` // a name or a pattern
	Tag        string `json:"tag,omitempty"`        // a name or a pattern
	To         string `json:"to,omitempty"`         // the ID of a release; empty for the previous good one
	// Change, in place of the fields above, is the number of a move in the history. The request undoes its transaction,
	// or for a tag of a --together pin, the last release of that group.
	Change uint64 `json:"change,omitempty"`
	Plan   string `json:"plan,omitempty"` // that of the preview
}

// RollbackPlan is the response of GET and POST /flotilla/v1/releases/rollback. Only the first counts sites.
type RollbackPlan struct {
	From    string          `json:"from"`           // the ID of the release that the tags leave
	To      string          `json:"to"`             // and of the one whose images they get
	Next    string          `json:"next,omitempty"` // the ID of the release before To, to which another rollback leads if it is good
	Changes []ReleaseChange `json:"changes"`
	Guessed bool            `json:"guessed,omitempty"` // the release To, or that it is the previous one, was inferred from pushes
	// Plan changes whenever a tag of the group moves, or the changes would be others.
	Plan      string           `json:"plan"`
	Warnings  []string         `json:"warnings,omitempty"`
	Following []FollowingSites `json:"following,omitempty"`
}

// ResumePreview is the response of GET /flotilla/v1/site-resume.
type ResumePreview struct {
	Sites     int              `json:"sites"`               // selected
	Changes   []ReleaseChange  `json:"changes"`             // at those that are paused or held; at most 200
	More      int              `json:"more,omitempty"`      // the omitted changes
	Following []FollowingSites `json:"following,omitempty"` // the paused or held sites that have a tag to switch
	Warnings  []string         `json:"warnings,omitempty"`
}
