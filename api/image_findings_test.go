package api

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// stalledFindings never finishes loading its result.
type stalledFindings struct{ Findings }

func (stalledFindings) Scanning() admin.Scanning { return admin.Scanning{Robot: "scanner"} }

func (stalledFindings) SummarizeImages(ctx context.Context, _ string, _ []digest.Digest) (map[digest.Digest]admin.FindingSummary, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (stalledFindings) DescribeImage(ctx context.Context, _ string, _ digest.Digest) (*admin.ImageFindings, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestSlowResultDoesNotHoldUpViews(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		tags := []admin.TagInfo{{Kind: admin.KindImage}, {Kind: admin.KindImage}, {Kind: admin.KindHelmChart}}
		addTagFindings(t.Context(), stalledFindings{}, FindingsViewer{MayPull: func(string) bool { return true }}, "app", tags)
		if tags[1].Findings.String() != "unavailable" || tags[2].Findings != nil {
			t.Errorf("tags: %+v", tags)
		}
		found := describeFindings(t.Context(), stalledFindings{}, admin.ImageDetails{Kind: admin.KindImage})
		if found.Summary.State != admin.ScanUnavailable || !strings.Contains(found.Scan.Problem, "still loading") {
			t.Errorf("details: %+v", found)
		}
		if waited := time.Since(start); waited > 2*time.Second {
			t.Errorf("two views waited %v", waited)
		}
	})
}
