package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// Scanning is the setting that says where the result of "flotilla scan" is, and whose result counts.
type Scanning struct {
	Robot      string        `json:"robot" yaml:"robot"`
	Repository string        `json:"repository" yaml:"repository,omitempty"` // default: scans
	WarnAfter  time.Duration `json:"warnAfter" yaml:"warnAfter,omitempty"`   // age of the result or its database; default: 3 days
}

// ScanTargets is the response of GET /flotilla/v1/scan-targets.
type ScanTargets struct {
	Scanning Scanning `json:"scanning"`
	// Result is the manifest of the last result that the robot has tagged, if the mesh has one.
	Result  digest.Digest `json:"result,omitempty"`
	Targets []ScanTarget  `json:"targets"` // sorted by repository and digest
	// Absent has the images that are in use although the mesh no longer holds them. Each may be an index. A scan keeps
	// the earlier findings of these and of their platforms.
	Absent []ScanTarget `json:"absent,omitempty"`
	// Partial is set if silent members or sites may use further images.
	Partial bool `json:"partial,omitempty"`
	// Open is set if the mesh has no accounts, and so accepts anyone's result.
	Open bool `json:"open,omitempty"`
	// Refusal says why the mesh would not store a result from this client, if that can be foreseen.
	Refusal string `json:"refusal,omitempty"`
}

// ScanTarget is the manifest of one platform of an image.
type ScanTarget struct {
	Repository string          `json:"repository"`
	Digest     digest.Digest   `json:"digest"`
	Platform   string          `json:"platform,omitempty"` // empty unless an index names it
	Indexes    []digest.Digest `json:"indexes,omitempty"`  // that list the manifest; the result keeps them for after their deletion
	Tags       []string        `json:"tags,omitempty"`     // some tags of the manifest or its indexes
}

// ScanState says how far the findings of an image are known.
type ScanState string

// The states of an image, from the best known to the least. Only with ScanComplete does a lack of findings mean anything.
const (
	ScanComplete ScanState = "scanned"
	ScanEmpty    ScanState = "empty"  // the scanner recognised no packages, or could not judge all; see ScanGap
	ScanFailed   ScanState = "failed" // any findings are those of an earlier scan
	ScanMissing  ScanState = "not scanned"
)

// ScanGap says why an image is ScanEmpty. It is "" if the scanner saw no packages, or has no advisories for the OS release.
type ScanGap string

// The reasons for which a scanner cannot judge all of an image.
const (
	GapEndOfLife       ScanGap = "end-of-life"      // the OS release gets no new advisories
	GapUnsupportedOS   ScanGap = "unsupported-os"   // scanners know only Linux
	GapUnknownCoverage ScanGap = "unknown-coverage" // the scanner did not tell whether it has advisories for the OS release
	GapSkippedPackages ScanGap = "skipped-packages" // the scanner listed packages that it did not compare with its database
)

// SeverityCounts counts findings.
type SeverityCounts struct {
	Critical int `json:"critical"`
	High     int `json:"high"`
	Medium   int `json:"medium"`
	Low      int `json:"low"`
	Unknown  int `json:"unknown"`
}

// Total returns the number of findings.
func (c SeverityCounts) Total() int { return c.Critical + c.High + c.Medium + c.Low + c.Unknown }

// FindingSummary sums up the scan of one image. For an index it has the least known state and the oldest dates of
// the platforms, and counts each finding of any platform once.
type FindingSummary struct {
	State    ScanState      `json:"state"`
	Gap      ScanGap        `json:"gap,omitempty"`
	Counts   SeverityCounts `json:"counts"`
	Fixable  int            `json:"fixable"`           // findings with a fixed version
	Scanned  time.Time      `json:"scanned,omitzero"`  // when the findings were made
	Database time.Time      `json:"database,omitzero"` // when the database of that scan was built
}

// Finding is a vulnerability in one version of a package. All its texts come from a scanner.
type Finding struct {
	ID       string   `json:"id"`
	Aliases  []string `json:"aliases,omitempty"`
	Severity string   `json:"severity"` // critical, high, medium, low or unknown
	Package  string   `json:"package"`
	Version  string   `json:"version,omitempty"`
	Source   string   `json:"source,omitempty"` // the package from which Package was built, if that has another name
	FixedIn  string   `json:"fixedIn,omitempty"`
	Title    string   `json:"title,omitempty"`
}

// PlatformFindings is the scan of one platform's manifest.
type PlatformFindings struct {
	Digest   digest.Digest  `json:"digest"`
	Platform string         `json:"platform,omitempty"`
	OS       string         `json:"os,omitempty"`    // as the scanner detected it
	Error    string         `json:"error,omitempty"` // why the last scan failed
	Summary  FindingSummary `json:"summary"`
	Findings []Finding      `json:"findings,omitempty"` // the most severe first
}

