package admin

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// MaxSiteLabels limits the labels of a site, and those of a selector.
const MaxSiteLabels = 16

var (
	sitePatternGrammar = regexp.MustCompile(`^[a-z0-9._*-]{1,63}$`)
	siteLabelGrammar   = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._/-]{0,62}=[A-Za-z0-9._-]{1,63}$`)
)

// CheckSitePattern validates a pattern of site names, in which "*" matches any characters.
func CheckSitePattern(pattern string) error {
	if !sitePatternGrammar.MatchString(pattern) {
		return oci.ErrUnsupported.Because("invalid pattern of sites %.80q: use up to 63 lower-case letters, digits, . _ - and *", pattern)
	}
	return nil
}

// CheckSiteLabels validates labels of the form KEY=VALUE, whose keys must be distinct.
func CheckSiteLabels(labels []string) error {
	if len(labels) > MaxSiteLabels {
		return oci.ErrUnsupported.Because("a site has at most %d labels", MaxSiteLabels)
	}
	seen := map[string]bool{}
	for _, label := range labels {
		if !siteLabelGrammar.MatchString(label) {
			return oci.ErrUnsupported.Because("invalid label %.80q: use KEY=VALUE with letters, digits, . _ and -, such as ring=1", label)
		}
		key, _, _ := strings.Cut(label, "=")
		if seen[key] {
			return oci.ErrUnsupported.Because("the label %s is given twice, but a site has one value for each", key)
		}
		seen[key] = true
	}
	return nil
}

// SiteSelector selects the sites whose name matches Site and that have all of Labels.
type SiteSelector struct {
	Site   string   `json:"site"`
	Labels []string `json:"labels,omitempty"` // each KEY=VALUE
}

// Check validates the pattern and the labels.
func (s SiteSelector) Check() error {
	return cmp.Or(CheckSitePattern(s.Site), CheckSiteLabels(s.Labels))
}

// String formats the selector as PATTERN or PATTERN[LABEL,LABEL].
func (s SiteSelector) String() string {
	if len(s.Labels) == 0 {
		return s.Site
	}
	return s.Site + "[" + strings.Join(s.Labels, ",") + "]"
}

// SiteProfile has the settings that an administrator chooses for a site. A site never chooses any of it.
type SiteProfile struct {
	Labels   []string          `json:"labels,omitempty"` // each KEY=VALUE
	Allow    []string          `json:"allow,omitempty"`  // patterns of the repositories that the site may pull and list
	Settings sitelist.Settings `json:"settings,omitzero"`
	// Grace is how long the site serves a tag that has left its list. Nil means sitelist.DefaultGrace.
	Grace *time.Duration `json:"grace,omitempty"`
}

// SiteEdit changes parts of a SiteProfile. An omitted field stays as it is.
type SiteEdit struct {
	SetLabels    []string       `json:"setLabels,omitempty"`    // each KEY=VALUE
	RemoveLabels []string       `json:"removeLabels,omitempty"` // keys
	Allow        []string       `json:"allow,omitempty"`        // replaces all patterns
	Window       *string        `json:"window,omitempty"`
	TimeZone     *string        `json:"timeZone,omitempty"`
	Rate         *int64         `json:"rate,omitempty"`
	Budget       *int64         `json:"budget,omitempty"` // per day; it replaces a monthly budget
	Every        *time.Duration `json:"every,omitempty"`
	Grace        *time.Duration `json:"grace,omitempty"`

	MonthlyBudget *int64 `json:"monthlyBudget,omitempty"` // it replaces a daily budget
	BudgetDay     *int   `json:"budgetDay,omitempty"`     // on which its month begins; the default is 1
}

// NewSite is the body of POST /flotilla/v1/sites.
type NewSite struct {
	Name string `json:"name"`
	SiteEdit
	ValidFor time.Duration `json:"validFor,omitempty"` // of the token; zero means 7 days
	// Replace revokes the credential of an existing site, and keeps its profile for a new machine.
	Replace bool `json:"replace,omitempty"`
}

// NewSiteToken is the body of POST /flotilla/v1/site-tokens.
type NewSiteToken struct {
	Name  string `json:"name"`
	Names string `json:"names"` // pattern of the names that may enrol
	SiteEdit
	Uses     int           `json:"uses"`
	ValidFor time.Duration `json:"validFor,omitempty"` // zero means 7 days
}

// EnrolmentToken is the response to adding a site or a reusable token. The centre stores only the
// token's hash, so it cannot be shown again.
type EnrolmentToken struct {
	Token      string    `json:"token"`
	Expires    time.Time `json:"expires"`
	Everywhere bool      `json:"everywhere"` // every live node has applied the change
	Warnings   []string  `json:"warnings,omitempty"`
}

// SiteToken describes a reusable token.
type SiteToken struct {
	Name  string `json:"name"`
	Names string `json:"names"`
	SiteProfile
	Uses    int       `json:"uses"`
	Used    int       `json:"used"`
	Expires time.Time `json:"expires"`
}

// SiteTokenList is the response of GET /flotilla/v1/site-tokens.
type SiteTokenList struct {
	Tokens []SiteToken `json:"tokens"`
}

// SitesChanged is the response to a change of sites or of their tokens.
type SitesChanged struct {
	Sites      int      `json:"sites"`      // how many the request selected
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
	// HoldsNewTags confirms that a pause keeps new tags out of the tag lists of the sites.
	HoldsNewTags bool `json:"holdsNewTags,omitempty"`
}

// The states of a site. Each site has the first that applies.
const (
	SitePending  = "pending"  // it has neither enrolled nor returned an inventory
	SiteCloned   = "cloned"   // several machines use its credential
	SiteOffline  = "offline"  // no node has heard from it lately
	SiteUnknown  = "unknown"  // it has not reported yet
	SiteHeld     = "held"     // it waits for flotilla edge resume
	SiteFailing  = "failing"  // it cannot become complete without help
	SiteWaiting  = "waiting"  // it waits for its window, its budget, an unmetered link, a bundle, or a named image that the centre lacks
	SiteStaged   = "staged"   // it is paused, and has copied all that it will switch to
	SiteCopying  = "copying"  // it has not reported the current list as complete
	SiteEmpty    = "empty"    // no pin selects an image for it
	SiteComplete = "complete" // it holds the current list
)

// SiteStates returns all states of a site, in the order in which they are shown.
func SiteStates() []string {
	return []string{SiteComplete, SiteStaged, SiteCopying, SiteWaiting, SiteHeld, SiteFailing, SiteCloned, SiteOffline, SiteUnknown, SiteEmpty, SitePending}
}

// PausedSites, in SiteQuery.States, selects the sites that were told to pause, whatever their state.
const PausedSites = "paused"

// The values of Site.Pause.
const (
	PauseRequested   = "requested" // the site has not reported since, and may still switch tags
	PauseConfirmed   = "confirmed"
	PauseUnsupported = "unsupported" // the site's version ignores the pause
)

// Site is the state of a site as its centre sees it.
type Site struct {
	Name string `json:"name"`
	SiteProfile
	State string `json:"state"`
	Why   string `json:"why,omitempty"`   // details of State, for people
	Pause string `json:"pause,omitempty"` // empty unless the site was told to pause
	// Serves names the versions of the last report and those that come next, such as "v1 → v2", for people.
	Serves string `json:"serves,omitempty"`
	// Trust is one of TrustStates, and TrustWhy explains any but TrustConfirmed.
	Trust    string `json:"trust,omitempty"`
	TrustWhy string `json:"trustWhy,omitempty"`
	// Complete says that the last report covers the current list, which is not empty. An offline
	// site can be complete.
	Complete bool   `json:"complete"`
	Images   int    `json:"images"`         // tags in the current list
	List     string `json:"list,omitempty"` // hash of the current list

	Token       string    `json:"token,omitempty"` // name of the reusable token that enrolled it
	MeshID      string    `json:"meshID,omitempty"`
	Enrolled    time.Time `json:"enrolled,omitzero"`
	LastContact time.Time `json:"lastContact,omitzero"`
	Reported    time.Time `json:"reported,omitzero"`
	ByInventory bool      `json:"byInventory,omitempty"` // the last report came in an inventory
	// Outdated says that Report proves nothing about the current list: it is about another, another has left
	// the centre since, or another machine has appeared under the site's name.
	Outdated bool `json:"outdated,omitempty"`
	// WithoutImage follows from the site's pins, list and rights. It can be set in any state, also in SiteComplete.
	WithoutImage TagsWithoutImage `json:"withoutImage,omitzero"`
	// Report is the last report. It names incomplete images, and has its cost, only in a SiteDetails.
	Report sitelist.Report `json:"report,omitzero"`
}

// SiteQuery holds the parameters of GET /flotilla/v1/sites.
type SiteQuery struct {
	SiteSelector
	States []string // empty means all
	After  string   // SiteList.Next of the previous page
	Limit  int      // zero means 100; at most 10,000
}

// SiteList is one page of sites, sorted by name.
type SiteList struct {
	Sites []Site `json:"sites"`
	Next  string `json:"next,omitempty"` // empty on the last page
	// Counts has the number of selected sites in each state, over all pages and regardless of States.
	Counts map[string]int `json:"counts"`
	// Paused counts those of them that were told to pause.
	Paused int `json:"paused,omitempty"`
	// Indirect is about the sites that follow the selected ones.
	Indirect IndirectSites `json:"indirect,omitzero"`
	// LastUpdates adds up the last update of each selected site, like Counts.
	LastUpdates LinkCost `json:"lastUpdates,omitzero"`
	// Silent names the members that did not answer. Sites that only they hear may seem offline or behind.
	Silent []string `json:"silent,omitempty"`
}

// SiteDetails is the response of GET /flotilla/v1/sites/NAME.
type SiteDetails struct {
	Site
	Pins   []SitePin        `json:"pins"`   // those that select the site
	Listed []sitelist.Image `json:"listed"` // its current list
	// LastUpdate is nil for a site that has not enrolled.
	LastUpdate *LinkCost `json:"lastUpdate,omitempty"`
	// UseUnknown says why the site may use images beside its list that Report.Use does not name.
	UseUnknown string `json:"useUnknown,omitempty"`
	// BlockedInUse has the images of Report.Use that are blocked, or have a blocked platform.
	BlockedInUse []sitelist.UsedImage `json:"blockedInUse,omitempty"`
	// Runs has the state of each listed REPO:TAG that has pods. RunsUnknown says why it is not known for any tag.
	Runs        map[string]RunState `json:"runs,omitempty"`
	RunsUnknown string              `json:"runsUnknown,omitempty"`
	// RunningBlocked is nil unless the site runs a blocked image.
	RunningBlocked *SiteRunningBlocked `json:"runningBlocked,omitempty"`
	// LastServed has the image that each listed REPO:TAG named at the last report, if that is known. It is
	// empty for a complete site.
	LastServed map[string]digest.Digest `json:"lastServed,omitempty"`
	// Versions has each listed REPO:TAG that is no attachment.
	Versions map[string]TagAtSite `json:"versions,omitempty"`
	// Sparse names the listed indexes of which the centre lacks images, so that the site lacks them too.
	Sparse []sitelist.Name `json:"sparse,omitempty"`
	Silent []string        `json:"silent,omitempty"`
}

// IsBlocked reports whether an image of Report.Use is blocked.
func (s SiteDetails) IsBlocked(image sitelist.UsedImage) bool {
	return slices.Contains(s.BlockedInUse, image)
}

// ImageAtSites is the response of GET /flotilla/v1/site-where.
type ImageAtSites struct {
	Repository string        `json:"repository"`
	Reference  string        `json:"reference"`
	Digest     digest.Digest `json:"digest"`
	Sites      int           `json:"sites"`            // selected
	Complete   int           `json:"complete"`         // known to serve the image, with its attachments
	Staged     int           `json:"staged,omitempty"` // not complete, but staged with the image
	Unlisted   int           `json:"unlisted"`         // whose list lacks the image, so that waiting does not help
	// RunCounts counts all selected sites again, by their pods. NotRunningAt has the first 100 of the complete sites that
	// are not known to run the image, sorted by name.
	RunCounts
	NotRunningAt []SiteRun `json:"notRunningAt,omitempty"`
	// Kind is like ImageDetails.Kind, and empty if the manifest is too large or deleted. Only KindImage can run.
	Kind string `json:"kind,omitempty"`
	// Blocked is true if sites count as Unlisted because the image is blocked.
	Blocked bool `json:"blocked,omitempty"`
	// TakenBack is true if a tag or a pin has returned from the image to an earlier one.
	TakenBack bool `json:"takenBack,omitempty"`
	// Indirect is about the sites that follow the selected ones.
	Indirect IndirectSites `json:"indirect,omitzero"`
	// Sparse is true if the centre lacks images of the index, so that a complete site lacks them too.
	Sparse bool `json:"sparse,omitempty"`
	// Lingering counts the sites where a tag may still name the image, against their list. LingeringAt
	// has the first 100, sorted by name.
	Lingering   int             `json:"lingering,omitempty"`
	LingeringAt []LingeringSite `json:"lingeringAt,omitempty"`
	// InUse counts the sites that run the image, or have lately served it, beside their lists. UseUnknown counts the other
	// sites whose list lacks it, and for which that cannot be ruled out. The lists have the first 100, sorted by name.
	InUse        int           `json:"inUse,omitempty"`
	InUseAt      []SiteUse     `json:"inUseAt,omitempty"`
	UseUnknown   int           `json:"useUnknown,omitempty"`
	UseUnknownAt []UnknownSite `json:"useUnknownAt,omitempty"`
	// Lacking has the first 100 of the sites that are not complete, sorted by name.
	Lacking []LackingSite `json:"lacking,omitempty"`
	Silent  []string      `json:"silent,omitempty"`
	// Rollout covers the sites that are not Unlisted.
	Rollout Rollout `json:"rollout,omitzero"`
	// Upstream is set for a mirrored tag if the request has the parameter recheck.
	Upstream UpstreamTag `json:"upstream,omitzero"`
}

// LackingSite says why a site is not known to serve an image.
type LackingSite struct {
	Name  string `json:"name"`
	State string `json:"state"`
	Why   string `json:"why,omitempty"`
	// LastServed is the image that the tag named at the site's last report, if that is known.
	LastServed digest.Digest `json:"lastServed,omitempty"`
	// Delta is set if the site waits for a delta of the image. Why says the same in words.
	Delta sitelist.DeltaProgress `json:"delta,omitzero"`
}

// SiteUse describes the use of one image, according to a site's last report.
type SiteUse struct {
	Name     string    `json:"name"`
	Reported time.Time `json:"reported"`
	Tagged   bool      `json:"tagged,omitempty"`  // a tag from the site's lists names the image
	Used     bool      `json:"used,omitempty"`    // it runs, or has lately been pulled or run, beside the site's list
	Running  bool      `json:"running,omitempty"` // it runs beside the site's list
}

// UnknownSite is a site that may serve or run images of which its centre does not know.
type UnknownSite struct {
	Name string `json:"name"`
	Why  string `json:"why"`
}

// LingeringSite is a site that has not confirmed that it has stopped serving an image.
type LingeringSite struct {
	Name  string `json:"name"`
	State string `json:"state"`
	// Tag is the tag that should no longer name the image. It is set only if the list has the image under another.
	Tag string `json:"tag,omitempty"`
	// WaitsFor says what must happen before the site follows its list, for people.
	WaitsFor string `json:"waitsFor,omitempty"`
	// Served is true if the last report shows the image, and false if it only cannot be ruled out.
	Served   bool      `json:"served"`
	Reported time.Time `json:"reported,omitzero"`
}

// SitePin is a rule that the selected sites hold the matching tags.
type SitePin struct {
	Site      string   `json:"site" yaml:"site"`                                    // pattern of site names
	Labels    []string `json:"labels,omitempty" yaml:"labels,flow,omitempty"`       // each KEY=VALUE; a site needs all
	Repo      string   `json:"repo" yaml:"repo,omitempty"`                          // see oci.Pattern
	Tag       string   `json:"tag,omitempty" yaml:"tag,omitempty"`                  // pattern or digest; empty means all tags
	Platforms []string `json:"platforms,omitempty" yaml:"platforms,flow,omitempty"` // empty means all
	// Newest, unless zero, selects only this many of the most recently pushed tags of each repository,
	// the highest version, and the highest without a suffix.
	Newest int `json:"newest,omitempty" yaml:"newest,omitempty"`
	// Together makes a site switch all tags of the pin at once, when it has all their images.
	Together bool `json:"together,omitempty" yaml:"together,omitempty"`
	// WaitForUnmetered, unless zero, is how long a site leaves the download of an image to an unmetered link.
	WaitForUnmetered time.Duration `json:"waitForUnmetered,omitempty" yaml:"waitForUnmetered,omitempty"`
	// Attachments are the kinds of attachment that travel, such as KindSignature, or only "none". Empty means all.
	Attachments []string `json:"attachments,omitempty" yaml:"attachments,flow,omitempty"`
	// List identifies the images in Names, which replace Repo and Tag.
	List  string   `json:"list,omitempty" yaml:"list,omitempty"`
	Names NameList `json:"names,omitempty" yaml:"names,omitempty"`
}

// Selector returns the sites that the pin is for.
func (p SitePin) Selector() SiteSelector { return SiteSelector{Site: p.Site, Labels: p.Labels} }

// String formats the fields that identify the pin like Pin.String, with the sites in place of the zone.
func (p SitePin) String() string { return p.toZonePin().String() }

// ListImages is like Pin.ListImages.
func (p SitePin) ListImages() []ImageName { return p.toZonePin().ListImages() }

func (p SitePin) toZonePin() Pin {
	return Pin{Zone: p.Selector().String(), Repo: p.Repo, Tag: p.Tag, Platform: strings.Join(p.Platforms, ","), List: p.List, Names: p.Names}
}

// Check validates the pin. It returns oci.ErrUnsupported for an invalid one.
func (p SitePin) Check() error {
	if p.Newest < 0 || p.Newest > sitelist.MaxImages {
		return oci.ErrUnsupported.Because("invalid number of newest tags %d: use 1 to %d, or 0 for all", p.Newest, sitelist.MaxImages)
	}
	if p.Newest > 0 && p.ListImages() != nil {
		return oci.ErrUnsupported.Because("only a pin with patterns can select the newest tags")
	}
	if wait := p.WaitForUnmetered; wait != 0 && (wait < sitelist.MinUnmeteredWait || wait > sitelist.MaxUnmeteredWait) {
		return oci.ErrUnsupported.Because("the wait for an unmetered link must be between 1m and 365d, or 0 for none")
	}
	kinds := []string{KindSignature, KindAttestation, KindSBOM, KindProvenance, KindOther}
	for _, kind := range p.Attachments {
		if !slices.Contains(kinds, kind) && (kind != "none" || len(p.Attachments) > 1) {
			return oci.ErrUnsupported.Because("invalid kind of attachment %.80q: use some of %s, or only none", kind, strings.Join(kinds, ", "))
		}
	}
	return cmp.Or(p.Selector().Check(), p.toZonePin().Check())
}

// SitePinList is the response of GET /flotilla/v1/site-pins.
type SitePinList struct {
	Pins []SitePin `json:"pins"`
}
