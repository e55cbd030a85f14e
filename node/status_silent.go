package node

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/reach"
)

const (
	// lateReportInterval is how often a member that has missed a report is asked again, until it answers.
	lateReportInterval = 2 * time.Second
	// lateReportTimeout replaces selfReportTimeout for those requests, for which no client waits.
	lateReportTimeout = 10 * time.Second
	// memberSilenceTimeout is how long a member may give no report. The link to a dead one is found broken sooner.
	memberSilenceTimeout = 15 * time.Second
)

// recordMissedReports updates n.silences after requests for reports have failed.
func (n *Node) recordMissedReports(failed []peer.Silent[string]) {
	for _, s := range failed {
		if peer.StatusCode(s.Err) == 0 {
			n.silences.RecordMiss(s.Member)
		} else { // a refusal is an answer
			n.silences.Forget(s.Member)
		}
	}
}

// fetchLateReports asks the members that have missed a report again. It sends nothing while there are none.
func (n *Node) fetchLateReports(ctx context.Context) {
	var ids []string
	for id := range n.silences.ListSilent() {
		if n.links.IsReachable(id) {
			ids = append(ids, id)
		} else { // a member that is down or cut off has another warning
			n.silences.Forget(id)
		}
	}
	answers, failed := peer.Gather(ctx, ids, nil, lateReportTimeout, func(ctx context.Context, id string) (selfReport, error) {
		return n.fetchSelfReport(ctx, id, false)
	})
	for _, a := range answers {
		n.silences.RecordLateReport(a.Member, a.Value.Report)
	}
	n.recordMissedReports(failed)
}

// findWarningsOf returns the warnings that a member has reported for the snapshot, or else lately.
func (n *Node) findWarningsOf(id string, snapshot meshSnapshot) health.Report {
	if report, ok := snapshot.reports[id]; ok || !n.links.IsReachable(id) {
		return report.Report
	}
	return n.silences.FindLateReport(id)
}

// silentMemberWarnings names the members that accept connections, but keep giving no report. One miss is enough for a
// member whose process is known to keep pausing.
func (n *Node) silentMemberWarnings(s admin.Status) (lines []string) {
	silent := n.silences.ListSilent()
	outliers := n.links.Outliers()
	for _, m := range s.Members {
		silence, isSilent := silent[m.ID]
		if !isSilent || !n.links.IsReachable(m.ID) {
			continue
		}
		if reach.IsPausing(outliers, m.ID) || silence >= memberSilenceTimeout {
			lines = append(lines, m.Name+" is up, but does not report its state in time, so its clients may be failing")
		}
	}
	return lines
}
