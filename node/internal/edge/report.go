package edge

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// retrySettleTime is how long a repeated pass must last before it replaces the outcome of the failed
	// one. Otherwise each attempt would report that the failure has ended, and then that it has not.
	retrySettleTime = 15 * time.Second
	// progressDelay is how long a change that is not the completion waits, so that a short copy needs one report.
	progressDelay = 2 * time.Second
)

// summarizeOutcome returns the one reason that describes a pass. It is empty while any image is being copied.
func summarizeOutcome(outcome ApplyResult, err error) (sitelist.Reason, string) {
	if outcome.Held != "" {
		return sitelist.ReasonHeld, outcome.Held + ": check the pins, then run flotilla edge resume at the centre"
	}
	if slices.ContainsFunc(outcome.Incomplete, func(tag IncompleteTag) bool { return tag.Message == "" }) {
		return "", ""
	}
	for _, reason := range []sitelist.Reason{sitelist.ReasonDiskFull, sitelist.ReasonMissingAtCentre, sitelist.ReasonError, sitelist.ReasonBlocked, sitelist.ReasonBudget, sitelist.ReasonWindow, sitelist.ReasonMetered} {
		i := slices.IndexFunc(outcome.Incomplete, func(tag IncompleteTag) bool { return tag.Reason == reason })
		switch {
		case i < 0:
		case reason == sitelist.ReasonBudget || reason == sitelist.ReasonWindow:
			return reason, outcome.Incomplete[i].Message
		default:
			return reason, outcome.Incomplete[i].Repo + ":" + outcome.Incomplete[i].Tag + ": " + outcome.Incomplete[i].Message
		}
	}
	if err == nil && outcome.IsStaged {
		return sitelist.ReasonStaged, ""
	}
	return classifyFailure(err)
}

// buildReport returns the site's state. isKnown is false until a pass has looked at the stored list.
func (f *follower) buildReport() (report sitelist.Report, isKnown bool) {
	stored := f.storedScope()
	f.mu.Lock()
	outcome := f.outcome
	err := f.outcomeErr
	hash := f.outcomeHash
	pollErr := f.pollErr
	identity := f.identity
	if p := f.running; p != nil && (f.retryBegan.IsZero() || time.Since(f.retryBegan) > f.scale(retrySettleTime)) {
		outcome = p.snapshot()
		err = nil
		hash = p.list.Hash
	}
	f.mu.Unlock()
	report = sitelist.Report{Instance: f.instance, Node: f.cfg.NodeID, Version: f.cfg.Version, Current: hash, BytesToday: f.usedToday(), Disk: f.cfg.Disk().Disk}
	report.Paused = stored.List.Settings.IsPaused()
	report.Selective = true
	report.LinkRules = true
	if stored.List.Settings.MonthlyBudget > 0 {
		report.BytesThisMonth = f.usedOfBudget()
	}
	report.Identity = identity.hash
	report.IdentityProblem = identity.problem
	report.Uptime = time.Since(f.started).Truncate(time.Second)
	report.Reason, report.Message = summarizeOutcome(outcome, err)
	if _, isUnusable := errors.AsType[unusableListError](pollErr); isUnusable && report.Reason == "" {
		report.Reason = sitelist.ReasonError
		report.Message = pollErr.Error()
	}
	if stored.Complete != hash || (len(outcome.Incomplete) == 0 && outcome.Held == "" && !outcome.IsStaged) {
		report.Complete = stored.Complete
	}
	f.addIncomplete(&report, outcome)
	f.addRecalls(&report, outcome)
	f.cfg.Applier.addLeaving(&report)
	if f.cfg.AddRunning != nil {
		f.cfg.AddRunning(&report)
	}
	return report.WithDirectives(stored.List, stored.LostBlocks...).Trim(), hash == stored.List.Hash
}

// addIncomplete adds the incomplete tags of outcome to a report, with the bytes that have yet to arrive.
func (f *follower) addIncomplete(report *sitelist.Report, outcome ApplyResult) {
	var arrived map[digest.Digest]int64
	if f.cfg.PartialSizes != nil && len(outcome.MissingBlobs) > 0 {
		arrived = f.cfg.PartialSizes()
	}
	sumRemaining := func(blobs []oci.Descriptor) (bytes int64) {
		for _, b := range blobs {
			bytes += max(b.Size-arrived[b.Digest], 0)
		}
		return bytes
	}
	const maxListed = 200 // more than fit into a report
	for _, tag := range outcome.Incomplete[:min(len(outcome.Incomplete), maxListed)] {
		tag.Served = f.cfg.Applier.readStoredImage(tag)
		tag.MissingBytes = sumRemaining(tag.missing)
		tag.Delta = f.findLeadingDelta(tag.missing)
		report.Incomplete = append(report.Incomplete, tag.IncompleteImage)
	}
	report.IncompleteCount = len(outcome.Incomplete)
	report.MissingBytes = sumRemaining(outcome.MissingBlobs)
	report.Delta = f.findLeadingDelta(outcome.MissingBlobs)
}

