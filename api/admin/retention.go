package admin

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

// RetentionRule is an entry of the section "retention" of the configuration document. The first rule
// that matches a tag decides. A rule without Newest and For keeps all its tags.
type RetentionRule struct {
	Repositories []string `json:"repositories" yaml:"repositories,flow"`
	Tags         []string `json:"tags,omitempty" yaml:"tags,omitempty,flow"` // patterns; empty for all tags
	// Newest keeps the tags of this many images in each repository, by when they were last tagged.
	Newest int `json:"newest,omitempty" yaml:"newest,omitempty"`
	// For, such as "14d", keeps each tag for that long after it was set, or its image was last pulled.
	For string `json:"for,omitempty" yaml:"for,omitempty"`
	// Untagged, such as "7d" or "forever", replaces MeshSettings.KeepUntagged. It excludes Tags.
	Untagged string `json:"untagged,omitempty" yaml:"untagged,omitempty"`
	// Mirrored lets the rule delete in mirrored repositories too.
	Mirrored bool `json:"mirrored,omitempty" yaml:"mirrored,omitempty"`
	// Ignore lists reasons to stay that do not count for this rule: IgnorePulls, IgnoreLastImage and
	// IgnoreRepositoryPins.
	Ignore []string `json:"ignore,omitempty" yaml:"ignore,omitempty,flow"`
}

// The values of RetentionRule.Ignore.
const (
	IgnorePulls          = "pulls"          // age counts from the push alone
	IgnoreLastImage      = "lastImage"      // the rule may empty a repository
	IgnoreRepositoryPins = "repositoryPins" // pins that name no tag protect nothing
)

// Scope returns the patterns of the rule as text.
func (r RetentionRule) Scope() string {
	scope := strings.Join(r.Repositories, ", ")
	if len(r.Tags) > 0 {
		scope += ", tags " + strings.Join(r.Tags, ", ")
	}
	if r.Mirrored {
		scope += ", also mirrored"
	}
	return scope
}

// Effect returns what the rule keeps, as text.
func (r RetentionRule) Effect() string {
	uses := "pushed or pulled"
	if slices.Contains(r.Ignore, IgnorePulls) {
		uses = "pushed"
	}

	effect := "all tags"
	switch {
	case r.Newest > 0 && r.For != "":
		effect = fmt.Sprintf("the newest %d, and all %s in the last %s", r.Newest, uses, r.For)
	case r.Newest > 0:
		effect = fmt.Sprintf("the newest %d", r.Newest)
	case r.For != "":
		effect = "all " + uses + " in the last " + r.For
	}
	if r.Untagged != "" {
		effect += "; untagged images for " + r.Untagged
	}
	if len(r.Ignore) > 0 {
		effect += "; ignoring " + strings.Join(r.Ignore, ", ")
	}
	return effect
}

// The values of RetentionStatus.State.
const (
	RetentionOff     = "off"     // there are no rules
	RetentionWaiting = "waiting" // the rules have lately changed, or were restored
	RetentionHeld    = "held"    // a mass deletion needs to be confirmed
	RetentionActive  = "active"
)

// RetentionStatus is the response of GET /flotilla/v1/retention. It describes what the rules would
// remove now.
type RetentionStatus struct {
	State  string                `json:"state"`
	Starts time.Time             `json:"starts,omitzero"` // when the wait after a change ends; zero if it has, or has not begun
	Rules  []RetentionRuleStatus `json:"rules"`

	Tags         int `json:"tags"`         // in the mesh, without those of attachments
	Due          int `json:"due"`          // tags that no rule keeps
	Repositories int `json:"repositories"` // that have due tags
	// Bytes counts the images that lose their last tag, without the blobs that others in the same
	// repository need. They are freed when these images expire.
	Bytes   int64    `json:"bytes"`
	Pinned  int      `json:"pinned"`            // due tags that a pin selects, which takes IgnoreRepositoryPins
	DueTags []DueTag `json:"dueTags,omitempty"` // the pinned ones first; see MaxListedNames

	KeptByPins int `json:"keptByPins,omitempty"` // tags that would be due without their pins
	DueImages  int `json:"dueImages,omitempty"`  // untagged images that have outlasted their period
	// KeepUntagged, such as "7d", is the period of untagged images where no rule sets one. It is empty for forever.
	KeepUntagged string `json:"keepUntagged,omitempty"`
	// Expiring counts the untagged images that only their age keeps, with DueImages. ExpiringImages has the 100 that go first.
	Expiring       int             `json:"expiring,omitempty"`
	ExpiringImages []ExpiringImage `json:"expiringImages,omitempty"`
	// EarlierReleases counts the images that pins keep now for rollbacks, whatever the rules say.
	EarlierReleases EarlierReleases `json:"earlierReleases,omitzero"`
	// DueEarlierReleases is the part of Bytes that does not expire, because pins keep it for rollbacks.
	DueEarlierReleases EarlierReleases `json:"dueEarlierReleases,omitzero"`
	// Large is set if a large deletion is due, or will be within a week unless the images are pulled.
	Large *LargeDeletion `json:"large,omitempty"`
	// Unreachable lists the members whose pulls are not known. Only rules that ignore pulls delete meanwhile.
	Unreachable []string `json:"unreachable,omitempty"`
}

