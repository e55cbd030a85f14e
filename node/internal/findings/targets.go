package findings

import (
	"cmp"
	"context"
	"slices"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

const maxAskedPatterns = 100

// ListTargets implements api.Findings.
func (s *Service) ListTargets(ctx context.Context, viewer api.FindingsViewer, patterns []string) (admin.ScanTargets, error) {
	isAsked, err := compilePatterns(s.cfg.Settings, patterns)
	if err := cmp.Or(s.checkSetUp(), err); err != nil {
		return admin.ScanTargets{}, err
	}
	inv, err := s.takeInventory(ctx, isAsked)
	if err != nil {
		return admin.ScanTargets{}, err
	}
	list := admin.ScanTargets{
		Scanning: s.Scanning(), Result: inv.result.manifest.Digest, Targets: []admin.ScanTarget{},
		Partial: len(inv.sites.Unknown)+len(inv.listSilentMembers()) > 0,
	}
	// A scan must not bring back evicted layers that no place needs.
	var evictable []api.ImageID
	for _, image := range inv.images {
		if image.use == lately {
			evictable = append(evictable, api.ImageID{Repository: image.repo, Digest: image.digest})
		}
	}
	isUncached := s.cfg.FindUncached(ctx, evictable)
	for _, image := range inv.images {
		if image.use == unused || !viewer.MayPull(image.repo) {
			continue
		}
		target := admin.ScanTarget{
			Repository: image.repo, Digest: image.digest, Platform: oci.PlatformName(image.platform), Indexes: image.indexes, Tags: image.tags,
		}
		if image.presence == held && !isUncached[api.ImageID{Repository: image.repo, Digest: image.digest}] {
			list.Targets = append(list.Targets, target)
		} else {
			list.Absent = append(list.Absent, target)
		}
	}
	slices.SortFunc(list.Targets, func(a, b admin.ScanTarget) int {
		return cmp.Or(cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Digest, b.Digest))
	})
	return list, nil
}

func compilePatterns(from settings.Reader, patterns []string) (matches func(repo string) bool, _ error) {
	if len(patterns) > maxAskedPatterns {
		return nil, oci.ErrUnsupported.Because("a scan takes at most %d patterns of repositories", maxAskedPatterns)
	}
	resolve, err := upstreams.PatternResolver(from)
	if err != nil {
		return nil, err
	}
	compiled := make([]oci.Pattern, len(patterns))
	for i, text := range patterns {
		resolved, _ := resolve(text)
		if compiled[i], err = oci.ParsePattern(resolved); err != nil {
			return nil, oci.ErrUnsupported.Because("invalid pattern %.80q: %v", text, err)
		}
	}
	return func(repo string) bool {
		return slices.ContainsFunc(compiled, func(p oci.Pattern) bool { return p.Match(oci.Components(repo)) })
	}, nil
}
