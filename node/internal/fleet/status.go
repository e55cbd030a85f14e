package fleet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

const (
	defaultPageSize = 100
	maxPageSize     = 10_000
)

// siteView is a site with its current list and what is known about it.
type siteView struct {
	site      *site
	list      siteList
	unmatched []*offer.Result // the pins that select no tag, also those of other sites
	known     observation
	sent      sentLists
	awaited   []*offer.Result // those of unmatched that keep a site from being complete
	isOnline  bool
	at        time.Time // when the view was made

	withdrawals  *withdrawals
	identityHash string // of the centre's current sitelist.Identity
	directives   string // hash of the current ones

	// used has the images of known.Report.Use, if isUseKnown. Only a survey with WantsUse sets them.
	used       usedImages
	isUseKnown bool

	hasSilentMember bool // a member has not answered the survey
	isNamedHere     bool // siteRecord.NamedAt is this centre, since its last restore
}

// viewSites returns the selected sites, sorted by name, from the summaries and this node's memory.
func (c *Centre) viewSites(e *evaluation, selector admin.SiteSelector) (views []siteView, err error) {
	now := c.cfg.Now()
	centre, _ := c.centreID() // without one, no report counts
	err = c.directory.read(func(r *records) {
		selected := r.selectSites(selector)
		slices.SortFunc(selected, func(a, b *site) int { return strings.Compare(a.name, b.name) }) // views are too large to sort
		views = make([]siteView, len(selected))
		for i, s := range selected {
			summary := r.summaryOf(s)
			known := summary.merge(c.localObservation(s))
			if known.Centre != "" && known.Centre != centre { // any list may have left between the backup and its restore
				known.SentCount = -1
			}
			// Nodes renew the summary of a site that they hear, so an old one proves nothing.
			isOnlineElsewhere := !summary.IsOffline && now.Sub(summary.LastContact) < maxSummaryAge+time.Hour+s.silenceLimit()
			// Until the first summary is stored, the enrolment is the only contact that all nodes know.
			isNew := known.LastContact.IsZero() && s.isRecent(s.Enrolled, now)
			isOnline := isOnlineElsewhere || isNew || s.isRecent(known.LastContact, now)
			views[i] = siteView{site: s, known: known, sent: r.sent[s.name], directives: e.directives.Hash, isOnline: isOnline, at: now}
			views[i].isNamedHere = centre != "" && s.NamedAt == centre
		}
	})
	unmatched := c.listUnmatchedPins(e)
	awaited := c.selectAwaitedPins(unmatched)
	identityHash := e.directives.Identity.Hash()
	for i := range views {
		views[i].withdrawals = &c.withdrawals
		views[i].identityHash = identityHash
		views[i].list = e.listFor(views[i].site)
		views[i].unmatched = unmatched
		views[i].awaited = awaited
	}
	return views, err
}

// selectAwaitedPins returns the unmatched pins that name an image which should exist: by its digest, in a list, or as
// a tag of an upstream. Any other pin may precede the first push.
func (c *Centre) selectAwaitedPins(unmatched []*offer.Result) []*offer.Result {
	if len(unmatched) == 0 {
		return nil
	}
	resolve, err := c.cfg.PatternResolver(c.cfg.Settings)
	if err != nil {
		return unmatched
	}
	return slices.DeleteFunc(slices.Clone(unmatched), func(p *offer.Result) bool {
		_, isMirrored := resolve(p.Repo)
		return len(p.Absent) == 0 && len(p.TooNew) == 0 && !(isMirrored && isExact(p.SitePin))
	})
}

func (v siteView) isCloned() bool { return v.at.Sub(v.known.Cloned) < cloneTTL }

// hasOtherMachine reports whether the machine at the site may not be the one that has reported.
func (v siteView) hasOtherMachine() bool {
	return v.isCloned() || v.site.isClaimedSince(v.known.LastContact)
}

// isReportCurrent reports whether the last report is about the current list, and nothing has outdated it.
func (v siteView) isReportCurrent() bool {
	return v.list.hash != "" && v.known.reportedList() == v.list.hash && !v.sent.outdates(&v.known) && !v.hasOtherMachine()
}

