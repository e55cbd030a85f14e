package fleet

import (
	"cmp"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	// offlineTimeout is how long a site that polls without a pause may be silent. It exceeds the longest
	// wait of a poll, and the longest delay between retries.
	offlineTimeout = sitelist.MaxWait + time.Minute
	// cloneTTL is how long a site counts as cloned. Clones renew the evidence with their hourly reports.
	cloneTTL           = 3 * sitelist.IdleReportInterval
	maxFormerInstances = 8
	// minCloneOverlap is how long two instances must have run side by side. It allows for slow reports,
	// and for differences between the clocks of this mesh's nodes.
	minCloneOverlap = time.Minute
)

// observation is what is known about a site's machine. It is a node's own knowledge, that of several
// nodes, or a stored summary.
type observation struct {
	Generation  string    `json:"generation,omitempty"` // see site.generation
	LastContact time.Time `json:"lastContact,omitzero"`

	Reported time.Time       `json:"reported,omitzero"`
	Report   sitelist.Report `json:"report,omitzero"`
	// SentCount is sentLists.Count when the report arrived; for an inventory, see observeInventory.
	SentCount int           `json:"sentCount,omitempty"`
	Inventory inventoryMark `json:"inventory,omitzero"`
	Centre    string        `json:"centre,omitempty"` // the centreID when the report arrived; "" in old summaries
	// IsItemized says that the site serves every tag of Report.Current that Report.Incomplete does not
	// name. In an answer to a survey, this holds only for the repository that was asked about.
	IsItemized bool `json:"itemized,omitempty"`
	// FormerInstances were each followed by another instance of the same node. A process never returns,
	// so a report from one of them comes from a second machine. The nodes of one site may take turns.
	FormerInstances []string  `json:"formerInstances,omitempty"`
	Cloned          time.Time `json:"cloned,omitzero"` // when that last happened

	// BlockedRuns is Report.Runs.Blocked, which a summary keeps without the rest.
	BlockedRuns []string `json:"blockedRuns,omitempty"`
	// UnstoredSince is the first of the reports up to this one that all have running images which are not stored.
	UnstoredSince time.Time `json:"unstoredSince,omitzero"`
	// RunsReported is set only in the answer to a survey. It is Reported if the answer has the Runs of that report.
	RunsReported time.Time `json:"runsReported,omitzero"`

	// These fields are set only in summaries, whose LastContact may be hours behind.
	IsOffline bool      `json:"offline,omitempty"`
	Stored    time.Time `json:"stored,omitzero"`

	promptedCount int           // sentLists.Count when this node last prompted for a report
	graceUpdate   digest.Digest // see claimGraceUpdate
}

// reportedList returns the hash of the newest list that the site had at its last report.
func (o *observation) reportedList() string { return cmp.Or(o.Report.Current, o.Report.Complete) }

// merge returns o, updated with the newer information in other. If both reports have the same time, the
// report in other wins, so other must be the more detailed observation.
func (o observation) merge(other observation) observation {
	if at, isFound := o.detectClone(&other); isFound && at.After(o.Cloned) {
		o.Cloned = at
	}
	if other.LastContact.After(o.LastContact) {
		o.LastContact = other.LastContact
	}
	if other.Cloned.After(o.Cloned) {
		o.Cloned = other.Cloned
	}
	if other.supersedes(&o) {
		o.Reported = other.Reported
		o.Report = completeCost(other.Report, o.Report)
		o.IsItemized = other.IsItemized
		o.FormerInstances = other.FormerInstances
		o.SentCount = other.SentCount
		o.Inventory = other.Inventory
		o.Centre = other.Centre
		o.BlockedRuns = other.BlockedRuns
		o.UnstoredSince = other.UnstoredSince
	}
	o.Report = completeCost(o.Report, other.Report)
	return o
}

// supersedes reports whether o has a report that is at least as new as that of other.
func (o *observation) supersedes(other *observation) bool {
	return !o.Reported.IsZero() && !o.Reported.Before(other.Reported)
}

