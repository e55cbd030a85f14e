package admin

import "time"

// MonthLayout is the form of a month, such as 2027-03.
const MonthLayout = "2006-01"

// The values of LogbookSite.Condition.
const (
	LogbookRemoved     = "removed"     // the site no longer exists
	LogbookUnsupported = "unsupported" // the site runs a version that keeps no logbook
	LogbookUpgrading   = "upgrading"   // the centre stores no entries until all its members are upgraded
	LogbookEmpty       = "empty"       // no entry has arrived
	LogbookUnlinked    = "unlinked"    // the site has no link, and its entries arrive in inventories
)

// The values of LogbookEntry.Subject.
const (
	LogbookTags = "tags"
	LogbookPods = "pods"
)

// The values of LogbookEntry.State, SiteAtTime.Served and SiteAtTime.Ran.
const (
	LogbookServed  = "served"
	LogbookRan     = "ran"     // a container was ready
	LogbookUnready = "unready" // there were containers, and none was ready
	LogbookYes     = "yes"
	LogbookNo      = "no"
	LogbookUnknown = "unknown"
)

// LogbookSite names a site, and says how far its logbook reaches at the centre.
type LogbookSite struct {
	Site       string    `json:"site"`
	KnownUntil time.Time `json:"knownUntil,omitzero"`
	Condition  string    `json:"condition,omitempty"` // empty for a site that sends its entries once a day
}

// DescribeCondition returns Condition for people.
func (s LogbookSite) DescribeCondition() string {
	switch s.Condition {
	case LogbookRemoved:
		return "the site was removed"
	case LogbookUnsupported:
		return "the site keeps no logbook: upgrade it to 0.11.0 or later"
	case LogbookUpgrading:
		return "the centre stores logbooks once all its nodes are upgraded"
	case LogbookEmpty:
		return "the site has sent no logbook yet"
	case LogbookUnlinked:
		return "the site has no link"
	}
	return s.Condition
}

// LinkUsage is the bytes that a site has exchanged with its centre on one kind of link, in both directions.
type LinkUsage struct {
	Bytes int64 `json:"bytes"` // the sum of the next three
	Pins  int64 `json:"pins"`
	Pulls int64 `json:"pulls"` // for clients, of what the site did not have
	Polls int64 `json:"polls"` // with lists and reports
	// Repositories has the parts of Pins that are layers. The rest is headers, manifests, bytes that were under way when a
	// download stopped, and repositories that the logbook had no room for.
	Repositories map[string]int64 `json:"repositories,omitempty"`
}

// UsageQuery holds the parameters of GET /flotilla/v1/site-usage.
type UsageQuery struct {
	SiteSelector
	Month string // in MonthLayout; empty means the current one
	After string // UsageReport.Next
}

// UsageReport is the response of GET /flotilla/v1/site-usage.
type UsageReport struct {
	Month string      `json:"month"`
	Sites []SiteUsage `json:"sites"`
	Next  string      `json:"next,omitempty"`
}

// SiteUsage adds up the known days of a month, which are dates in the site's time zone.
type SiteUsage struct {
	LogbookSite
	KnownDays   int `json:"knownDays"`
	UnknownDays int `json:"unknownDays"` // up to today
	// Metered and Unmetered are nil if no day is known.
	Metered   *LinkUsage `json:"metered,omitempty"`
	Unmetered *LinkUsage `json:"unmetered,omitempty"`
}

// UsageDay is the traffic of one date in the site's time zone.
type UsageDay struct {
	Date      string    `json:"date"`
	Metered   LinkUsage `json:"metered"`
	Unmetered LinkUsage `json:"unmetered"`
}

// SiteLog is the response of GET /flotilla/v1/site-log.
type SiteLog struct {
	LogbookSite
	Entries []LogbookEntry `json:"entries"` // newest first
	Days    []UsageDay     `json:"days"`    // oldest first; the others are unknown
}

// LogbookEntry is a time in which a site served a tag or ran an image. An entry without a repository is a gap, which may
// lie within other entries. One without an image stands for entries of its repository that were not kept.
type LogbookEntry struct {
	From       time.Time `json:"from"`
	Until      time.Time `json:"until"`
	Subject    string    `json:"subject"`
	State      string    `json:"state"`
	Repository string    `json:"repository,omitempty"`
	Tag        string    `json:"tag,omitempty"`
	Image      string    `json:"image,omitempty"` // the first 12 digits of its digest
	// BySiteClock says that the site did not know the centre's time.
	BySiteClock bool `json:"bySiteClock,omitempty"`
}

// DescribeSubject returns what e is about, for people.
func (e LogbookEntry) DescribeSubject() string {
	switch {
	case e.Repository == "":
		return "all " + e.Subject
	case e.Tag != "":
		return e.Repository + ":" + e.Tag
	case e.Image == "":
		return e.Subject + " of " + e.Repository
	}
	return e.Repository
}

// ImageAtTimeQuery holds the parameters of GET /flotilla/v1/site-history.
type ImageAtTimeQuery struct {
	SiteSelector
	Repository string
	// Reference is a digest with at least 12 digits, or a tag, which stands for the image that it names at the centre now.
	Reference string
	Time      time.Time
	After     string // ImageAtTime.Next
}

// ImageAtTime is the response of GET /flotilla/v1/site-history.
type ImageAtTime struct {
	Repository string       `json:"repository"`
	Image      string       `json:"image"` // as in LogbookEntry
	Time       time.Time    `json:"time"`
	Sites      []SiteAtTime `json:"sites"`
	Next       string       `json:"next,omitempty"`
}

// SiteAtTime is what the logbook of a site says about an image at one time.
type SiteAtTime struct {
	LogbookSite
	Served string `json:"served"` // under a pinned tag: yes, no or unknown
	Ran    string `json:"ran"`    // yes, unready, no or unknown; always unknown without an agent
	// Tags has the first of the repository's pinned tags that the site is known to have served, and MoreTags counts the rest.
	Tags        []ServedTag `json:"tags,omitempty"`
	MoreTags    int         `json:"moreTags,omitempty"`
	BySiteClock bool        `json:"bySiteClock,omitempty"`
}

// ServedTag is a tag with the image that it named at a site.
type ServedTag struct {
	Tag   string `json:"tag"`
	Image string `json:"image"`
}
