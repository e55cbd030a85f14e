package node

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func TestOverviewLeadsWithTheWorstProblem(t *testing.T) {
	t.Parallel()
	var report statusReport
	for _, code := range []health.Code{health.BlobsShort, health.Quotas, health.MembersDown, health.BlobsLost} {
		worse := health.New(code, "text")
		report.warnings = append(report.warnings, worse)
		if got := toWebMesh(report).Worst(); got != worse.Problem {
			t.Errorf("with %s, the headline has %q", code, got)
		}
	}
	for _, kind := range health.Kinds {
		headline := toWebMesh(statusReport{warnings: []health.Warning{health.New(kind.Code, "text")}}).Worst()
		if (headline == "") != (kind.Severity == admin.SeverityInfo) {
			t.Errorf("%s has the severity %s, and the headline %q", kind.Code, kind.Severity, headline)
		}
	}
}