// detectClone reports whether the two reports come from instances of one node that ran at the same time, and
// returns the time of the later report. One report from each instance suffices, which matters behind a load
// balancer, where possibly no node sees the instances alternate. Reports far apart in time prove nothing,
// because the site's clock drifts.
func (o *observation) detectClone(other *observation) (at time.Time, isFound bool) {
	earlier, later := o, other
	if later.Reported.Before(earlier.Reported) {
		earlier, later = later, earlier
	}
	a := &earlier.Report
	b := &later.Report
	gap := later.Reported.Sub(earlier.Reported)
	return later.Reported, a.Instance != b.Instance && a.Node == b.Node && gap < cloneTTL && b.Uptime-gap >= minCloneOverlap
}

// withoutImages returns o without the names of incomplete, leaving and running images.
func (o observation) withoutImages() observation {
	o.IsItemized = o.IsItemized && len(o.Report.Incomplete) == 0
	o.Report.Incomplete = nil
	o.Report.Leaving = nil
	o.Report.RunningProblems = nil
	o.Report.RunDetails = sitelist.RunDetails{}
	o.Report.Use.Images = nil
	o.Report.Runs = nil
	return o
}

// hasSameState reports whether two observations differ at most in progress, times and the readiness of pods.
func (o observation) hasSameState(other observation) bool {
	a, b := o.Report, other.Report
	return a.Instance == b.Instance && a.Complete == b.Complete && a.Current == b.Current && a.Reason == b.Reason && a.LeavingCount == b.LeavingCount &&
		a.Directives == b.Directives && (a.IncompleteCount == 0) == (b.IncompleteCount == 0) && o.Cloned.Equal(other.Cloned) && o.SentCount == other.SentCount &&
		o.Centre == other.Centre && a.Identity == b.Identity && (a.IdentityProblem == "") == (b.IdentityProblem == "") &&
		a.Running.HasSameProblems(b.Running) && a.Use.Hash == b.Use.Hash && (a.Use.Omitted == 0) == (b.Use.Omitted == 0) &&
		getFinishedCostID(a) == getFinishedCostID(b) && (a.RecallCount == 0) == (b.RecallCount == 0) && a.OwnSites.HasSameState(b.OwnSites) &&
		slices.Equal(o.BlockedRuns, other.BlockedRuns)
}

// silenceLimit returns how long the site may be silent before it is offline.
func (s *site) silenceLimit() time.Duration { return offlineTimeout + 2*s.Settings.Every }

func (s *site) isRecent(contact, now time.Time) bool { return now.Sub(contact) < s.silenceLimit() }

// touchContact sets the last contact with site s to now, and returns this node's observation of the site. The
// caller holds contactsMu.
func (c *Centre) touchContact(s *site) *observation {
	heard := c.contacts[s.name]
	if heard == nil || heard.Generation != s.generation() {
		heard = &observation{Generation: s.generation()}
		c.contacts[s.name] = heard
	}
	heard.LastContact = c.cfg.Now().UTC()
	return heard
}

// recordPoll records the start of a poll, and returns a function to call when the poll ends. Only the start
// counts as contact, because without TCP keep-alive a poll can stay open after its site has died.
func (c *Centre) recordPoll(s *site) (end func()) {
	c.contactsMu.Lock()
	defer c.contactsMu.Unlock()
	c.touchContact(s)
	c.waitingPolls.Add(1)
	return func() { c.waitingPolls.Add(-1) }
}

// promptForReport reports whether to end a poll early, after which a site sends a report. That happens once if a
// list has returned: a site may see no change since its last report, which has become outdated in between.
func (c *Centre) promptForReport(s *site, have string) bool {
	var summary *observation
	var sent sentLists
	err := c.directory.read(func(r *records) {
		summary = r.findSummary(s)
		sent = r.sent[s.name]
	})
	if err != nil {
		return false
	}
	c.contactsMu.Lock()
	defer c.contactsMu.Unlock()
	heard := c.contacts[s.name]
	if heard == nil || heard.promptedCount == sent.Count {
		return false
	}
	known := summary
	if heard.supersedes(summary) {
		known = heard
	}
	if known.reportedList() != have || !sent.outdates(known) {
		return false
	}
	heard.promptedCount = sent.Count
	return true
}

