package admin

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

// Sync is a scheduled copy of images from an upstream. Repo identifies the sync.
type Sync struct {
	// Repo is a repository pattern that begins with the host of an upstream, such as
	// docker.io/library/alpine or registry.example/**. It has the syntax of the access policy.
	// Patterns for the wildcard upstream have no host, such as apps/** or **.
	Repo      string        `json:"repo" yaml:"repo"`
	Tags      []string      `json:"tags,omitempty" yaml:"tags,flow,omitempty"`           // tag patterns; empty means all tags
	Platforms []string      `json:"platforms,omitempty" yaml:"platforms,flow,omitempty"` // such as linux/arm64; empty means all platforms
	Every     time.Duration `json:"every,omitempty" yaml:"every,omitempty"`              // interval between runs; zero means six hours
	Prune     bool          `json:"prune,omitempty" yaml:"prune,omitempty"`              // delete tags that the upstream no longer has

	ExcludeTags []string `json:"excludeTags,omitempty" yaml:"excludeTags,flow,omitempty"` // patterns of tags to leave out
	Semver      string   `json:"semver,omitempty" yaml:"semver,omitempty"`                // range of versions, such as ">=1.25, <2"
	Newest      int      `json:"newest,omitempty" yaml:"newest,omitempty"`                // copy only so many versions of each repository, the highest
	Hours       string   `json:"hours,omitempty" yaml:"hours,omitempty"`                  // when the sync may run, in UTC, such as 22:00-06:00
}

// NeedsLevel7 reports whether the sync has settings that came with LevelZones. Every supported mesh
// accepts them.
func (s Sync) NeedsLevel7() bool {
	first, _, _ := strings.Cut(s.Repo, "/")
	return len(s.ExcludeTags) > 0 || s.Semver != "" || s.Newest != 0 || s.Hours != "" || strings.Contains(first, "*")
}

// DescribeTags returns the conditions that select tags. It is empty if all are selected.
func (s Sync) DescribeTags() (conditions []string) {
	conditions = slices.Clone(s.Tags)
	for _, pattern := range s.ExcludeTags {
		conditions = append(conditions, "not "+pattern)
	}
	if s.Semver != "" {
		conditions = append(conditions, "semver "+strconv.Quote(s.Semver))
	}
	if s.Newest > 0 {
		conditions = append(conditions, "newest "+strconv.Itoa(s.Newest))
	}
	return conditions
}

// SyncList is the response of GET /flotilla/v1/syncs.
type SyncList struct {
	Syncs []Sync `json:"syncs"`
}

// SyncChange is the response to adding, changing or removing a sync.
type SyncChange struct {
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
}

// SyncsStatus is the response of GET /flotilla/v1/syncs/status.
type SyncsStatus struct {
	Syncs []SyncStatus `json:"syncs"`
}

// The values of SyncStatus.State.
const (
	SyncDue     = "due"     // a run is about to start
	SyncRunning = "running" // a run is listing tags or copying images
	SyncWaiting = "waiting" // a run is paused, or waits for its hours; Why gives the reason
	SyncCurrent = "current" // the mesh has every image that matched in the last run
	SyncBehind  = "behind"  // the last run left images uncopied; see Why and Failures
)

// SyncStatus reports the progress of a sync. The counters describe the current run, or
// the last run if none is in progress.
type SyncStatus struct {
	Sync
	State string `json:"state"`
	Why   string `json:"why,omitempty"`
	Node  string `json:"node,omitempty"` // name of the node that runs the sync

	// TagPatterns repeats Sync.Tags, whose JSON name belongs to the counter Tags here.
	TagPatterns []string `json:"tagPatterns,omitempty"`

	// Overdue reports that a run has been due for an hour, and has not ended.
	Overdue bool `json:"overdue,omitempty"`

	Added     time.Time `json:"added,omitzero"` // when the sync was added or last changed
	Began     time.Time `json:"began,omitzero"`
	Ended     time.Time `json:"ended,omitzero"`     // end of the last run; zero while a run is in progress
	Succeeded time.Time `json:"succeeded,omitzero"` // end of the last run that copied everything
	Next      time.Time `json:"next,omitzero"`

	Repositories     int   `json:"repositories"`
	RepositoriesDone int   `json:"repositoriesDone"`
	Tags             int   `json:"tags"` // matching tags in the repositories listed so far
	TagsDone         int   `json:"tagsDone"`
	Moved            int   `json:"moved"`              // tags that the run created or moved
	Bytes            int64 `json:"bytes"`              // size of the blobs that were new to the mesh
	OtherPlatforms   int   `json:"otherPlatforms"`     // tags skipped because they have no image for Platforms
	Removed          int   `json:"removed"`            // tags that the mesh has and the upstream no longer has
	Pruned           int   `json:"pruned,omitempty"`   // tags counted in Removed that the run deleted
	Failed           int   `json:"failed"`             // tags and repositories that could not be copied
	Skipped          int   `json:"skipped,omitempty"`  // tags counted in Failed whose format is not supported, such as schema 1
	Partial          int   `json:"partial,omitempty"`  // tags whose index names images that the upstream lacks; with Platforms, these fail instead
	Waiting          int   `json:"waiting,omitempty"`  // tags whose new image has not reached the upstream's minimum age
	Shadowed         int   `json:"shadowed,omitempty"` // repositories left out because the mesh or another upstream has the same name

	// Failures describes the first few of the failures counted in Failed.
	Failures []SyncFailure `json:"failures,omitempty"`
	// Kept has the first few tags counted in Removed that stay in spite of Prune, each with its reason.
	Kept []SyncFailure `json:"kept,omitempty"`
}

// IsBehind reports whether the mesh may lack images of the sync, so that an operator should look.
func (s SyncStatus) IsBehind() bool { return s.State == SyncBehind || s.Overdue }

// SyncFailure explains why a tag was not copied, or not pruned. If Tag is empty, the whole repository failed.
type SyncFailure struct {
	Repo string `json:"repo"`
	Tag  string `json:"tag,omitempty"`
	Why  string `json:"why"`

	Skipped bool `json:"skipped,omitempty"` // the failure is counted in SyncStatus.Skipped
}