// isUpToDate reports whether the last report proves that the site has applied its current list.
func (v siteView) isUpToDate() bool {
	report := v.known.Report
	return v.isReportCurrent() && report.Complete == v.list.hash && report.IncompleteCount == 0
}

// state returns one of admin.SiteStates, and an explanation for the user.
func (v siteView) state() (state, why string) {
	report := v.known.Report
	switch {
	case v.isUnlinked() && v.list.content.err != nil:
		return admin.SiteFailing, v.list.content.err.Error()
	case v.isUnlinked() && report.Instance == "":
		return admin.SiteUnknown, "its inventory does not include its state: upgrade it"
	case v.isUnlinked() && !v.isReportCurrent():
		return admin.SiteWaiting, strings.TrimSuffix(v.explainWaitForBundle()+"; last reported: "+report.Message, "; last reported: ")
	case v.isUnlinked() && report.Reason == "" && report.Directives != v.directives:
		return admin.SiteWaiting, "it has its images, but needs a bundle with the centre's current blocked images, host names and keys"
	case v.isUnlinked():
	case !v.site.isEnrolled() && v.sent.Count > 0:
		return admin.SitePending, "it has not enrolled yet, and no inventory has confirmed its bundle"
	case !v.site.isEnrolled() && !v.at.Before(v.site.TokenExpires):
		return admin.SitePending, "its enrolment token has expired"
	case !v.site.isEnrolled():
		return admin.SitePending, "it has not enrolled yet"
	case v.isCloned():
		return admin.SiteCloned, "several machines use its credential, as after copying a disk; enrol each as a separate site"
	case v.site.isClaimedSince(v.known.LastContact):
		return admin.SiteFailing, "another machine tries to enrol under its name; if the site was wiped or replaced, give it a token from flotilla edge add " + v.site.name + " --replace"
	case !v.isOnline:
		return admin.SiteOffline, ""
	}
	return v.judgeReport()
}

// judgeReport is state for a site that is in touch with the centre.
func (v siteView) judgeReport() (state, why string) {
	report := v.known.Report
	switch {
	case v.list.content.err != nil:
		return admin.SiteFailing, v.list.content.err.Error()
	case v.known.Reported.IsZero():
		return admin.SiteUnknown, "it has not reported yet"
	case v.isUpToDate() && v.list.content.countRequired() == 0:
		return admin.SiteEmpty, "no images are assigned; check its pins and --allow"
	case v.isUpToDate():
		if lines := describeUnmatchedPins(v.awaited, v.site); len(lines) > 0 {
			return admin.SiteWaiting, strings.Join(lines, "; ")
		}
		return admin.SiteComplete, ""
	case v.isStaged():
		return admin.SiteStaged, ""
	}
	why = string(report.Reason)
	if report.Message != "" {
		why = strings.TrimPrefix(why+": "+report.Message, ": ")
	}
	const outdated = "it has not reported since its desired tags or settings changed"
	switch report.Reason {
	case "":
		if !v.isReportCurrent() {
			return admin.SiteCopying, outdated
		}
		return admin.SiteCopying, cmp.Or(why, report.Delta.String())
	case sitelist.ReasonStaged:
		return admin.SiteCopying, outdated
	case sitelist.ReasonHeld:
		return admin.SiteHeld, cmp.Or(report.Message, why)
	case sitelist.ReasonWindow, sitelist.ReasonBudget, sitelist.ReasonMetered:
		why = cmp.Or(report.Message, why)
		if !v.isReportCurrent() { // the list may have new limits
			why = outdated + "; last reported: " + why
		}
		return admin.SiteWaiting, why
	}
	return admin.SiteFailing, why
}

// describeLack is state for one image, which entries name in the site's list. It leaves out the deltas of other images.
func (v siteView) describeLack(entries []sitelist.Image) admin.LackingSite {
	var delta sitelist.DeltaProgress
	for _, entry := range entries {
		reported, _ := v.findIncomplete(entry.Name())
		delta = cmp.Or(delta, reported.Delta)
	}
	if len(entries) > 0 {
		v.known.Report.Delta = delta // v is a copy
	}
	lack := admin.LackingSite{Name: v.site.name}
	lack.State, lack.Why = v.state()
	if lack.State == admin.SiteCopying && v.isReportCurrent() {
		lack.Delta = delta
	}
	return lack
}

