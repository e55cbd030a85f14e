package sitelist

import "time"

// Paths of the routes that sites call.
const (
	// EnrolPath takes an EnrolRequest with POST and without credentials, and returns an
	// EnrolResponse. An invalid token gets 403, and a name that another machine has enrolled 409.
	EnrolPath = "/flotilla/v1/edge/enrol"
	// ListPath answers GET with 204 if the site's list still has the hash HaveParameter after
	// WaitParameter, and otherwise with a List, in gzip if the request accepts that. A node that
	// shuts down answers 204 early. A removed site gets 401, and a busy node answers 429 or 503.
	ListPath = "/flotilla/v1/edge/list"
	// ReportPath takes a Report with PUT, and returns 204, or a ReportResponse if the node lacks the images of Report.Use.
	ReportPath = "/flotilla/v1/edge/report"
	// ManifestsPath takes a ManifestsRequest with POST, and returns a ManifestsResponse, in gzip if the request accepts
	// that. It changes nothing. Version 0.10.0 answers 404.
	ManifestsPath = "/flotilla/v1/edge/manifests"
)

// Query parameters of ListPath. All are optional.
const (
	HaveParameter = "have" // hash of the newest list that the site has
	WaitParameter = "wait" // a duration such as 50s; the centre shortens it to MaxWait
	// DirectivesParameter is the hash of the site's directives. With it, other directives end the poll too.
	DirectivesParameter = "directives"
	// LinkRulesParameter is List.HashLinkRules of the site's list. With it, other link rules end the poll too.
	LinkRulesParameter = "link"
)

// HeaderTableSize limits the request headers that a site makes its centre remember with HTTP/2, in bytes. It
// holds those of a poll and a report. A larger table would fill with old hashes, for each of thousands of sites.
const HeaderTableSize = 1 << 10

// Intervals of polls and reports.
const (
	DefaultWait = 50 * time.Second // below the 60 s after which most proxies cut a silent request
	MaxWait     = 5 * time.Minute

	MinReportInterval     = 10 * time.Second // between reports of changes
	CopyingReportInterval = time.Minute
	IdleReportInterval    = time.Hour
)
