package edge

import (
	"context"
	"encoding/json"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	useRefreshInterval = 30 * time.Second
	// Changes of the images in use may take useBurstBytes at once, and useBytesPerSecond on average. So pods that come and go
	// all day add at most 24 bit/s to a site's traffic.
	useBurstBytes     = 64 << 10
	useBytesPerSecond = 3
	// extraReportBytes is about what a further report costs beside its images.
	extraReportBytes = 1 << 10
)

// useReporter decides what each report says of the images in use. It belongs to the goroutine of runReports.
type useReporter struct {
	site *Site

	current   sitelist.Use // zero while it is not known
	basis     useBasis     // of current
	refreshed time.Time
	// confirmed is when the centre last had the current images, by the site's clock. Pulls since then stay in the list
	// while the link is down.
	confirmed time.Time

	sent      sitelist.Use // in the last report that arrived
	isWanted  bool         // the centre has asked for the images
	paidUntil time.Time    // when the average rate will have covered all that was sent
}

// useBasis is the state of a site's list. When it changes, other images are beside the list.
type useBasis struct {
	complete, current string
	incomplete        int
}

// refresh looks for the images in use if that is due.
func (u *useReporter) refresh(ctx context.Context, report sitelist.Report) {
	cfg := &u.site.cfg
	basis := useBasis{report.Complete, report.Current, report.IncompleteCount}
	if basis == u.basis && time.Since(u.refreshed) < u.site.scale(useRefreshInterval) {
		return
	}
	u.basis = basis
	u.refreshed = time.Now()
	u.current = u.site.findUse(ctx, cfg.Now().Sub(u.confirmed)+cfg.Day)
	if u.current.Hash != "" && !u.hasChanged() && !u.isWanted {
		u.confirmed = cfg.Now()
	}
}

func (u *useReporter) hasChanged() bool {
	return u.current.Hash != u.sent.Hash || u.current.Omitted != u.sent.Omitted
}

func (u *useReporter) hasAllowance() bool {
	return time.Until(u.paidUntil) < u.computeCost(useBurstBytes)
}

// computeCost returns how long the average rate takes for so many bytes.
func (u *useReporter) computeCost(bytes int) time.Duration {
	return time.Duration(bytes/useBytesPerSecond) * u.site.cfg.Second
}

// needsReport reports whether the images in use are worth a report of their own. A site that polls at intervals tells of a
// change with its next one.
func (u *useReporter) needsReport() bool {
	return u.hasAllowance() && (u.isWanted || (u.hasChanged() && u.site.storedScope().List.Settings.Every == 0))
}

// takeNext returns the Use for the next report, and charges its cost. If a report with the images fails, as at a proxy that
// limits sizes, the next one goes without them.
func (u *useReporter) takeNext() sitelist.Use {
	next := sitelist.Use{Hash: u.current.Hash, Omitted: u.current.Omitted}
	if !u.needsReport() {
		return next
	}
	if u.isWanted {
		next.Images = u.current.Images
		u.isWanted = false
	}
	encoded, _ := json.Marshal(next) // it has only plain fields
	u.paidUntil = time.Now().Add(max(0, time.Until(u.paidUntil)) + u.computeCost(extraReportBytes+len(encoded)))
	u.sent = sitelist.Use{}
	return next
}

// recordResponse notes that a report with sent has arrived.
func (u *useReporter) recordResponse(sent sitelist.Use, response sitelist.ReportResponse) {
	u.sent = sent
	u.isWanted = response.WantsUse
}
