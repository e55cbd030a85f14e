package edge

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// ownSitesInterval is how often a site counts its own sites, which may be thousands, while it has nothing else to report.
const ownSitesInterval = 5 * time.Second

func (s *Site) countOwnSites(ctx context.Context) sitelist.OwnSites {
	if s.cfg.CountOwnSites == nil {
		return sitelist.OwnSites{}
	}
	return s.cfg.CountOwnSites(ctx)
}

// ownSitesReporter decides when the site's own sites are worth a report. It belongs to runReports.
type ownSitesReporter struct {
	site          *Site
	counted, sent sitelist.OwnSites
	countedAt     time.Time
}

func (r *ownSitesReporter) count(ctx context.Context) sitelist.OwnSites {
	r.counted = r.site.countOwnSites(ctx)
	r.countedAt = time.Now()
	return r.counted
}

// shortenInterval returns the time between two reports. Counts that stay the same cause none.
func (r *ownSitesReporter) shortenInterval(ctx context.Context, interval time.Duration) time.Duration {
	if time.Since(r.countedAt) >= r.site.scale(ownSitesInterval) {
		r.count(ctx)
	}
	switch {
	case r.counted == r.sent:
		return interval
	case r.counted.HasSameState(r.sent):
		return min(interval, sitelist.CopyingReportInterval)
	}
	return min(interval, sitelist.MinReportInterval)
}
