package admin

import (
	"cmp"
	"regexp"
	"strings"

	"github.com/opencontainers/go-digest"
)

// TagAtSite is what a listed tag named at a site's last report, and what it is to name.
type TagAtSite struct {
	Served        digest.Digest `json:"served,omitempty"`        // empty if the site lacks the tag, or with Unknown
	ServedVersion string        `json:"servedVersion,omitempty"` // see ReleaseImage.Version
	Unknown       bool          `json:"unknown,omitempty"`       // the report does not tell
	Listed        digest.Digest `json:"listed,omitempty"`        // empty if that image is blocked
	ListedVersion string        `json:"listedVersion,omitempty"`
}

// DescribeServed returns the version tag of Served, or else its short digest.
func (t TagAtSite) DescribeServed() string {
	if t.Unknown {
		return "unknown"
	}
	return cmp.Or(t.ServedVersion, ShortDigest(t.Served), "none")
}

// DescribeListed is DescribeServed for Listed.
func (t TagAtSite) DescribeListed() string {
	return cmp.Or(t.ListedVersion, ShortDigest(t.Listed), ImageBlocked)
}

// String returns a text such as "v1 → v2", or "v2" once the site serves that.
func (t TagAtSite) String() string {
	if t.Served == t.Listed {
		return t.DescribeServed()
	}
	return t.DescribeServed() + " → " + t.DescribeListed()
}

// StaleReportNote ends Site.Serves if the site may have switched since the report that the mesh has.
const StaleReportNote = " (report may be stale)"

// desiredVersions matches an arrow of Site.Serves, with the versions after it.
var desiredVersions = regexp.MustCompile(` → (\d+ versions|[^ ,]+(?: \+ [^ ,]+)*)`)

// DescribeServes returns Serves with words in place of its arrows, such as "v1 (desired: v2, downloaded)".
func (s Site) DescribeServes() string {
	if s.State == SiteStaged {
		return desiredVersions.ReplaceAllString(s.Serves, " (desired: $1, downloaded)")
	}
	return desiredVersions.ReplaceAllString(s.Serves, " (desired: $1)")
}

// SummarizeServes is DescribeServes for a table that also shows the state, such as "v1, desired v2".
func (s Site) SummarizeServes() string {
	// Where commas separate several repositories, the desired versions need their brackets.
	if strings.Contains(s.Serves, ",") {
		return desiredVersions.ReplaceAllString(s.Serves, " (desired: $1)")
	}
	return desiredVersions.ReplaceAllString(s.Serves, ", desired $1")
}

// FollowTime says when a site will serve the images of a change, according to its last report.
type FollowTime string

// The values of FollowTime.
const (
	FollowsAlready       FollowTime = "already"  // it has never left these images
	FollowsAtOnce        FollowTime = "now"      // it stores them
	FollowsAfterDownload FollowTime = "download" // which begins at once
	FollowsAtPoll        FollowTime = "poll"     // it asks the centre only at intervals
	FollowsAtWindow      FollowTime = "window"   // it must download, but its window is closed or its budget used up
	FollowsAfterResume   FollowTime = "resume"   // it is paused or held
	FollowsWithBundle    FollowTime = "bundle"   // it has no link
	FollowsUnknown       FollowTime = "unknown"  // it is offline or failing, or its report does not tell what it stores
)

// FollowTimes returns all values of FollowTime, in the order in which they are shown.
func FollowTimes() []FollowTime {
	return []FollowTime{
		FollowsAlready, FollowsAtOnce, FollowsAfterDownload, FollowsAtPoll, FollowsAtWindow, FollowsAfterResume, FollowsWithBundle, FollowsUnknown,
	}
}

// Describe returns the time in words. It returns a value of a later version as it is.
func (t FollowTime) Describe() string {
	words := map[FollowTime]string{
		FollowsAlready:       "already on these images",
		FollowsAtOnce:        "immediately",
		FollowsAfterDownload: "after a download",
		FollowsAtPoll:        "at the next contact",
		FollowsAtWindow:      "when the download window or budget allows",
		FollowsAfterResume:   "after flotilla edge resume",
		FollowsWithBundle:    "with the next bundle",
		FollowsUnknown:       "at an unknown time",
	}
	return cmp.Or(words[t], string(t))
}

// FollowingSites are the sites that follow a change at the same time. Each site that has a changed tag counts once.
type FollowingSites struct {
	When  FollowTime `json:"when"`
	Sites SiteCount  `json:"sites"`
}