// ExpiringImage is an untagged image that will be deleted unless it is used again.
type ExpiringImage struct {
	Repository string        `json:"repository"`
	Digest     digest.Digest `json:"digest"`
	Goes       time.Time     `json:"goes"` // see ImageRetention.Goes
}

// LargeDeletion is all that goes within a week, if that makes the mesh smaller by more than a tenth.
type LargeDeletion struct {
	Tags      int       `json:"tags"`
	Images    int       `json:"images"`              // untagged ones
	Day       time.Time `json:"day"`                 // on which most of them go
	Confirmed bool      `json:"confirmed,omitempty"` // the guard lets it pass
}

// String returns the numbers of tags and images as text.
func (d LargeDeletion) String() string {
	tags := Pluralize(d.Tags, "tag", "tags")
	images := Pluralize(d.Images, "untagged image", "untagged images")
	switch {
	case d.Images == 0:
		return tags
	case d.Tags == 0:
		return images
	}
	return tags + " and " + images
}

// NumberToConfirm returns the number with which a RetentionConfirmation lets everything pass that s shows.
func (s RetentionStatus) NumberToConfirm() int {
	if s.Large != nil {
		return s.Large.Tags + s.Large.Images
	}
	return s.Due
}

// ImageRetention says why an image stays, or when it goes.
type ImageRetention struct {
	Reasons []string `json:"reasons"` // such as "tagged v1" or "pinned for zone berlin"; strongest first
	// IsEarlierRelease says that one of the reasons is a rollback; see EarlierReleases.
	IsEarlierRelease bool `json:"earlierRelease,omitempty"`
	// Goes is when the image will be deleted unless it is used again; zero if nothing will delete it.
	Goes     time.Time `json:"goes,omitzero"`
	LastPull time.Time `json:"lastPull,omitzero"` // see TagInfo.LastPull
	// DueTags are the tags of the image that the retention rules remove. They are not among Reasons.
	DueTags []string `json:"dueTags,omitempty"`
}

// IsLastPullAReason reports whether Reasons already has the day of LastPull.
func (r ImageRetention) IsLastPullAReason() bool {
	return slices.Contains(r.Reasons, "pulled on "+r.LastPull.UTC().Format(time.DateOnly))
}

// RetentionRuleStatus is a rule, and the tags that it decides.
type RetentionRuleStatus struct {
	Rule RetentionRule `json:"rule"`
	Tags int           `json:"tags"`
	Due  int           `json:"due"`
}

// DueTag is a tag that the retention rules remove.
type DueTag struct {
	Repository string `json:"repository"`
	Tag        string `json:"tag"`
	Rule       int    `json:"rule"` // counted from 1
	Pinned     bool   `json:"pinned,omitempty"`
}

// RetentionConfirmation is the request and the response of POST /flotilla/v1/retention/confirm.
type RetentionConfirmation struct {
	Tags int `json:"tags"` // RetentionStatus.NumberToConfirm, or RetentionStatus.Due for only the due tags
}

// TagRetention says why a tag stays or goes.
type TagRetention struct {
	Rule   int    `json:"rule,omitempty"` // the deciding rule, counted from 1; 0 if there is none
	Due    bool   `json:"due,omitempty"`  // the rules remove the tag
	Reason string `json:"reason"`         // such as "3rd newest (the rule keeps 5), rule 3"
}
