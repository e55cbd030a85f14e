package api

import (
	"context"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// fixedChecks gives the same answers for every manifest and tag.
type fixedChecks struct {
	Quotas
	needs    []string
	quotaErr error
}

func (c fixedChecks) CheckManifests(context.Context, string, []oci.Manifest, bool) error {
	return c.quotaErr
}

func (c fixedChecks) describeNeeds(_, _ string) ([]string, error) {
	return c.needs, nil
}

func TestPredictsRefusalOfScanResult(t *testing.T) {
	for want, checks := range map[string]fixedChecks{
		"":          {quotaErr: oci.ErrUnavailable},
		"immutable": {},
		"quota":     {quotaErr: oci.ErrDenied},
		"require":   {needs: []string{"a signature"}},
	} {
		got := predictResultRefusal(t.Context(), "scans", want == "immutable", checks, checks.describeNeeds)
		if !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