// findLastReport returns the summary or this node's observation, whichever has the site's newest report. The caller must
// not change it. Polls use it in place of merge, whose copies would enlarge the stacks of thousands of waiting goroutines.
func (c *Centre) findLastReport(s *site) (*observation, error) {
	var summary *observation
	if err := c.directory.read(func(r *records) { summary = r.findSummary(s) }); err != nil {
		return nil, err
	}
	c.contactsMu.Lock()
	defer c.contactsMu.Unlock()
	heard := c.contacts[s.name]
	if heard == nil || heard.Generation != s.generation() || !heard.supersedes(summary) {
		return summary, nil
	}
	snapshot := *heard
	return &snapshot, nil
}

// localObservation returns what this node has heard from the site's machine.
func (c *Centre) localObservation(s *site) observation {
	c.contactsMu.Lock()
	defer c.contactsMu.Unlock()
	if heard := c.contacts[s.name]; heard != nil && heard.Generation == s.generation() {
		return *heard
	}
	return observation{}
}

// RecordReport implements api.SiteServer.
func (c *Centre) RecordReport(name string, report sitelist.Report) error {
	var s *site
	var summary observation
	var sentCount int
	err := c.directory.read(func(r *records) {
		s = r.sites[name]
		if s != nil {
			summary = r.summaryOf(s)
			sentCount = r.sent[name].Count
		}
	})
	if s == nil || !s.isEnrolled() {
		return cmp.Or(err, error(errRevoked))
	}
	centre, err := c.centreID()
	if err != nil {
		return err
	}
	if report.RecallCount == 0 {
		report.RecallCount = countRefusedTags(report, c.published.Load().evaluation.directives.Blocks)
	}
	use := report.Use
	report.Use.Images = nil
	c.observeReport(s, summary, observation{Report: report, SentCount: sentCount, Centre: centre})
	return c.notePulls(map[*site]usedImages{s: c.uses.put(name, use)})
}

// observeReport enters the Report, SentCount and Centre of received into this node's observation of s, and looks for clones.
func (c *Centre) observeReport(s *site, summary, received observation) {
	c.contactsMu.Lock()
	defer c.contactsMu.Unlock()
	report := received.Report
	heard := c.touchContact(s)
	report.Runs = c.shareRuns(report)
	before := summary.merge(*heard) // the summary tells of clones that report to other nodes
	heard.FormerInstances = before.FormerInstances
	heard.Cloned = before.Cloned
	_, isClone := before.detectClone(&observation{Reported: heard.LastContact, Report: report})
	if previous := before.Report.Instance; previous != "" && previous != report.Instance && before.Report.Node == report.Node {
		if isClone || slices.Contains(before.FormerInstances, report.Instance) {
			if heard.LastContact.Sub(heard.Cloned) >= cloneTTL {
				c.cfg.Log.Warn("two machines report as one site; give one of them a name and a token of its own", "site", s.name)
			}
			heard.Cloned = heard.LastContact
		}
		former := slices.DeleteFunc(slices.Clone(before.FormerInstances), func(id string) bool { return id == previous })
		heard.FormerInstances = append(former[max(0, len(former)+1-maxFormerInstances):], previous)
	}
	heard.Reported = heard.LastContact
	heard.Report = completeCost(report, before.Report)
	heard.SentCount = received.SentCount
	heard.Centre = received.Centre
	if !heard.Reported.After(before.Reported) { // the node that stored the summary may have a clock that is ahead
		heard.Reported = before.Reported.Add(time.Millisecond)
	}
	heard.IsItemized = isItemized(report)
	heard.noteRunningProblems(&before)
}

// isItemized returns observation.IsItemized for a whole report.
func isItemized(report sitelist.Report) bool {
	// A staged site has checked all its tags, and names none if its pause only keeps others from going.
	hasCheckedAll := report.IncompleteCount > 0 || report.Complete == report.Current || report.Reason == sitelist.ReasonStaged
	return hasCheckedAll && len(report.Incomplete) == report.IncompleteCount
}
