package edge

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	// The members are asked for their containers at the short interval while a pipeline may be waiting.
	runsRolloutInterval = 2 * time.Second
	runsIdleInterval    = 10 * time.Second
	runsRolloutPeriod   = 10 * time.Minute // after a change of the site's tags

	// Apart from the first states of a release, runs cause runsBurstReports at once, and one in each runsReportInterval on
	// average. So pods that crash all day add less than 30 bit/s.
	runsBurstReports   = 4
	runsReportInterval = 15 * time.Minute
	// runsSettleDelay is how long repeated good news waits, so that a pod which keeps crashing is not called ready again.
	runsSettleDelay = 5 * time.Minute

	// New details alone cause detailsReports after each change of the site's tags or blocks, and otherwise wait for the next
	// report. They must last for detailsSettleDelay, which the stages of an ordinary rolling update do not.
	detailsReports     = 3
	detailsSettleDelay = 45 * time.Second
)

// runsReporter decides what each report says of the site's pods. It belongs to the goroutine of runReports.
//
// The centre must learn at once that an image is no longer ready, while it may learn late that it is ready again. So good
// news uses the allowance only if that is full, and leaves the rest to bad news.
type runsReporter struct {
	site *Site

	current      *sitelist.Runs      // nil without agents
	details      sitelist.RunDetails // of current
	blocked      int                 // see sitelist.RunningSummary.Blocked
	basis        runsBasis           // of current
	basisChanged time.Time
	refreshed    time.Time
	tags         map[sitelist.Name]tagSwitch

	sent         *sitelist.Runs // of the last report that arrived
	differsSince time.Time      // zero while current equals sent
	isWanted     bool           // the centre has asked for the runs
	isTold       map[runNews]bool
	// mayRecover has the images that have not become ready since the site's last release. That may restart the pods of
	// unchanged images too.
	mayRecover map[string]bool
	paidUntil  time.Time // when the average rate will have covered all reports

	sentDetails      sitelist.RunDetails
	detailsChanged   time.Time
	detailsAllowance int // what is left of detailsReports
}

// runsBasis changes with the site's tags and blocks. No report may combine new ones with earlier runs.
type runsBasis struct {
	useBasis
	directives string
	ledger     uint64
}

// tagSwitch is the image that a tag had at the last look, and since when.
type tagSwitch struct {
	digest digest.Digest
	at     time.Time
}

// runNews is a state of an image. It is news once after each switch of a tag to that image.
type runNews struct {
	id    string
	state admin.RunState
}

func newRunsReporter(site *Site) *runsReporter {
	return &runsReporter{site: site, isTold: map[runNews]bool{}, mayRecover: map[string]bool{}}
}

// refresh looks at the containers if that is due, and corrects the report's count of blocked images. The rest of that summary
// may be a minute old, but the report that confirms a block must also say that its image runs.
func (r *runsReporter) refresh(ctx context.Context, report *sitelist.Report) {
	if r.site.cfg.ListContainers == nil {
		return
	}
	basis := runsBasis{
		useBasis:   useBasis{report.Complete, report.Current, report.IncompleteCount},
		directives: report.Directives,
		ledger:     r.site.cfg.Applier.cfg.Ledger.Revision(),
	}
	if basis.complete != r.basis.complete {
		r.noteRelease()
	}
	if basis != r.basis {
		r.detailsAllowance = detailsReports
		r.basis = basis
		r.basisChanged = time.Now()
		r.refreshed = time.Time{}
	}

	interval := runsIdleInterval
	if time.Since(r.basisChanged) < r.site.scale(runsRolloutPeriod) {
		interval = runsRolloutInterval
	}
	if time.Since(r.refreshed) >= r.site.scale(interval) {
		r.refreshed = time.Now()
		runs, details := r.findRuns(ctx)
		r.setCurrent(runs)
		r.setDetails(details)
	}
	if r.current != nil {
		report.Running.Blocked = r.blocked
	}
}

func (r *runsReporter) findRuns(ctx context.Context) (*sitelist.Runs, sitelist.RunDetails) {
	containers, hasAgents := r.site.cfg.ListContainers(ctx)
	if !hasAgents {
		return nil, sitelist.RunDetails{}
	}
	r.blocked = len(containers.Blocked)

	hasPods := map[string]bool{}
	for _, c := range slices.Concat(containers.All, containers.Imported) {
		hasPods[c.Repo] = true
	}
	served, err := r.site.readServedTags(func(repo string) bool { return hasPods[repo] })
	if err != nil {
		r.site.cfg.Log.Debug("cannot tell which images are ready", "error", err)
		containers.Silence = "the site cannot read its tags"
	}
	r.noteSwitches(served)
	runs, details := judgeRuns(containers, served)
	return &runs, details
}

// noteRelease makes the next failure and the next recovery of each image news.
func (r *runsReporter) noteRelease() {
	for _, tag := range r.tags {
		id := sitelist.RunID(tag.digest)
		r.mayRecover[id] = true
		delete(r.isTold, runNews{id, admin.RunUnready})
	}
}

