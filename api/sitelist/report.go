package sitelist

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Limits of a Report; see Report.Trim.
const (
	MaxReportBytes  = 16 << 10
	MaxMessageBytes = 300
)

// Reason says why a site, or one image at a site, is not complete. It is empty while copying makes
// progress. A centre shows reasons that it does not know as they are.
type Reason string

// The reasons that sites report.
const (
	ReasonWindow          Reason = "window"            // the time window is closed
	ReasonBudget          Reason = "budget"            // the budget of the day or month is used up
	ReasonMetered         Reason = "metered"           // the image waits for an unmetered link
	ReasonDiskFull        Reason = "disk_full"         // the images do not fit
	ReasonMissingAtCentre Reason = "missing_at_centre" // the centre lists content that it cannot serve
	ReasonHeld            Reason = "held"              // the list waits for `flotilla edge resume`
	ReasonStaged          Reason = "staged"            // all is copied, and only a pause keeps tags from switching
	ReasonBlocked         Reason = "blocked"           // the list names a blocked image
	ReasonError           Reason = "error"             // any other failure; Message has the cause
)

// IsLimit reports whether a rule for the link postpones a download, which then continues by itself.
func (r Reason) IsLimit() bool { return r == ReasonWindow || r == ReasonBudget || r == ReasonMetered }

// Report is the state of a site. The site is complete if Complete equals the hash of the centre's
// current list for it.
type Report struct {
	// Instance is random for each start of the reporting process, and Node is that process's ID in the
	// site's mesh. Instances of one node that alternate reveal a cloned data directory.
	Instance string `json:"instance"`
	Node     string `json:"node,omitempty"`
	// Uptime is how long Instance has run. Instances of one node whose lives overlap are clones too.
	Uptime  time.Duration `json:"uptime,omitempty"`
	Version string        `json:"version,omitempty"` // of flotilla
	// Complete is the hash of the last list that the site applied in full, and Current that of the
	// newest list that it has. Either is empty if there is none.
	Complete string `json:"complete,omitempty"`
	Current  string `json:"current,omitempty"`
	// Incomplete lists the tags of Current that the site does not serve yet as listed, including
	// those that only wait for their group. IncompleteCount also counts those that Trim dropped.
	Incomplete      []IncompleteImage `json:"incomplete,omitempty"`
	IncompleteCount int               `json:"incompleteCount,omitempty"`
	MissingBytes    int64             `json:"missingBytes,omitempty"` // of all incomplete images
	BytesToday      int64             `json:"bytesToday,omitempty"`   // what counts against the budget
	Disk            Disk              `json:"disk,omitzero"`
	Reason          Reason            `json:"reason,omitempty"`
	Message         string            `json:"message,omitempty"` // details of Reason, for people
	// Delta is the one that says most about the site's wait, among those of all incomplete images.
	Delta DeltaProgress `json:"delta,omitzero"`
	// RecallCount counts the incomplete tags that replace a blocked image, or switch together with one that does.
	RecallCount int `json:"recallCount,omitempty"`
	// Grace is the Grace.Period of Current. It is nil if the site does not report it.
	Grace *time.Duration `json:"grace,omitempty"`
	// DeletedThrough is the last Grace.DeletedThrough that the site has accepted. It is nil if the site does not
	// report it.
	DeletedThrough *uint64 `json:"deletedThrough,omitempty"`
	// Leaving has the first MaxLeaving of the LeavingCount tags that the site serves beside its list.
	Leaving      []LeavingTag `json:"leaving,omitempty"`
	LeavingCount int          `json:"leavingCount,omitempty"`
	// Identity is the hash of the last Identity that the site has tried to use, and IdentityProblem why that failed.
	Identity        string `json:"identity,omitempty"`
	IdentityProblem string `json:"identityProblem,omitempty"`
	// Paused confirms that the site obeys the pause in Current.
	Paused bool `json:"paused,omitempty"`
	// Directives is the hash of the directives that the site enforces, or empty if it reports none.
	Directives string `json:"directives,omitempty"`
	// Blocks has the marks of the newest blocks among them. Each also confirms the centre's earlier blocks.
	Blocks []string `json:"blocks,omitempty"`
	// LostBlocks has the oldest of the blocks that the site keeps because its centre lacks them without having
	// removed them, as after a restore. They have no parts.
	LostBlocks []Block `json:"lostBlocks,omitempty"`
	// Selective says that the site obeys Image.Attachments.
	Selective bool `json:"selective,omitempty"`
	// LinkRules says that the site obeys List.Waits and Settings.MonthlyBudget.
	LinkRules bool `json:"linkRules,omitempty"`
	// BytesThisMonth is what counts against Settings.MonthlyBudget. It is zero without one.
	BytesThisMonth int64 `json:"bytesThisMonth,omitempty"`
	// Running is zero unless machines report to the site. RunningProblems names the first few images and machines that
	// need attention, for people.
	Running         RunningSummary `json:"running,omitzero"`
	RunningProblems []string       `json:"runningProblems,omitempty"`
	Use             Use            `json:"use,omitzero"`
	// RunsHash stands for the site's Runs. It is empty unless machines report to the site. A report has
	// the Runs themselves only after a change, and when the centre has asked for them with a ReportResponse.
	RunsHash string `json:"runsHash,omitempty"`
	Runs     *Runs  `json:"runs,omitempty"`
	// RunDetails is not part of Runs, because sites share those.
	RunDetails RunDetails `json:"runDetails,omitzero"`
	// OwnSites is zero unless other sites follow this one.
	OwnSites OwnSites `json:"ownSites,omitzero"`
	// CostID changes with the site's Cost, and is empty if it reports none. A report has the Cost itself only after
	// a change, and when the centre has asked for it with a ReportResponse.
	CostID string `json:"costID,omitempty"`
	Cost   *Cost  `json:"cost,omitempty"`
	// Logbook names the last entry of the site's logbook. It is empty if the site keeps none.
	Logbook string `json:"logbook,omitempty"`
}

