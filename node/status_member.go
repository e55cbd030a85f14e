package node

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
	"github.com/flotilla-registry/flotilla/node/internal/window"
)

// selfReportPath is the peer route that returns a member's selfReport.
const selfReportPath = window.SelfReportPath

// blobsParam is the query parameter that asks for selfReport.Blobs.
const blobsParam = "blobs"

// selfReportTimeout limits the wait for the report of one member.
const selfReportTimeout = 2 * time.Second

// selfReport is a member's description of itself, which other nodes show in their status.
type selfReport struct {
	health.Report
	Version string           `json:"version"`
	Level   uint32           `json:"level"`
	Disk    admin.DiskStatus `json:"disk"`
	// LevelHeld reports that --feature-level keeps Level below that of the version.
	LevelHeld bool `json:"levelHeld,omitempty"`
	// CertificateExpires is the expiry of the public port's certificate chain, or zero without TLS.
	CertificateExpires time.Time `json:"certificateExpires,omitzero"`
	// Failures lists the blobs that the node could not copy, latest first.
	Failures []mesh.Failure `json:"failures,omitempty"`
	// Secrets identifies the secrets and the TLS key that the node has loaded.
	Secrets sealed.Member   `json:"secrets"`
	Deltas  admin.DeltaWork `json:"deltas,omitzero"`
	// Blobs is sent only for blobsParam.
	Blobs *mesh.Report `json:"blobs,omitempty"`
}

func (n *Node) buildSelfReport(ctx context.Context, withBlobs bool) selfReport {
	report := selfReport{Version: n.cfg.Version, Level: n.cfg.announcedLevel(), LevelHeld: n.cfg.holdsLevel(), Failures: n.prefetch.AddLinkFailures(n.blobs.Failures())}
	report.Disk, report.Secrets = n.describeDisk(), n.describeOwnSecrets()
	report.Deltas = n.describeDeltaWork()
	if c := n.certs.Chain().Ending; c != nil {
		report.CertificateExpires = c.NotAfter
	}
	if withBlobs {
		blobs, _ := n.blobs.ReportOf(ctx, n.id())
		report.Blobs = &blobs
	}
	report.Report = health.BuildReport(ctx, n.warningSources())
	return report
}

func (n *Node) serveSelfReport(w http.ResponseWriter, r *http.Request) {
	_ = json.NewEncoder(w).Encode(n.buildSelfReport(r.Context(), r.URL.Query().Has(blobsParam)))
}

// fetchSelfReports fetches the reports of the members ids in parallel and returns them by ID,
// together with this node's. Members that do not answer are omitted.
func (n *Node) fetchSelfReports(ctx context.Context, ids []string) map[string]selfReport {
	reports, _ := n.gatherSelfReports(ctx, ids, false)
	return reports
}

func (n *Node) gatherSelfReports(ctx context.Context, ids []string, withBlobs bool) (map[string]selfReport, []peer.Silent[string]) {
	if !slices.Contains(ids, n.id()) {
		ids = append(slices.Clip(ids), n.id())
	}
	answers, silent := peer.Gather(ctx, ids, nil, selfReportTimeout, func(ctx context.Context, id string) (selfReport, error) {
		return n.fetchSelfReport(ctx, id, withBlobs)
	})
	for _, s := range silent {
		n.log.Debug("a member does not answer about itself", "member", s.Member, "error", s.Err)
	}
	reports := map[string]selfReport{}
	for _, a := range answers {
		reports[a.Member] = a.Value
	}
	return reports, silent
}

// fetchSelfReport returns the report of one member. Texts from a peer are reduced to single lines,
// because they are shown to operators.
func (n *Node) fetchSelfReport(ctx context.Context, id string, withBlobs bool) (report selfReport, err error) {
	if id == n.id() {
		return n.buildSelfReport(ctx, withBlobs), nil
	}
	path := selfReportPath
	if withBlobs {
		path += "?" + blobsParam
	}
	if err := callMember(ctx, n.memberClient, http.MethodGet, id, path, nil, &report); err != nil {
		return selfReport{}, err
	}
	report.Version = mesh.OneLine(report.Version)
	for i, f := range report.Failures {
		report.Failures[i].Why = mesh.OneLine(f.Why)
	}
	return report, nil
}