func (v siteView) describe() admin.Site {
	s := admin.Site{
		Name: v.site.name, SiteProfile: v.site.SiteProfile, Images: v.list.content.countRequired(), List: v.list.hash,
		Token: v.site.TokenName, MeshID: v.site.MeshID, Enrolled: v.site.Enrolled,
		LastContact: v.known.LastContact, Reported: v.known.Reported, Report: v.known.Report,
	}
	s.State, s.Why = v.state()
	if s.State == admin.SiteComplete {
		s.Why = strings.Join(describeUnmatchedPins(v.unmatched, v.site), "; ")
	}
	s.WithoutImage = v.list.withoutImage
	if s.WithoutImage.Count > 0 {
		if s.State == admin.SiteEmpty { // its usual explanation would deny the pin
			s.Why = ""
		}
		s.Why = strings.TrimSuffix(s.WithoutImage.Describe()+"; "+s.Why, "; ")
	}
	if blocked := v.list.content.blocked; len(blocked) > len(v.list.content.unreplaced) {
		s.Why = strings.TrimPrefix(fmt.Sprintf("%s; pinned tags that are blocked: %d, such as %s", s.Why, len(blocked), blocked[0]), "; ")
	}
	if n := s.Report.LeavingCount; n > 0 {
		s.Why = strings.TrimPrefix(fmt.Sprintf("%s; unpinned tags that it still serves: %d", s.Why, n), "; ")
	}
	s.Why = strings.TrimPrefix(s.Why+describeRunningProblems(s.Report.Running), "; ")
	if s.Report.Use.Omitted > 0 {
		s.Why = strings.TrimPrefix(s.Why+"; "+describeOmittedUse(s.Report.Use), "; ")
	}
	if n := v.withdrawals.countUnconfirmed(&s.Report, v.list.content); n > 0 && v.sent.Count > 0 {
		s.Why = strings.TrimPrefix(fmt.Sprintf("%s; deleted images that it may still keep: %d", s.Why, n), "; ")
	}
	if own := v.judgeOwnSites(); own.Count > 0 {
		s.Why = strings.TrimPrefix(fmt.Sprintf("%s; downstream sites: %d, %s", s.Why, own.Count, own.DescribeProgress()), "; ")
	}
	s.Pause = v.pause()
	if s.Pause != "" {
		s.Why = strings.TrimSuffix(v.describePause()+"; "+s.Why, "; ")
	}
	s.ByInventory = v.known.isFromInventory()
	if s.ByInventory {
		s.Why = strings.TrimPrefix(s.Why+"; according to its inventory of "+s.Reported.Format(time.DateOnly), "; ")
	}
	if v.isOutdated() {
		s.Why = strings.TrimPrefix(s.Why+"; its version "+s.Report.Version+" is outdated: upgrade it", "; ")
	}
	if v.ignoresLinkRules() {
		s.Why = strings.TrimPrefix(s.Why+"; its version "+ignoredLinkRules+": upgrade it", "; ")
	}
	s.Trust, s.TrustWhy = v.trust()
	s.Outdated = !s.Reported.IsZero() && !v.isReportCurrent()
	s.Complete = v.isUpToDate() && s.Images > 0
	return s
}

// ListSites implements api.Fleet.
func (c *Centre) ListSites(ctx context.Context, query admin.SiteQuery) (admin.SiteList, error) {
	filters := append(admin.SiteStates(), admin.PausedSites)
	for _, state := range query.States {
		if !slices.Contains(filters, state) {
			return admin.SiteList{}, oci.ErrUnsupported.Because("%.80q is not a state; there are: %s", state, strings.Join(filters, ", "))
		}
	}
	limit := min(cmp.Or(query.Limit, defaultPageSize), maxPageSize)
	found, err := c.surveySites(ctx, surveyRequest{Sites: query.SiteSelector, Itemized: c.findPageRange(query, limit)})
	if err != nil {
		return admin.SiteList{}, err
	}
	return c.buildSiteList(found, query, limit)
}