// OwnSites counts the sites that follow a site directly. It adds nothing up from further below, because meshes may follow
// each other in a ring.
type OwnSites struct {
	Count   int `json:"count"`
	Behind  int `json:"behind,omitempty"`  // not known to serve their current lists
	Centres int `json:"centres,omitempty"` // that have sites of their own
}

// DescribeProgress returns the clause that follows the number of the sites.
func (s OwnSites) DescribeProgress() string {
	text := "all in sync"
	if s.Behind > 0 {
		text = fmt.Sprintf("of which %d may be out of sync", s.Behind)
	}
	if s.Centres > 0 {
		text += fmt.Sprintf(", and %d with further downstream sites", s.Centres)
	}
	return text
}

// HasSameState reports whether two counts differ at most in how many sites they concern.
func (s OwnSites) HasSameState(other OwnSites) bool { return s.capAtOne() == other.capAtOne() }

func (s OwnSites) capAtOne() OwnSites {
	return OwnSites{Count: min(s.Count, 1), Behind: min(s.Behind, 1), Centres: min(s.Centres, 1)}
}

func (s OwnSites) isMalformed() bool {
	const maxCount = 1 << 20 // far more than a centre takes; it keeps sums from overflowing
	return min(s.Behind, s.Centres) < 0 || max(s.Behind, s.Centres) > s.Count || s.Count > maxCount
}

// IncompleteImage is a tag that a site does not serve yet as listed.
type IncompleteImage struct {
	Repo         string        `json:"repo"`
	Tag          string        `json:"tag"`
	Digest       digest.Digest `json:"digest,omitempty"`
	MissingBytes int64         `json:"missingBytes,omitempty"`
	Reason       Reason        `json:"reason,omitempty"`
	// Served is the image that the tag names at the site. It is empty if the site reports none, or does not store it.
	Served digest.Digest `json:"served,omitempty"`
	// Delta is like Report.Delta, for the layers of this image.
	Delta DeltaProgress `json:"delta,omitzero"`
}

// Disk is the space for blobs at a site, in bytes.
type Disk struct {
	Total int64 `json:"total"`
	Free  int64 `json:"free"`
}

