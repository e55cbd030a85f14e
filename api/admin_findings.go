package api

import (
	"context"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
)

// Findings answers from the result of the last scan. A missing or unreadable result is no error: admin.ScanInfo has the problem.
type Findings interface {
	// Scanning returns the setting, which has no robot if scanning is not set up. It is cheap.
	Scanning() admin.Scanning
	// ListTargets returns what to scan, or ErrUnsupported if scanning is not set up.
	ListTargets(ctx context.Context, viewer FindingsViewer, patterns []string) (admin.ScanTargets, error)
	// Search returns a page of images with their places, or ErrUnsupported if scanning is not set up.
	Search(ctx context.Context, viewer FindingsViewer, query admin.VulnerabilityQuery) (admin.Vulnerabilities, error)
	// SummarizeImages omits signatures and other artifacts, and everything if scanning is not set up. It checks no access.
	SummarizeImages(ctx context.Context, repo string, images []digest.Digest) (map[digest.Digest]admin.FindingSummary, error)
	// DescribeImage returns nil for what SummarizeImages omits. It checks no access.
	DescribeImage(ctx context.Context, repo string, image digest.Digest) (*admin.ImageFindings, error)
}

// FindingsViewer says what a client may learn from Findings.
type FindingsViewer struct {
	Account     string // sees its own machines; empty for an anonymous client
	SeesPlaces  bool   // sees all sites, machines and pins
	MayPull     func(repo string) bool
	MaySeeSites func(repo string) bool
}

// newFindingsViewer gives the client of r the rights that it has at /machines, /pins and /site-where.
func (s *server) newFindingsViewer(r *http.Request) FindingsViewer {
	state := requestStateFrom(r)
	may := func(repo string, action auth.Action) bool {
		return state.isOperator || s.Auth.Allow(state.principal, repo, action) == nil
	}
	seesPlaces := s.Auth.Open() || may("", auth.Audit)
	return FindingsViewer{
		Account:     state.accountName,
		SeesPlaces:  seesPlaces,
		MayPull:     func(repo string) bool { return may(repo, auth.Pull) },
		MaySeeSites: func(repo string) bool { return seesPlaces || (!state.principal.Anonymous() && may(repo, auth.Push)) },
	}
}