// buildSiteList returns up to limit of the surveyed sites, by the States and After of query.
func (c *Centre) buildSiteList(found survey, query admin.SiteQuery, limit int) (admin.SiteList, error) {
	list := admin.SiteList{Sites: []admin.Site{}, Counts: map[string]int{}, Silent: found.silent}
	var page []siteView
	costs := newCostTally()
	for _, v := range found.sites {
		state, _ := v.state()
		list.Counts[state]++
		costs.addLastUpdate(v)

		isSelected := len(query.States) == 0 || slices.Contains(query.States, state)
		if v.site.Settings.IsPaused() {
			list.Paused++
			isSelected = isSelected || slices.Contains(query.States, admin.PausedSites)
		}

		switch {
		case v.site.name <= query.After, !isSelected:
		case len(list.Sites) < limit:
			page = append(page, v)
			v.known = v.known.withoutImages()
			v.known.Report.Cost = nil
			list.Sites = append(list.Sites, v.describe())
		default:
			list.Next = list.Sites[limit-1].Name
		}
	}
	list.Indirect = found.sumIndirectSites()
	list.LastUpdates = costs.summarize()
	served, err := c.readServedVersions(found.evaluation, page)
	for i, v := range page {
		list.Sites[i].Serves = served[i].describeAt(v)
	}
	return list, err
}

// findPageRange returns the names that a page of sites can have. States are not known before the survey.
func (c *Centre) findPageRange(query admin.SiteQuery, limit int) *nameRange {
	page := &nameRange{After: query.After}
	if len(query.States) > 0 || query.Check() != nil {
		return page
	}
	var names []string
	_ = c.directory.read(func(r *records) { // the survey reports the error
		for _, s := range r.selectSites(query.SiteSelector) {
			if s.name > query.After {
				names = append(names, s.name)
			}
		}
	})
	if len(names) > limit {
		slices.Sort(names)
		page.Before = names[limit]
	}
	return page
}

// DescribeSite implements api.Fleet.
func (c *Centre) DescribeSite(ctx context.Context, name string) (admin.SiteDetails, error) {
	if sitelist.CheckName(name) != nil {
		return admin.SiteDetails{}, errNoSuchSite(name)
	}
	found, err := c.surveySites(ctx, surveyRequest{Sites: admin.SiteSelector{Site: name}, WantsUse: true})
	if len(found.sites) == 0 {
		return admin.SiteDetails{}, cmp.Or(err, errNoSuchSite(name))
	}
	v := found.sites[0]
	details := admin.SiteDetails{Site: v.describe(), Pins: []admin.SitePin{}, Listed: append([]sitelist.Image{}, v.list.content.images...), Silent: found.silent}
	details.Report.Use.Images = v.listAllowedUse()
	details.UseUnknown = v.explainUnknownUse()
	if v.site.isEnrolled() {
		costs := newCostTally()
		costs.addLastUpdate(v)
		details.LastUpdate = new(costs.summarize())
	}
	details.Listed = slices.DeleteFunc(details.Listed, sitelist.Image.IsBlocked)
	details.LastServed = map[string]digest.Digest{}
	for _, image := range details.Listed {
		if d := v.findLastServed(image.Name()); d != "" && !details.Complete {
			details.LastServed[image.Name().String()] = d
		}
	}
	for _, p := range found.evaluation.pinsFor(v.site) {
		details.Pins = append(details.Pins, p.SitePin)
		for _, name := range p.Sparse {
			if _, isListed := v.list.content.find(name); isListed {
				details.Sparse = append(details.Sparse, name)
			}
		}
	}
	slices.SortFunc(details.Sparse, sitelist.Name.Compare)
	details.Sparse = slices.Compact(details.Sparse)
	served, err := c.readServedVersions(found.evaluation, found.sites)
	details.Serves = served[0].describeAt(v)
	details.Versions = map[string]admin.TagAtSite{}
	for _, tag := range served[0].tags {
		details.Versions[tag.name.String()] = tag.TagAtSite
	}
	v.addRuns(&details)
	if running := found.evaluation.listRunningBlocked(found.sites); len(running) > 0 {
		details.RunningBlocked = &running[0]
	}
	return details, err
}