// noteSwitches sets servedTag.switched, and makes the states of each switched image news again.
func (r *runsReporter) noteSwitches(served map[string][]servedTag) {
	seen := map[sitelist.Name]tagSwitch{}
	isServed := map[string]bool{}
	hasSwitch := false
	for _, tags := range served {
		for i, tag := range tags {
			id := sitelist.RunID(tag.digest)
			last, isKnown := r.tags[tag.Name]
			if isKnown && last.digest != tag.digest {
				last.at = r.basisChanged
				maps.DeleteFunc(r.isTold, func(news runNews, _ bool) bool { return news.id == id })
				hasSwitch = true
			}
			tags[i].switched = last.at
			seen[tag.Name] = tagSwitch{tag.digest, last.at}
			isServed[id] = true
		}
	}

	// A repository whose pods come and go keeps its entries, or each return would be news.
	list := r.site.storedScope().List
	for name, last := range r.tags {
		if _, isListed := list.Find(name); isListed && served[name.Repo] == nil {
			seen[name] = last
			isServed[sitelist.RunID(last.digest)] = true
		}
	}
	r.tags = seen
	if hasSwitch {
		r.noteRelease()
	}
	maps.DeleteFunc(r.mayRecover, func(id string, _ bool) bool { return !isServed[id] })
	maps.DeleteFunc(r.isTold, func(news runNews, _ bool) bool { return !isServed[news.id] })
}

func (r *runsReporter) setCurrent(runs *sitelist.Runs) {
	r.current = runs
	if hashRuns(r.current) == hashRuns(r.sent) {
		r.differsSince = time.Time{}
	} else if r.differsSince.IsZero() {
		r.differsSince = time.Now()
	}
}

func (r *runsReporter) setDetails(details sitelist.RunDetails) {
	if !details.Equal(r.details) {
		r.details = details
		r.detailsChanged = time.Now()
	}
}

func hashRuns(runs *sitelist.Runs) string {
	if runs == nil {
		return ""
	}
	return runs.ComputeHash()
}

func listRunNews(runs *sitelist.Runs) (news []runNews) {
	if runs == nil {
		return nil
	}
	for _, id := range runs.Ready {
		news = append(news, runNews{id, admin.RunReady})
	}
	for _, id := range runs.Unready {
		news = append(news, runNews{id, admin.RunUnready})
	}
	for _, id := range runs.Unknown {
		news = append(news, runNews{id, admin.RunUnknown})
	}
	return news
}

// hasFirstNews reports whether an image has a state for the first time since a release.
func (r *runsReporter) hasFirstNews() bool {
	return slices.ContainsFunc(listRunNews(r.current), r.isFirst)
}

func (r *runsReporter) isFirst(news runNews) bool {
	isRecovery := news.state == admin.RunReady && r.sent != nil && !slices.Contains(r.sent.Ready, news.id)
	return !r.isTold[news] || (isRecovery && r.mayRecover[news.id])
}

// hasBadNews reports whether the centre takes an image for ready that is not, or is wrong about the blocked ones.
func (r *runsReporter) hasBadNews() bool {
	if r.sent == nil || r.current == nil {
		return true
	}
	isLost := func(id string) bool { return !slices.Contains(r.current.Ready, id) }
	return slices.ContainsFunc(r.sent.Ready, isLost) || !slices.Equal(r.sent.Blocked, r.current.Blocked)
}

// needsReport reports whether the runs or their details are worth a report of their own.
func (r *runsReporter) needsReport() bool { return r.areRunsDue() || r.areDetailsDue() }

// areDetailsDue ignores details that have ended, because those go with the good news.
func (r *runsReporter) areDetailsDue() bool {
	// Until it hears of that, the centre keeps the blocked images from before the site's restart.
	if r.sentDetails.AwaitsAgents && !r.details.AwaitsAgents {
		return true
	}

	isSettled := time.Since(r.detailsChanged) >= r.site.scale(detailsSettleDelay)
	return r.detailsAllowance > 0 && isSettled && !r.details.IsZero() && !r.details.Equal(r.sentDetails)
}

func (r *runsReporter) areRunsDue() bool {
	debt := time.Until(r.paidUntil)
	switch {
	case r.isWanted:
		return true
	case r.differsSince.IsZero():
		return false
	case r.hasFirstNews():
		return true
	case r.hasBadNews():
		return debt <= r.site.scale((runsBurstReports-1)*runsReportInterval)
	}
	return debt <= 0 && time.Since(r.differsSince) >= r.site.scale(runsSettleDelay)
}

// addTo adds the hash of the runs to a report, and the runs themselves unless the centre has them.
func (r *runsReporter) addTo(report *sitelist.Report) {
	report.RunsHash = hashRuns(r.current)
	report.RunDetails = r.details
	if r.isWanted || !r.differsSince.IsZero() {
		report.Runs = r.current
	}
}

// recordResponse notes that a report from addTo has arrived, and charges it if the runs have caused it.
func (r *runsReporter) recordResponse(report sitelist.Report, response sitelist.ReportResponse) {
	if r.areDetailsDue() {
		r.detailsAllowance--
	}
	if r.areRunsDue() && !r.isWanted && !r.hasFirstNews() {
		r.paidUntil = time.Now().Add(max(0, time.Until(r.paidUntil)) + r.site.scale(runsReportInterval))
	}
	for _, news := range listRunNews(r.current) {
		// The first failure of an image that was ready is news too, although its pods were unready while they started.
		if news.state == admin.RunReady && r.isFirst(news) {
			delete(r.isTold, runNews{news.id, admin.RunUnready})
			delete(r.mayRecover, news.id)
		}
		r.isTold[news] = true
	}
	r.sent = r.current
	r.sentDetails = r.details
	r.differsSince = time.Time{}
	r.isWanted = response.WantsRuns && report.Runs == nil
}
