package scan

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// These scanners never finish, and never pass the limit of size before the one in question.
func TestReportIsRefusedAtItsLimit(t *testing.T) {
	const results = `echo '{"Results":[{"Vulnerabilities":['; `
	for _, row := range []struct{ scanner, script, want string }{
		{"trivy", results + `yes '{"VulnerabilityID":"A"},' | head -n 50001`, "more than 50000 findings"},
		{"grype", `echo '{"matches":['; yes '{"vulnerability":{"id":"A"}},' | head -n 50001`, "more than 50000 findings"},
		{"trivy", results + `echo '{"VendorIDs":['; yes '"",' | head -c 20000000`, "an entry that is larger than 16 MiB"},
		{"trivy", results + `yes '' | head -c 4000000`, "an entry that is larger than 1 MiB"},
		{"trivy", `echo '{"Results":[{"Packages":['; seq -f '{"Name":"%g","SrcName":"a"},' 100001`, "more than 100000 packages"},
	} {
		_, _, err := installScript(t, row.scanner, row.script+"; sleep 3600", time.Minute).scan(t.Context(), admin.ScanTarget{})
		wantError(t, err, row.want)
	}
}

func TestOldScannersAreNamed(t *testing.T) {
	for _, row := range []struct{ scanner, version, want string }{
		{"trivy", "0.65.0", "ignores --ca"}, {"trivy", "0.68.0", "<nil>"}, {"trivy", "dev", "<nil>"},
		{"grype", "0.99.1", "end of life"}, {"grype", "0.106.0", "<nil>"}, {"grype", "1.0.0", "<nil>"},
	} {
		s := installScript(t, row.scanner, fmt.Sprintf(`echo '{"version":%q,"SchemaVersion":2,"matches":[]}'`, row.version), time.Hour)
		if d, isTrivy := s.driver.(trivy); isTrivy {
			d.access.caFile = "ca.crt"
			s.driver = d
		}
		var warning error
		s.warn = func(err error) { warning = err }
		wantError(t, s.prepare(t.Context()), "<nil>")
		wantError(t, warning, row.want)
	}
}
