package admin

import (
	"fmt"
	"strings"
	"time"
)

// RetentionRule is an entry of the section "retention" of the configuration document. The first rule
// that matches a tag decides. A rule without Newest and For keeps all its tags.
type RetentionRule struct {
	Repositories []string `json:"repositories" yaml:"repositories,flow"`
	Tags         []string `json:"tags,omitempty" yaml:"tags,omitempty,flow"` // patterns; empty for all tags
	// Newest keeps the tags of this many images in each repository, by when they were last tagged.
	Newest int `json:"newest,omitempty" yaml:"newest,omitempty"`
	// For, such as "14d", keeps each tag for that long after it was set.
	For string `json:"for,omitempty" yaml:"for,omitempty"`
	// Untagged, such as "7d" or "forever", replaces MeshSettings.KeepUntagged. It excludes Tags.
	Untagged string `json:"untagged,omitempty" yaml:"untagged,omitempty"`
	// Mirrored lets the rule delete in mirrored repositories too.
	Mirrored bool `json:"mirrored,omitempty" yaml:"mirrored,omitempty"`
}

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
	effect := "all tags"
	switch {
	case r.Newest > 0 && r.For != "":
		effect = fmt.Sprintf("the newest %d, and all of the last %s", r.Newest, r.For)
	case r.Newest > 0:
		effect = fmt.Sprintf("the newest %d", r.Newest)
	case r.For != "":
		effect = "all of the last " + r.For
	}
	if r.Untagged != "" {
		effect += "; untagged images " + r.Untagged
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
	Pinned  int      `json:"pinned"`            // due tags that a pin for a zone or for sites selects
	DueTags []DueTag `json:"dueTags,omitempty"` // the pinned ones first; see MaxListedNames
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
	Tags int `json:"tags"` // RetentionStatus.Due
}

// TagRetention says why a tag stays or goes.
type TagRetention struct {
	Rule   int    `json:"rule,omitempty"` // the deciding rule, counted from 1; 0 if there is none
	Due    bool   `json:"due,omitempty"`  // the rules remove the tag
	Reason string `json:"reason"`         // such as "3rd newest of 5, rule 3"
}