// ScanInfo describes the result on which an answer rests.
type ScanInfo struct {
	Scanner  string    `json:"scanner,omitempty"`
	Finished time.Time `json:"finished,omitzero"`
	Database time.Time `json:"database,omitzero"` // when the database of the latest scan was built
	Old      bool      `json:"old,omitempty"`     // one of the two dates is older than Scanning.WarnAfter
	// Problem says why there is no usable result. No image then counts as scanned.
	Problem string `json:"problem,omitempty"`
}

// ImageFindings has the findings of an image, for each of its platforms.
type ImageFindings struct {
	Scan      ScanInfo           `json:"scan"`
	Summary   FindingSummary     `json:"summary"`
	Platforms []PlatformFindings `json:"platforms"`
}

// VulnerabilityQuery has the parameters of GET /flotilla/v1/vulnerabilities.
type VulnerabilityQuery struct {
	// Search is an ID, an alias or a part of the name of a package or its source with an optional @VERSION, in any letter case.
	// Without it, the answer has all images, and only counts their findings.
	Search    string
	AllPlaces bool   // name every place, and not only the first few of each kind
	After     string // Vulnerabilities.Next of the previous page
}

// Vulnerabilities is the response of GET /flotilla/v1/vulnerabilities.
type Vulnerabilities struct {
	Scan    ScanInfo          `json:"scan"`
	Images  []VulnerableImage `json:"images"` // those with the most severe findings first
	Total   int               `json:"total"`  // images on all pages
	Unknown ScanUnknowns      `json:"unknown"`
	Next    string            `json:"next,omitempty"` // set if a further page has more images
}

// VulnerableImage is one platform of an image. Its summary counts all findings, but it lists only those that match the search.
type VulnerableImage struct {
	Repository string `json:"repository"`
	PlatformFindings
	Indexes []digest.Digest `json:"indexes,omitempty"`
	Tags    []string        `json:"tags,omitempty"` // some tags of the manifest or its indexes
	Deleted bool            `json:"deleted,omitempty"`
	Blocked bool            `json:"blocked,omitempty"`
	Places  ImagePlaces     `json:"places"`
}

// ImagePlaces says where an image is. Sites include those without a link.
type ImagePlaces struct {
	PinnedIn Places `json:"pinnedIn,omitzero"` // zones
	RunsIn   Places `json:"runsIn,omitzero"`   // clusters that report to this mesh
	RunsOn   Places `json:"runsOn,omitzero"`   // the machines of those clusters
	ServedAt Places `json:"servedAt,omitzero"` // sites where a tag names the image
	RunsAt   Places `json:"runsAt,omitzero"`   // sites that run it beside their lists
	UsedAt   Places `json:"usedAt,omitzero"`   // other sites that have lately pulled or run it beside their lists
	// MayBeServedAt has further sites that may pull the repository, and whose tags the centre does not know.
	MayBeServedAt Places `json:"mayBeServedAt,omitzero"`
}

// Places counts places of one kind, and names some or all of them, in order. Only administrators and auditors get the names of sites.
type Places struct {
	Count int      `json:"count"`
	Names []string `json:"names,omitempty"`
}

// ScanUnknowns says what an answer may lack, as far as the caller may see it.
type ScanUnknowns struct {
	// These count images in use by their ScanState. A query without a search lists them.
	NotScanned int `json:"notScanned"`
	Failed     int `json:"failed"`
	Empty      int `json:"empty"`
	Outdated   int `json:"outdated"` // scanned with an older database than ScanInfo.Database
	// OldFormat counts the images whose scan by an earlier flotilla kept no source packages and no ScanGap.
	OldFormat int `json:"oldFormat,omitempty"`

	// These count those of Empty that have a ScanGap.
	EndOfLife       int `json:"endOfLife,omitempty"`
	UnsupportedOS   int `json:"unsupportedOS,omitempty"`
	UnknownCoverage int `json:"unknownCoverage,omitempty"`
	SkippedPackages int `json:"skippedPackages,omitempty"`

	// Unfetched counts the platforms of images in use that the mesh has never fetched. No query lists them.
	Unfetched int `json:"unfetched"`

	Outside   int           `json:"outside"`  // running images that do not come from the mesh
	Machines  int           `json:"machines"` // that have not reported
	Members   Places        `json:"members"`  // that have not said what their machines run
	SiteCount int           `json:"siteCount"`
	Sites     []UnknownSite `json:"sites,omitempty"` // the first few, unless the query has AllPlaces; only for administrators and auditors
	// PlacesHidden is set if the caller may not see all sites, machines and pins.
	PlacesHidden bool `json:"placesHidden,omitempty"`
	// ImagesHidden is set if the mesh has images whose findings the caller may not read, whatever the search.
	ImagesHidden bool `json:"imagesHidden,omitempty"`
}
