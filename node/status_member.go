package node

import (
	"context"
	"encoding/json"
	"net/http"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/mesh"
)

// selfReportPath is the peer route that returns a member's selfReport. Older versions do not serve
// it.
const selfReportPath = "/node/about"

// selfReportTimeout limits the wait for the reports of all members.
const selfReportTimeout = 2 * time.Second

// selfReport is a member's description of itself, which other nodes show in their status.
type selfReport struct {
	Version string     `json:"version"`
	Level   uint32     `json:"level"`
	Disk    DiskStatus `json:"disk"`
	// LevelHeld reports that --feature-level keeps Level below that of the version.
	LevelHeld bool `json:"levelHeld,omitempty"`
	// CertificateExpires is the expiry of the public port's certificate, or zero without TLS.
	CertificateExpires time.Time `json:"certificateExpires,omitzero"`
	// Troubles are the messages of the node's failing health checks.
	Troubles []string `json:"troubles,omitempty"`
	// Failures lists the blobs that the node could not copy, latest first.
	Failures []mesh.Failure `json:"failures,omitempty"`
}

// maxProblemsPerMember limits how many of a member's Troubles the status shows.
const maxProblemsPerMember = 8

func (n *Node) buildSelfReport() selfReport {
	report := selfReport{Version: n.cfg.Version, Level: n.cfg.announcedLevel(), LevelHeld: n.cfg.holdsLevel(), Failures: n.prefetch.AddLinkFailures(n.blobs.Failures())}
	report.Disk.Free, report.Disk.Total, _ = n.disk.Free()
	if c := n.publicCertificate(); c != nil {
		report.CertificateExpires = c.NotAfter
	}
	for _, t := range n.healthChecks() {
		if line := t.problem(); line != "" {
			report.Troubles = append(report.Troubles, line)
		}
	}
	return report
}

func (n *Node) serveSelfReport(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(n.buildSelfReport())
}

// fetchSelfReports fetches the reports of the members ids in parallel and returns them by ID,
// together with this node's. Members that do not answer are omitted.
func (n *Node) fetchSelfReports(ctx context.Context, ids []string) map[string]selfReport {
	ctx, cancel := context.WithTimeout(ctx, selfReportTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	reports := map[string]selfReport{n.id(): n.buildSelfReport()}
	for _, id := range ids {
		if id == n.id() {
			continue
		}
		wg.Go(func() {
			a, err := n.fetchSelfReport(ctx, id)
			if err != nil {
				n.log.Debug("a member does not answer about itself", "member", id, "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			reports[id] = a
		})
	}
	wg.Wait()
	return reports
}

// fetchSelfReport returns the report of one member. Texts from a peer are reduced to single lines,
// because they are shown to operators.
func (n *Node) fetchSelfReport(ctx context.Context, id string) (report selfReport, err error) {
	if id == n.id() {
		return n.buildSelfReport(), nil
	}
	if err := callMember(ctx, n.memberClient, http.MethodGet, id, selfReportPath, nil, &report); err != nil {
		return selfReport{}, err
	}
	report.Version = mesh.OneLine(report.Version)
	report.Troubles = report.Troubles[:min(len(report.Troubles), maxProblemsPerMember)]
	for i, line := range report.Troubles {
		report.Troubles[i] = mesh.OneLine(line)
	}
	for i, f := range report.Failures {
		report.Failures[i].Why = mesh.OneLine(f.Why)
	}
	return report, nil
}

// peerProblemWarnings returns a warning for each problem that another member reports about itself.
func (n *Node) peerProblemWarnings(s Status, snapshot meshSnapshot) (notes []warning) {
	for _, m := range s.Members {
		if m.ID == n.id() {
			continue
		}
		for _, line := range snapshot.reports[m.ID].Troubles {
			notes = append(notes, warning{line: m.Name + ": " + line, problem: m.Name + " needs attention", more: seeNodes})
		}
	}
	return notes
}
