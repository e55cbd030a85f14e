package admin

import (
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// The values of EdgeStatus.State.
const (
	EdgeEnrolling    = "enrolling"    // the centre has not accepted the site yet
	EdgeRevoked      = "revoked"      // the centre refuses the site
	EdgeDisconnected = "disconnected" // the centre does not answer, or no node polls it
	EdgeHeld         = "held"         // the list waits for flotilla edge resume
	EdgeWaiting      = "waiting"      // for the window, the next budget or an unmetered link
	EdgeFailing      = "failing"      // an image cannot be copied, or the list cannot be used
	EdgeStaged       = "staged"       // the site is paused, and has copied all that it will switch to
	EdgeCopying      = "copying"
	EdgeComplete     = "complete"
)

// EdgeStates returns all values of EdgeStatus.State.
func EdgeStates() []string {
	return []string{EdgeEnrolling, EdgeRevoked, EdgeDisconnected, EdgeHeld, EdgeWaiting, EdgeFailing, EdgeCopying, EdgeStaged, EdgeComplete}
}

// EdgeStatus is the response of GET /flotilla/v1/edge/status: a site's own view of how it follows its centre.
type EdgeStatus struct {
	Centre  string `json:"centre"`         // its URL
	Name    string `json:"name,omitempty"` // of the site; empty until it is enrolled
	State   string `json:"state"`
	Problem string `json:"problem,omitempty"` // the cause of the state, and its remedy
	Poller  string `json:"poller,omitempty"`  // name of the node that talks to the centre

	// Refused says that the centre has rejected the site's token, name or credential, so that retries alone do not help.
	Refused bool `json:"refused,omitempty"`

	// ByBundles says that the mesh follows no centre. Tags and Report then cover the lists of all its bundles.
	ByBundles bool `json:"byBundles,omitempty"`

	LastContact time.Time     `json:"lastContact,omitzero"` // by the centre's clock; zero if the poller has had none
	Wait        time.Duration `json:"wait,omitempty"`       // of a long poll
	ClockAhead  time.Duration `json:"clockAhead,omitempty"` // of the poller, compared with the centre
	// Link is the poller's view.
	Link EdgeLink `json:"link,omitzero"`

	Tags           int               `json:"tags"` // on the list
	PreviousImages int               `json:"previousImages"`
	DroppedImages  int               `json:"droppedImages"` // older ones, which go after a week or for room
	Settings       sitelist.Settings `json:"settings,omitzero"`
	Report         sitelist.Report   `json:"report,omitzero"` // what the site tells its centre

	WithoutImage TagsWithoutImage `json:"withoutImage,omitzero"` // it can be set in any state
	// Access is set only if the request names a repository that the site would fetch from its centre.
	Access *CentreAccess `json:"access,omitempty"`
}

// Limits of EdgeLinkChange.For.
const (
	MinLinkLease = 10 * time.Second
	MaxLinkLease = 24 * time.Hour
)

// EdgeLink is the response of GET and PUT /flotilla/v1/edge/link: what a site was told about its link to the centre.
type EdgeLink struct {
	Unmetered bool          `json:"unmetered"`
	Remaining time.Duration `json:"remaining,omitempty"` // until the link counts as metered again
}

// EdgeLinkChange is the body of PUT /flotilla/v1/edge/link.
type EdgeLinkChange struct {
	Unmetered bool          `json:"unmetered"`
	For       time.Duration `json:"for,omitempty"` // required if Unmetered is set, and zero otherwise
}

// CentreAccess is the centre's answer to whether a site may pull from a repository.
type CentreAccess struct {
	Result  string `json:"result"`
	Problem string `json:"problem,omitempty"` // the refusal, or why there was no answer
}

// The values of CentreAccess.Result.
const (
	AccessAllowed    = "allowed"
	AccessDenied     = "denied"     // the repository is outside the site's rights
	AccessUnanswered = "unanswered" // the site has no link, or the centre does not know it
)

// TagsWithoutImage are the tags that are pinned for a site, and that its clients cannot pull.
type TagsWithoutImage struct {
	Count int               `json:"count"`
	Tags  []TagWithoutImage `json:"tags"` // the first maxTagsWithoutImage
}

const maxTagsWithoutImage = 20

// TagWithoutImage is one of TagsWithoutImage.
type TagWithoutImage struct {
	Name string `json:"name"` // REPOSITORY:TAG, in which the tag may be a pattern
	Why  string `json:"why"`
}

// WhyBlocked is TagWithoutImage.Why for a blocked image.
const WhyBlocked = "its image is blocked"

// Add counts a tag, and names it if there is room.
func (t *TagsWithoutImage) Add(name, why string) {
	t.Count++
	if len(t.Tags) < maxTagsWithoutImage {
		t.Tags = append(t.Tags, TagWithoutImage{Name: name, Why: why})
	}
}

// Describe returns the first tag with its cause and the number of the others, or "" if there is none.
func (t TagsWithoutImage) Describe() string {
	if len(t.Tags) == 0 {
		return ""
	}
	text := fmt.Sprintf("%s cannot be pulled, because %s", t.Tags[0].Name, t.Tags[0].Why)
	if t.Count > 1 {
		text += ", nor can " + Pluralize(t.Count-1, "other pinned tag", "other pinned tags")
	}
	return text
}
