package findings

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/scanresult"
)

const (
	// statusTimeout is how long a status or a scrape waits for a new result, before it uses the previous one.
	statusTimeout = time.Second
	// recentAttemptTTL is for how long before the last save an attempt counts as recent. It spans two daily runs.
	recentAttemptTTL = 48 * time.Hour
)

// attemptCounts counts images by the outcome of their last scan. Blocked and deleted ones are not among them.
type attemptCounts struct{ failed, succeeded int }

// countRecentAttempts leaves out the images that are no longer in use, as far as the result shows that. Each run repeats the
// failed scans of images in use, and skips a successful one only while its database is the latest.
func (r *result) countRecentAttempts() (counts attemptCounts) {
	since := r.UpdatedAt.Add(-recentAttemptTTL)
	for _, image := range r.Images {
		isRecent := image.AttemptedAt.After(since)
		hasFailed := image.State() == scanresult.Failed
		switch {
		case image.IsRefused():
		case hasFailed && (isRecent || r.info.Scanner == ""):
			counts.failed++
		case !hasFailed && (isRecent || !image.DatabaseAt.Before(r.info.Database)):
			counts.succeeded++
		}
	}
	return counts
}

// peekResult returns nil if scanning is not set up, and while the first result is being loaded.
func (s *Service) peekResult(ctx context.Context) *result {
	if s.Scanning().Robot == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if r, err := s.awaitResult(ctx); err == nil {
		return r
	}
	last, _ := s.result.Peek()
	return last.Value
}

// ResultWarnings returns the line of a status about a result that is missing, unreadable or old, or in which most scans have failed.
func (s *Service) ResultWarnings(ctx context.Context) []string {
	if s.Scanning().Robot == "" {
		return nil
	}
	r := s.peekResult(ctx)
	if r == nil {
		return []string{"the scan result is still being loaded"}
	}
	if problem := s.explainUnusable(r); problem != "" {
		return []string{problem}
	}
	return nil
}

func (s *Service) explainUnusable(r *result) string {
	switch info := s.describeScan(r); {
	case info.Old:
		return fmt.Sprintf("the scan result is old: it was saved on %s, and %s", info.Finished.UTC().Format(time.DateOnly), info.DescribeAge(s.cfg.Now()))
	case r.attempts.failed > 0 && info.Scanner == "":
		return "the scan of every image has failed; see flotilla vulnerabilities"
	case r.attempts.failed > max(1, r.attempts.succeeded): // one image may be unreadable for any scanner
		return fmt.Sprintf("most scans have failed: %d of %d; see the output of flotilla scan", r.attempts.failed, r.attempts.failed+r.attempts.succeeded)
	default:
		return info.Problem
	}
}

// AccessWarnings returns the lines of a status about who can read the result. They name nobody, because every account sees them.
func (s *Service) AccessWarnings() (lines []string) {
	const consequence = " may pull the scan result, which names all scanned images and their vulnerabilities"
	setting := s.Scanning()
	if setting.Robot == "" || !s.cfg.Access.HasAccounts() {
		return nil
	}
	isExposed, accountsErr := s.isExposed.Get(s.cfg.Settings.Version, s.mayOthersPull)
	if isExposed {
		lines = append(lines, "clients other than the robot and administrators"+consequence)
	}
	sites, sitesErr := s.cfg.Fleet.CountSitesThatMayPull(setting.Repository)
	if sites > 0 {
		lines = append(lines, admin.Pluralize(sites, "site", "sites")+consequence)
	}
	if accountsErr != nil || sitesErr != nil {
		lines = append(lines, "it is not known who"+consequence)
	}
	return lines
}

// mayOthersPull reports whether anonymous clients or an account beside the robot and administrators may pull the result.
func (s *Service) mayOthersPull() (bool, error) {
	setting := s.Scanning()
	accounts, err := s.cfg.Access.Accounts()
	if err != nil {
		return false, err
	}
	allowsPull := func(d admin.ActionDecision) bool { return d.Allowed && d.Action == auth.Pull.String() }
	for _, account := range append(accounts, admin.Account{Name: "anonymous"}) {
		if account.Admin || account.Name == setting.Robot {
			continue
		}
		check, err := s.cfg.CheckAccess(account.Name, setting.Repository)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(check.Actions, allowsPull) {
			return true, nil
		}
	}
	return false, nil
}

// Stats are the figures of a result. The maps have all their possible keys.
type Stats struct {
	Scan       admin.ScanInfo
	IsUnusable bool // ResultWarnings has a line
	ByState    map[admin.ScanState]int
	BySeverity map[string]int // images by their most severe finding
}

// ReadStats returns false if scanning is not set up, and while the first result is being loaded.
func (s *Service) ReadStats(ctx context.Context) (Stats, bool) {
	r := s.peekResult(ctx)
	if r == nil {
		return Stats{}, false
	}
	stats := Stats{
		Scan: r.info, IsUnusable: s.explainUnusable(r) != "", BySeverity: map[string]int{},
		ByState: map[admin.ScanState]int{admin.ScanComplete: 0, admin.ScanEmpty: 0, admin.ScanFailed: 0},
	}
	for _, severity := range severities {
		stats.BySeverity[severity] = 0
	}
	for _, summary := range r.summaries {
		stats.ByState[summary.State]++
		if found := summary.Counts.List(); len(found) > 0 {
			stats.BySeverity[found[0].Severity]++
		}
	}
	return stats, true
}