// addRecalls counts the tags of outcome that have yet to replace a blocked image. Their delta stands for the whole site.
func (f *follower) addRecalls(report *sitelist.Report, outcome ApplyResult) {
	var missing []oci.Descriptor
	for _, tag := range outcome.Incomplete {
		if !tag.isRecall {
			continue
		}
		served, _ := f.cfg.Applier.readTag(sitelist.Name{Repo: tag.Repo, Tag: tag.Tag}) // unknown counts as not served
		if served != tag.Digest {
			report.RecallCount++
			missing = append(missing, tag.missing...)
		}
	}
	report.Delta = cmp.Or(f.findLeadingDelta(missing), report.Delta)
}

// reportKey holds what makes a report worth sending before its interval.
type reportKey struct {
	complete, current string
	reason            sitelist.Reason
	incomplete        int
	leaving           int
	recalls           int
	reconnects        int
	directives        string
	newestBlock       string // the last mark, which confirms the earlier blocks too
	identity          identityState
	index             uint64 // of the list; the centre needs a new report on a list that has returned
	costID            string // of a finished update
	// running changes only with its problems, so that pods which come and go cause no reports.
	running sitelist.RunningSummary
}

// isFinal reports whether the site has done all that its list allows.
func (k reportKey) isFinal() bool {
	return k.complete == k.current || k.reason == sitelist.ReasonStaged
}

// runReports sends a report to the centre when the site's state changes, periodically while the site copies,
// and hourly as a heartbeat.
func (f *follower) runReports(ctx context.Context) {
	var sent reportKey
	var sentAt, changedAt time.Time
	var retries retryDelays
	var costAtCentre string // the ID of the Cost that the centre has received
	var isCostWanted bool
	use := useReporter{site: f.Site, confirmed: f.cfg.Now()}
	runs := newRunsReporter(f.Site)
	blocks := blockConfirmer{site: f.Site}
	ownSites := ownSitesReporter{site: f.Site}
	stages := reportedStages{}
	for delay := f.cfg.Second; sleep(ctx, delay, f.wakeReport); {
		f.mu.Lock()
		link := f.linkState
		f.mu.Unlock()
		_, isUnusable := errors.AsType[unusableListError](link.pollErr)
		delay = f.cfg.Second
		if link.lastContact.IsZero() || (link.pollErr != nil && !isUnusable) {
			continue
		}
		index := f.storedScope().List.Index
		report, isKnown := f.buildReport()
		report.Blocks = blocks.confirmMarks(ctx, report.Blocks)
		runs.refresh(ctx, &report)
		identity := identityState{report.Identity, report.IdentityProblem}
		key := reportKey{
			complete: report.Complete, current: report.Current, reason: report.Reason, index: index,
			incomplete: report.IncompleteCount, leaving: report.LeavingCount, running: report.Running,
			reconnects: link.reconnects, directives: report.Directives, identity: identity, recalls: report.RecallCount,
		}
		if n := len(report.Blocks); n > 0 {
			key.newestBlock = report.Blocks[n-1]
		}
		cost, costID := f.buildCost()
		key.costID = costID
		if cost.IsUnfinished {
			key.costID = sent.costID
		}
		if key.running.HasSameProblems(sent.running) {
			key.running = sent.running
		}
		if key == sent {
			changedAt = time.Time{}
		} else if changedAt.IsZero() {
			changedAt = time.Now()
		}
		isSettled := key == sent || key.isFinal() || (key.directives != sent.directives && sent.directives != "") || time.Since(changedAt) >= f.scale(progressDelay)
		if !isKnown || !isSettled {
			continue
		}
		use.refresh(ctx, report)
		interval := ownSites.shortenInterval(ctx, f.reportInterval(key, sent))
		if stages.isNews(report) {
			interval = min(interval, sitelist.MinReportInterval)
		}
		if time.Since(sentAt) < f.scale(interval) && !use.needsReport() && !runs.needsReport() && !isCostWanted {
			continue
		}
		report.Use = use.takeNext()
		runs.addTo(&report)
		report.OwnSites = ownSites.count(ctx) // an earlier count may precede the tags that this report confirms
		report.CostID = costID
		report.Logbook = f.readLogbookMark()
		if costID != costAtCentre || isCostWanted {
			report.Cost = &cost
		}
		response, err := f.centre.report(ctx, link.as, report.Trim())
		if err != nil {
			f.cfg.Log.Debug("a report did not reach the centre", "error", err)
			sleep(ctx, f.scale(retries.next(maxRetryDelay)), nil)
			continue
		}
		use.recordResponse(report.Use, response)
		runs.recordResponse(report, response)
		stages.record(report)
		f.requestLogbookUpload(response)
		ownSites.sent = report.OwnSites
		costAtCentre = costID
		isCostWanted = response.WantsCost && report.Cost == nil
		sent = key
		sentAt = time.Now()
		changedAt = time.Time{}
		retries = retryDelays{}
	}
}

// reportInterval returns the least time between the report that was sent and the next one.
func (f *follower) reportInterval(next, sent reportKey) time.Duration {
	switch {
	case next.isFinal() && (!sent.isFinal() || next.current != sent.current || next.index != sent.index): // a pipeline may be waiting for it
		return time.Second
	case next.directives != sent.directives, next.newestBlock != sent.newestBlock, next.identity.hash != sent.identity.hash:
		return time.Second
	case next != sent:
		return sitelist.MinReportInterval
	case next.incomplete > 0 && next.reason == "":
		return sitelist.CopyingReportInterval
	}
	return max(sitelist.IdleReportInterval, f.storedScope().List.Settings.Every)
}