// Trim returns the report within its limits: each message is one short line of printable text, and
// Incomplete and Leaving are cut so that the JSON without Use.Images fits into MaxReportBytes.
func (r Report) Trim() Report {
	r.Message, r.IdentityProblem = trimMessage(r.Message), trimMessage(r.IdentityProblem)
	r.RunningProblems = slices.Clone(r.RunningProblems[:min(len(r.RunningProblems), MaxRunningProblems)])
	for i, line := range r.RunningProblems {
		r.RunningProblems[i] = trimMessage(line)
	}
	r.RunDetails = r.RunDetails.Trim()
	r.IncompleteCount = max(r.IncompleteCount, len(r.Incomplete))
	r.LeavingCount = max(r.LeavingCount, len(r.Leaving))
	if !isWord(r.CostID) {
		r.CostID = ""
		r.Cost = nil
	}
	if !isWord(r.Logbook) {
		r.Logbook = ""
	}
	if r.Cost != nil {
		r.Cost = new(r.Cost.Trim())
	}
	used := r.Use.Images
	r.Use.Images = nil
	for len(r.Incomplete)+len(r.Leaving) > 0 {
		if body, err := json.Marshal(r); err == nil && len(body) < MaxReportBytes {
			break
		}
		r.Incomplete, r.Leaving = r.Incomplete[:len(r.Incomplete)*3/4], r.Leaving[:len(r.Leaving)*3/4]
	}
	r.Use.Images = used
	return r
}

func trimMessage(text string) string {
	text = strings.Map(func(c rune) rune {
		if !unicode.IsPrint(c) {
			return ' '
		}
		return c
	}, text)
	return strings.ToValidUTF8(text[:min(len(text), MaxMessageBytes)], "")
}

// Check validates all fields but the messages and the cost, which Trim makes safe.
func (r Report) Check() error {
	switch {
	case r.Instance == "" || !isID(r.Instance) || !isID(r.Node):
		return errors.New("the report has no valid instance or node")
	case !isID(r.Version) || !isID(string(r.Reason)):
		return errors.New("the report has an invalid version or reason")
	case (r.Complete != "" && !IsHash(r.Complete)) || (r.Current != "" && !IsHash(r.Current)) || (r.Identity != "" && !IsHash(r.Identity)):
		return errors.New("the report has an invalid hash")
	case slices.ContainsFunc(r.Leaving, LeavingTag.isMalformed):
		return errors.New("the report has a leaving tag with an invalid name or digest")
	case r.Delta.isMalformed(), slices.ContainsFunc(r.Incomplete, func(i IncompleteImage) bool { return i.Delta.isMalformed() }):
		return errors.New("the report has a delta with an invalid stage or percentage")
	case r.OwnSites.isMalformed():
		return errors.New("the report has invalid counts of the site's own sites")
	case r.hasMalformedRuns():
		return errors.New("the report's running images are invalid, too many, or do not match their hash")
	case r.Use.isMalformed():
		return errors.New("the report's images in use are invalid, too many, or do not match their hash")
	case r.Directives != "" && !IsDirectivesHash(r.Directives), len(r.Blocks) > maxBlockMarks,
		slices.ContainsFunc(r.Blocks, isMalformedMark), len(r.LostBlocks) > maxLostBlocks, CheckBlocks(r.LostBlocks) != nil,
		slices.ContainsFunc(r.LostBlocks, func(b Block) bool { return len(b.Parts) > 0 }):
		return errors.New("the report has invalid directives or blocks")
	case min(int64(r.IncompleteCount), int64(r.RecallCount), int64(r.Uptime), r.MissingBytes, r.BytesToday, r.BytesThisMonth, r.Disk.Total, r.Disk.Free) < 0,
		min(r.Running.Images, r.Running.Held, r.Running.Machines, r.Running.UsingMesh, r.Running.Bypassing, r.Running.Blocked, r.Running.Pending) < 0:
		return errors.New("the report has a negative number")
	}
	for _, image := range r.Incomplete {
		if err := cmp.Or(oci.CheckName(image.Repo), oci.CheckTag(image.Tag)); err != nil {
			return err
		}
		if isMalformed(image.Digest) || isMalformed(image.Served) || !isID(string(image.Reason)) || image.MissingBytes < 0 {
			return errors.New("the report has an image with an invalid digest, reason or size")
		}
	}
	return nil
}

func isMalformed(optional digest.Digest) bool { return optional != "" && optional.Validate() != nil }
