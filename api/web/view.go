package web

import (
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// View is the data of one page.
type View interface {
	templateName() string
}

// Frame is the data of the layout that all pages share.
type Frame struct {
	Title string // window title, shown before the host; empty on the home page
	Host  string // host and port that the client used, for example commands
	Node  string // name of the responding node
	Here  string // path of the navigation section that the page belongs to
	Query string // content of the search field
	Every int    // refresh interval in seconds; 0 disables refreshing

	LoginURL string // a login that returns to this page

	Refusal string // why the form that the client has just sent was refused

	Accounts  bool   // the registry has accounts
	Account   string // the client's account; empty if anonymous
	Admin     bool   // the client may see the mesh's settings
	HasTeams  bool   // the client may see teams and robots
	HasSites  bool   // the mesh has edge sites, and the client may see them
	HasBlocks bool   // an image is blocked, and the client may see the blocks
	HasScans  bool   // scanning is set up

	HasReleases bool // the mesh has edge sites, and the client has logged in or need not

	MayControlRollouts bool // the mesh has edge sites, and the client may pause, resume and recall
}

// Home is the home page, with the registry's health and instructions for using it.
type Home struct {
	Frame
	Plain   bool   // the client uses plain HTTP to a remote host
	NoPulls string // why this node cannot serve pulls; empty if it can
	NoPush  string // why this node cannot accept pushes; empty if it can
	Failing string // "pulls", "pushes" or both, if most recent ones fail on this node
	Mesh    *Mesh  // nil if the client may not see the mesh's status
	Latest  []Latest

	Releases  []admin.ReleaseGroup // each with only its current release
	Sites     *admin.SiteList      // with those that need attention; nil without Frame.HasSites, or if the survey has failed
	Indirect  admin.IndirectSites
	Withdrawn admin.WithdrawnAtSites

	RunningBlocked []admin.SiteRunningBlocked

	IsSite bool              // the mesh follows a centre, or its bundles
	Site   *admin.EdgeStatus // nil unless IsSite, and the client may see it
	// RefusesExample says that the page's example of a push would be denied, because its repository is mirrored.
	RefusesExample bool
}

// CountPausedSites prefers the survey to what this node knows. Mesh must not be nil.
func (h Home) CountPausedSites() int {
	if h.Sites != nil {
		return h.Sites.Paused
	}
	return h.Mesh.PausedSites
}

// IsQuorumLost reports whether the page shows the loss of the quorum, which is then the reason for NoPush.
func (h Home) IsQuorumLost() bool {
	return h.Mesh != nil && h.Mesh.Outage != nil && h.Mesh.Outage.IsQuorumLost
}

// Latest is a recently set tag, with the zones that hold its image.
type Latest struct {
	Repository, Tag string
	Set             time.Time
	By              string  // see Tag.By
	Places          []Place // one per zone; empty if unknown or hidden from the client
	IsBlocked       bool
}

// Zones returns the zones that hold at least part of the image, complete ones first.
func (l Latest) Zones() (some []Place) {
	for _, p := range l.Places {
		if p.Complete() {
			some = append(some, p)
		}
	}
	for _, p := range l.Places {
		if !p.Complete() && p.Blobs > 0 {
			some = append(some, p)
		}
	}
	return some
}

// Mesh is the status of the mesh as one node sees it.
type Mesh struct {
	Verdict Verdict

	Outage    *Outage  // nil if all members are up
	Notes     []Note   // problems first, then informational notes; without those that Outage tells
	Members   []Member // sorted by name
	Traffic   []Traffic
	ZoneRisks []ZoneRisk // sorted by name; empty in a mesh with one zone
	Running   string     // the summary of the running images; empty unless machines report them

	Bucket *admin.BucketStatus // nil if there is none; without its address

	SiteCounts  map[string]int // by admin.SiteStates; shown only with Frame.HasSites
	PausedSites int            // likewise

	HasHiddenNotes bool // see HideNotesForAuditors

	Transfers     []Transfer // running blob transfers, most remaining bytes first
	MoreTransfers int        // number of transfers omitted from Transfers
}

// Verdict is the health of the mesh, as the headline of flotilla status has it.
type Verdict struct {
	Text  string // "ok", "ok, but degraded" or "not ok"
	Wrong string // as Note.Wrong, for a title that no note provides; empty if Text is "ok"
}

// Outage is an admin.Outage in the sentences of a page.
type Outage struct {
	IsQuorumLost bool
	Cause        string
	Detail       string
	Effects      []Note
	NextSteps    []Step
	Wrong        string // as Note.Wrong; empty if one of Mesh.Notes is more serious
}

// Step is a sentence of advice. If it has a command, that completes Text.
type Step struct{ Text, Command string }

// ZoneRisk tells what the loss of one zone would cost. A nil number is unknown.
type ZoneRisk struct {
	Name          string
	IsDown        bool // no member of the zone is up
	PushesSurvive bool
	MayLosePushes bool
	OnlyHere      *int64 // blobs without a live copy in another zone
	OnlyHereSince time.Time
	LogLag        *uint64 // log entries
}

// DescribeLag returns LogLag as text.
func (z ZoneRisk) DescribeLag() string {
	switch {
	case z.LogLag == nil:
		return "unknown"
	case *z.LogLag == 0:
		return "current"
	}
	return admin.Pluralize(int64(*z.LogLag), "entry", "entries") + " behind"
}

// Note is a warning or hint for the operator.
type Note struct {
	Text  string
	Wrong string // the problem to fix, worded to follow "but"; empty for an informational note
	More  More

	IsForAuditors bool // it is about settings that other accounts cannot see
}

// HideNotesForAuditors removes the notes that only administrators and auditors get. The page says that there are some.
func (m *Mesh) HideNotesForAuditors() {
	all := len(m.Notes)
	m.Notes = slices.DeleteFunc(slices.Clone(m.Notes), func(n Note) bool { return n.IsForAuditors })
	m.HasHiddenNotes = len(m.Notes) < all
}

// More points to further details: a page with its link text, and a command.
type More struct{ Page, Name, Command string }

// Head returns the text up to and including the first colon, or all of it if there is none.
func (n Note) Head() string {
	if i := strings.Index(n.Text, ": "); i >= 0 {
		return n.Text[:i+1]
	}
	return n.Text
}

// Rest returns the text after Head.
func (n Note) Rest() string { return n.Text[len(n.Head()):] }

// Worst returns the most serious problem, or "" if there is none.
func (m Mesh) Worst() string {
	if m.Outage != nil && m.Outage.Wrong != "" {
		return m.Outage.Wrong
	}
	if len(m.Notes) > 0 && m.Notes[0].Wrong != "" {
		return m.Notes[0].Wrong
	}
	return m.Verdict.Wrong
}

// Member is one node of the mesh.
type Member struct {
	Name, Zone string
	Role       string // leader, voter, non-voter or joining
	State      string // "up", or why the node is out of service
	Up         bool
	Leads      bool
	Version    string // empty if the node did not report it
	Disk       int64  // size of the data disk in bytes; 0 if the node did not report it
	Used       int    // percentage of Disk in use
	Address    string
	Deltas     string // those that the node has yet to compute; empty if there are none
}

// Transfer is a running transfer of a blob between two nodes.
type Transfer struct {
	From, FromZone, To, ToZone string
	Received, Size             int64
	Rate                       int64  // bytes per second
	Repair                     bool   // it began as a background copy within the mesh
	Background                 bool   // no client waits now
	Delta                      string // the progress of its delta, if any
}

// Up returns how many members are up.
func (m Mesh) Up() (n int) {
	for _, one := range m.Members {
		if one.Up {
			n++
		}
	}
	return n
}

// Zones returns how many zones the members are in.
func (m Mesh) Zones() int {
	zones := map[string]bool{}
	for _, one := range m.Members {
		zones[one.Zone] = true
	}
	return len(zones)
}

// Images is one page of the repository list.
type Images struct {
	Frame
	Repositories []Listed
	More         bool // another page by name follows

	Order     Order
	Next      string  // URL of the next page in any other order; empty on the last page
	Searched  string  // the name, pattern or digest that was found in Query
	IsPattern bool    // Searched is a pattern
	IsDigest  bool    // Searched is a digest
	Matches   []Match // where that digest is, or the tag in Query

	OmitsMatches bool // the search for the digest has ended early
}

// Listed is a row of the repository list, with the most recently set tag.
type Listed struct {
	Name   string
	Tags   int
	Newest Tag // zero if the repository has no tags
}

// Last returns the name of the last repository, after which the next page starts.
func (i Images) Last() string {
	if len(i.Repositories) == 0 {
		return ""
	}
	return i.Repositories[len(i.Repositories)-1].Name
}

// Tag describes a tag and the image that it points to.
type Tag struct {
	Name      string
	Digest    string
	Size      int64 // 0 if unknown
	Platforms []string
	Set       time.Time // when the tag was set; zero if unknown
	By        string    // account that set the tag; empty if unknown or hidden from the client
	Kind      string    // see admin.TagInfo.Kind
	IsSigned  bool      // a signature is attached; nobody has verified it
	IsBlocked bool
	Findings  *admin.FindingSummary // see admin.TagInfo.Findings
}

// Repository is one page of a repository's tags.
type Repository struct {
	Frame
	Space  admin.RepositorySpace
	Name   string
	Filter string   // substring that the listed tags must contain
	Tags   []Tag    // in the order of Order
	Total  int      // number of tags that match Filter
	More   string   // query string of the next page; empty on the last page
	Gone   *Change  // the tag deletion that redirected to this page, if any
	Undo   []Change // other tag deletions that can be undone, newest first

	Order     Order
	ShowsAll  bool // the tags of attachments are listed too
	HasHidden bool // tags of attachments were left out

	Deleted     []admin.UndeletedImage // images that can be brought back, the latest deletion first
	MayUndelete bool
	IsDeleted   bool // the repository has nothing but Deleted

	OmitsDeletions bool // Undo or Deleted may lack older deletions

	Reasons  TagReasons // empty unless a retention rule matches the repository
	ScanNote string     // the age of the oldest database with which one of Tags was scanned
}

// Platforms reports whether any listed tag has platforms to show.
func (r Repository) Platforms() bool {
	return slices.ContainsFunc(r.Tags, func(t Tag) bool { return len(t.Platforms) > 0 })
}

// listTagsOfSameImage returns the names of the first few other tags that name the image of tag.
func listTagsOfSameImage(tags []Tag, tag Tag) (names []string) {
	const maxNames = 3
	for _, other := range tags {
		if other.Digest == tag.Digest && other.Name != tag.Name {
			names = append(names, other.Name)
		}
	}
	if len(names) > maxNames {
		return append(names[:maxNames], "more")
	}
	return names
}

// Activity is one page of the tag history.
type Activity struct {
	Frame
	Filter string
	Days   []Day
	More   string // URL of the next page; empty on the last page
}

// Day groups the changes of one day.
type Day struct {
	Date    time.Time
	Changes []Change // newest first
}

// Change is a history entry for a tag or a deleted image.
type Change struct {
	Time       time.Time
	By         string // see Tag.By
	Kind       string // "set", "moved", "removed", "deleted" or "blob-deleted", as in the admin API
	Repository string
	Tags       []string // the changed tag, or the first few tags of a deleted image
	MoreTags   int      // number of tags omitted from Tags
	Digest     string   // the tag's new target; empty if it has none
	Before     string   // the tag's previous target, or the deleted image
	MayUndo    bool     // the client may point the tag back at Before

	Version, BeforeVersion string // the version tags of Digest and Before, if they have one

	UndoURL     string // in place of MayUndo, the preview that undoes the move with its transaction or release
	MayUndelete bool   // Before is deleted, and the client may bring it back
	IsCopy      bool   // the tag was mirrored, restored or put back, not pushed
	IsPutBack   bool   // the copy is known to undo a deletion
	PartOf      string // the deleted image that Before is a platform or an attachment of
}

// Tag returns the first of the change's tags, or "" if it has none.
func (c Change) Tag() string {
	if len(c.Tags) == 0 {
		return ""
	}
	return c.Tags[0]
}

// Image is the page of one image, with its parts and the zones that hold them.
type Image struct {
	Frame
	Name       string // repository name
	Tag        string // empty if the image was requested by digest
	Digest     string
	Stale      string // maximum age of the data, set if the node cannot reach the mesh
	Tags       []string
	Set        time.Time // when the tag was set; zero if unknown
	By         string    // see Tag.By
	MayDelete  bool      // the client may delete the tag
	DeleteRisk string    // why a deleted tag could not be put back
	MayTag     bool      // the client may be able to tag the image, here or in another repository
	Places     []Place   // one per zone
	Parts      []Part
	More       bool     // Parts is incomplete
	Happened   []Change // history of the tag, newest first
	MayFetch   bool     // the client may prefetch the image to a zone
	Fetching   string   // zone for which a prefetch was just requested, if any
	Silent     []string // nodes that did not respond

	Absent []string // platforms that the index lists and the mesh lacks

	MoreTags, MoreAbsent int  // omitted from Tags and Absent
	HasOlderChanges      bool // than those in Happened

	TagRetention *admin.TagRetention // nil unless a retention rule matches the repository

	IsTakenBack bool // a tag or a pin has returned from the image to an earlier one

	Details         admin.ImageDetails
	ExpandsFindings bool // the client has asked for the long list of Details.Findings

	Sites        admin.ImageAtSites // zero without Frame.HasSites
	SitesProblem string             // why Sites is not known
	PinnedFor    []string           // the text of each admin.SiteSelector whose pin selects the image
}

// Place reports how much of an image one zone holds.
type Place struct {
	Zone           string
	Missing, Total int64  // bytes
	Blobs, Of      int    // blobs that the zone holds, and all blobs of the image
	Unsure         bool   // some of the zone's nodes did not respond, so it may hold more
	Why            string // what delays the missing bytes, if known
}

// Complete reports whether the zone holds the whole image.
func (p Place) Complete() bool { return p.Blobs == p.Of }

// Percent returns the share of the image that the zone holds. It never rounds a partial image to 0
// or 100.
func (p Place) Percent() int64 {
	switch {
	case p.Complete():
		return 100
	case p.Blobs == 0 && p.Missing >= p.Total, p.Total <= 0:
		return 0
	}
	return min(max((p.Total-p.Missing)*100/p.Total, 1), 99)
}

// Part is one manifest or blob of an image.
type Part struct {
	Kind, Platform string
	Digest         string
	Size           int64
	Everywhere     bool   // the part is stored in the metadata, so every node has it
	InBucket       bool   // the part can be read from the mesh's bucket
	Lost           string // why no node has the part; empty if it is stored
	Copies         []int  // number of copies in each zone, in the order of Image.Places
}

// Pins is the page of pinned images.
type Pins struct {
	Frame
	Pins     []Pin
	SitePins []admin.SitePin
	Unheld   []admin.UnheldImage
	Silent   []string // nodes that did not respond
	Stale    bool     // the node cannot reach the mesh, so the data may be outdated
}

// Pin is one pin and its progress.
type Pin struct {
	Zone, Repositories, Tags string // Repositories and Tags are patterns; empty Tags covers all images
	Images, Size             int64
	Complete                 bool
	Missing                  int64         // bytes
	Left                     time.Duration // estimated time until the missing bytes arrive; 0 if unknown
	Why                      string        // why the pin is incomplete, or why its state is unknown
}

// Upstreams is the page of mirrored registries and their syncs.
type Upstreams struct {
	Frame
	Upstreams []Upstream
	Waiting   []WaitingTag
	Syncs     []Sync
}

// Sync is a scheduled copy of images.
type Sync struct {
	Repositories    string   // repository pattern, including the upstream's host
	Tags, Platforms []string // tag patterns and platform names; an empty list means all
	State           string
	Trouble         bool   // State needs attention
	Why             string // explanation of State
	Done, Of        int    // tags processed, and all matching tags
	Failures        []string
	Succeeded, Next time.Time
}

// Upstream is a mirrored registry.
type Upstream struct {
	Host, URL   string
	Coordinator string // node that queries the upstream for the whole mesh
	State       string // such as "reachable" or "offline"
	Trouble     bool   // State needs attention
	Answer      string // the latest response, if it was an error
	At          time.Time
	PullsLeft   string // remaining rate limit; empty if the upstream reports none
	Today       int64  // bytes downloaded today
}

// Access is the page of accounts and the access policy.
type Access struct {
	Frame
	IsOpen    bool // there are no accounts, and every client may do everything
	All       []Account
	Blocked   []admin.BlockedName
	Rules     []Rule
	Anonymous []string // patterns of the repositories that anonymous clients may pull
	Immutable []Immutable
	Who, What string // the account and repository entered in the permission check form
	Answer    *Answer
	Logins    ExternalLogins
}

// ExternalLogins has the issuers of single sign-on, of workloads' tokens and of the token server. Each may be empty.
type ExternalLogins struct {
	Provider    string
	Trusted     []string
	TokenServer string
}

// Account is a user or robot account.
type Account struct {
	Name, Kind    string
	Admin, Broken bool
	Blocked       bool
	Expires       time.Time // zero means never
	LastUsed      time.Time // the day; zero if no use is recorded
	Groups        string    // separated by commas
}

// Rule is one rule of the access policy.
type Rule struct {
	Number                   int // position in the policy, starting at 1
	Who, Repositories, Allow []string
	Decides                  bool // this rule determined Access.Answer
}

// Immutable is a rule for tags that can be neither moved nor deleted.
type Immutable struct{ Repositories, Tags, Except []string }

// Answer is the result of a permission check: the allowed actions and the reason.
type Answer struct {
	Allow   []string
	Why     string // why the check failed; empty if there are Actions
	Actions []admin.ActionDecision
}

// IsDecidedBy reports whether a rule decides any action. team is empty for a rule of the access policy.
// a may be nil.
func (a *Answer) IsDecidedBy(team string, number int) bool {
	return a != nil && slices.ContainsFunc(a.Actions, func(d admin.ActionDecision) bool { return d.Team == team && d.Rule == number })
}

// Login is the login page.
type Login struct {
	Frame
	Plain bool   // the client uses plain HTTP to a remote host
	To    string // path to redirect to after the login
	Wrong string // error from the previous attempt, if any
	Name  string // account name from the previous attempt

	Provider     string // host of the identity provider; empty without single sign-on
	ProviderLink string // starts a login there
}

// Failure is the error page.
type Failure struct {
	Frame
	Status     string // HTTP status text
	Message    string
	Request    string // request ID, for finding the request in the node's log
	Repository string // repository of the requested image, if the request named one
	Search     string // text to search for, if the repository does not exist
}

func (Home) templateName() string       { return "home" }
func (Images) templateName() string     { return "images" }
func (Repository) templateName() string { return "repository" }
func (Image) templateName() string      { return "image" }
func (Pins) templateName() string       { return "pins" }
func (Activity) templateName() string   { return "activity" }
func (Upstreams) templateName() string  { return "upstreams" }
func (Access) templateName() string     { return "access" }
func (Login) templateName() string      { return "login" }
func (Failure) templateName() string    { return "failure" }
