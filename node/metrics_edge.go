package node

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// bundleStatusTimeout keeps the check of an incomplete import from failing a whole scrape.
const bundleStatusTimeout = 3 * time.Second

// collectEdgeMetrics exports the status of a site. Only the node that polls the centre exports it, or
// every node of a mesh that gets only bundles.
func (n *Node) collectEdgeMetrics(out scrape) {
	s, isPoller := n.site.LocalStatus()
	if !isPoller {
		ctx, cancel := context.WithTimeout(context.Background(), bundleStatusTimeout)
		defer cancel()
		var err error
		if s, err = n.site.BundleStatus(ctx, false); err != nil {
			return
		}
	}
	for _, state := range admin.EdgeStates() {
		out.gauge("edge_state", "1 for the state in which this site follows its centre, as flotilla edge status shows it, and 0 for the others.", boolToFloat(s.State == state), label{"state", state})
	}
	out.gauge("edge_listed_tags", "Tags on this site's list.", float64(s.Tags))
	out.gauge("edge_incomplete_tags", "Tags on this site's list that do not name their listed image yet, or whose image is incomplete.", float64(s.Report.IncompleteCount))
	out.gauge("edge_missing_bytes", "Bytes that have yet to arrive at this site, of the listed images whose manifests it has.", float64(s.Report.MissingBytes))
	out.gauge("edge_today_bytes", "Bytes that this site has exchanged with its centre on a metered link since midnight in its time zone.", float64(s.Report.BytesToday))
	dailyBudget := s.Settings.Budget
	if s.Settings.MonthlyBudget > 0 {
		dailyBudget = 0
		out.gauge("edge_monthly_budget_bytes", "This site's monthly budget. Absent without one.", float64(s.Settings.MonthlyBudget))
		out.gauge("edge_month_bytes", "Bytes that count against this site's monthly budget. Absent without one.", float64(s.Report.BytesThisMonth))
	}
	out.gauge("edge_budget_bytes", "This site's daily budget, or 0 without one.", float64(dailyBudget))
	out.gauge("edge_link_unmetered", "1 while this site's link counts as unmetered, and otherwise 0.", boolToFloat(s.Link.Unmetered))
	out.gauge("edge_deferred", "1 while this site waits for an unmetered link or for the next month's budget, and otherwise 0.", boolToFloat(fleet.IsDeferred(s.Report, s.Settings)))
	out.gauge("edge_leaving_tags", "Tags that this site still serves although its list has dropped them, as in their grace period.", float64(s.Report.LeavingCount))
	out.gauge("edge_dropped_images", "Images older than the previous one of their tag, which this site deletes after a week or for room.", float64(s.DroppedImages))
	out.gauge("edge_clock_ahead_seconds", "How far this node's clock is ahead of the centre's; 0 within 20 seconds.", s.ClockAhead.Seconds())
	if !s.LastContact.IsZero() {
		out.gauge("edge_last_contact_timestamp_seconds", "Unix time, by the centre's clock, of the centre's last answer to this site.", float64(s.LastContact.Unix()))
	}
}