// CountStates returns the number of sites in each state and with each admin.Site.Pause, or nil if there are no
// sites or they cannot be read. It asks no other node.
func (c *Centre) CountStates() (states, pauses map[string]int) {
	p := c.published.Load()
	views, err := c.viewSites(p.evaluation, admin.SiteSelector{Site: "*"})
	if err != nil || len(views) == 0 {
		return nil, nil
	}
	states = map[string]int{}
	pauses = map[string]int{}
	for _, v := range views {
		state, _ := v.state()
		if (p.err != nil || p.tagChanges == 0) && state != admin.SitePending { // the current lists are not known
			state = admin.SiteUnknown
		}
		states[state]++
		pauses[v.pause()]++
	}
	return states, pauses
}

// IsDeferred reports whether a site waits as it was told, possibly for weeks: for an unmetered link, or for the next
// month's budget.
func IsDeferred(report sitelist.Report, limits sitelist.Settings) bool {
	return report.Reason == sitelist.ReasonMetered || (report.Reason == sitelist.ReasonBudget && limits.MonthlyBudget > 0)
}

// CountDeferred returns the number of waiting sites for which IsDeferred holds. It asks no other node.
func (c *Centre) CountDeferred() (count int) {
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"}) // CountStates fails too
	for _, v := range views {
		if !IsDeferred(v.known.Report, v.site.Settings) || !v.isReportCurrent() {
			continue
		}
		if state, _ := v.state(); state == admin.SiteWaiting {
			count++
		}
	}
	return count
}

// Warnings returns the lines for flotilla status. They name no site and no repository, because every
// account may read them.
func (c *Centre) Warnings() (lines []string) {
	counts, pauses := c.CountStates()
	for _, one := range []struct{ state, what string }{
		{admin.SiteCloned, "whose credential is used by several machines"},
		{admin.SiteFailing, "that fail to download their images"},
		{admin.SiteHeld, "that a safety check has stopped until flotilla edge resume"},
		{admin.SiteOffline, "that are offline"},
	} {
		if n := counts[one.state]; n > 0 {
			lines = append(lines, fmt.Sprintf("sites %s: %d; flotilla edge list --state %s shows them", one.what, n, one.state))
		}
	}
	if n := pauses[admin.PauseUnsupported]; n > 0 {
		lines = append(lines, fmt.Sprintf("sites that ignore their pause: %d; flotilla edge list shows them; upgrade them", n))
	}
	if len(counts) > 0 {
		lines = append(lines, c.listUnmatchedWarnings()...)
	}
	return slices.Concat(lines, c.listUseWarnings(), c.listPatternWarnings())
}

// listUnmatchedWarnings returns the lines about pins that lack an image.
func (c *Centre) listUnmatchedWarnings() (lines []string) {
	lacking, waiting := 0, 0
	for _, p := range c.listUnmatchedPins(c.published.Load().evaluation) {
		if len(p.TooNew) > 0 && len(p.Absent) == 0 {
			waiting++
		} else {
			lacking++
		}
	}

	if lacking > 0 {
		lines = append(lines, fmt.Sprintf("pins for sites that select no tag: %d; this includes image lists with a missing image; "+
			"push the images, or correct the pins; flotilla edge list names them at complete and waiting sites", lacking))
	}
	if waiting > 0 {
		lines = append(lines, fmt.Sprintf("pins for sites that wait for a minimum age: %d; "+
			"flotilla upstream list shows their tags", waiting))
	}
	return lines
}

// listPatternWarnings returns the lines about rights and pins that miss mirrored repositories.
func (c *Centre) listPatternWarnings() []string {
	rights := map[string]bool{} // thousands of sites share a few patterns
	addRights := func(profile admin.SiteProfile) {
		for _, pattern := range profile.Allow {
			rights[pattern] = true
		}
	}
	readErr := c.directory.read(func(r *records) {
		for _, s := range r.sites {
			addRights(s.SiteProfile)
		}
		for _, token := range r.tokens {
			addRights(token.SiteProfile)
		}
	})
	resolve, err := c.cfg.PatternResolver(c.cfg.Settings)
	if readErr != nil || err != nil {
		return nil
	}
	var pinned []string
	for _, p := range c.published.Load().evaluation.pins {
		pinned = append(pinned, p.ListRepositoryPatterns()...)
	}
	describe := settings.PatternResolver(resolve).DescribeUnresolved
	return slices.Concat(
		describe(slices.Collect(maps.Keys(rights)), "the rights of sites", "flotilla edge list --json or flotilla edge token list"),
		describe(pinned, "pins for sites", "flotilla get --all"),
	)
}
