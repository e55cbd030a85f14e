package retention

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// KeepUntagged implements metadata.UntaggedRules. The first rule without tags that matches repo decides;
// if it has no Untagged, the setting of the mesh applies.
func (s *Service) KeepUntagged(repo string) time.Duration {
	current, err := s.currentSnapshot()
	if err != nil || current.isPaused() {
		return 0
	}
	if len(current.rules) == 0 { // spares most meshes the parsing of repo
		return s.cfg.Catalog.Cluster().UntaggedAfter
	}
	for _, r := range current.rules.forRepository(repo) {
		if len(r.Tags) > 0 {
			continue
		}
		isExempt := func() bool {
			return !r.Mirrored && current.protection.IsMirrored(repo) || current.protection.HasListed(repo)
		}
		if r.Untagged == forever || r.Untagged != "" && !isExempt() {
			return r.keepUntagged
		}
		break
	}
	return s.cfg.Catalog.Cluster().UntaggedAfter
}

// PrepareExpiry implements metadata.UntaggedRules. If it cannot tell what must stay, all untagged
// images do, and the expiry of links goes on.
func (s *Service) PrepareExpiry(ctx context.Context) (metadata.ExpiryRules, error) {
	rules, err := s.loadExpiryRules(ctx)
	if err != nil && ctx.Err() == nil {
		s.cfg.Log.Warn("untagged images do not expire now", "error", err)
		return metadata.ExpiryRules{}, nil
	}
	return rules, err
}

func (s *Service) loadExpiryRules(ctx context.Context) (rules metadata.ExpiryRules, err error) {
	current, err := s.currentSnapshot()
	if err != nil || current.isPaused() {
		return rules, err
	}
	rules.Shortest = s.cfg.Catalog.Cluster().UntaggedAfter
	for _, r := range current.rules {
		if r.keepUntagged > 0 && (rules.Shortest == 0 || r.keepUntagged < rules.Shortest) {
			rules.Shortest = r.keepUntagged
		}
	}
	if rules.Shortest == 0 {
		return rules, nil
	}
	protection, err := s.cfg.Protection(s.cfg.Settings)
	if err != nil {
		return rules, err
	}
	isAtSite, err := s.cfg.SiteImages(ctx)
	rules.IsHeld = func(m metadata.Candidate) bool { return isAtSite(m.Repo, m.Digest, m.Since) }
	rules.IsTagProtected = func(repo, tag string) bool { return protection.FindTagReason(repo, tag) != "" }
	return rules, err
}
