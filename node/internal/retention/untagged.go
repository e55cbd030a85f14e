package retention

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// findUntaggedPeriod returns how long repo keeps untagged images, where 0 is forever, and the first rule without
// tags that matches it. If there is none, or it has no Untagged, the setting of the mesh applies.
func (p policy) findUntaggedPeriod(repo string) (keep time.Duration, r *rule) {
	if len(p.rules) == 0 { // spares most meshes the parsing of repo
		return p.basis.KeepUntagged, nil
	}
	for _, r := range p.rules.forRepository(repo) {
		if len(r.Tags) > 0 {
			continue
		}
		isExempt := func() bool { return (!r.Mirrored && p.protection.IsMirrored(repo)) || p.protection.HasListed(repo) }
		if r.Untagged == forever || (r.Untagged != "" && !isExempt()) {
			return r.keepUntagged, r
		}
		return p.basis.KeepUntagged, r
	}
	return p.basis.KeepUntagged, nil
}

// findShortestUntagged returns the shortest period of any repository, or 0 if all keep untagged images forever.
func (p policy) findShortestUntagged() time.Duration {
	shortest := p.basis.KeepUntagged
	for _, r := range p.rules {
		if r.keepUntagged > 0 && (shortest == 0 || r.keepUntagged < shortest) {
			shortest = r.keepUntagged
		}
	}
	return shortest
}

// untaggedJudge decides about the untagged images of one repository. It is valid as long as its view.
type untaggedJudge struct {
	view   *metadata.TagView
	repo   string
	keeper *deletion.Keeper
	blocks block.Set
	keep   time.Duration // 0 is forever
	rule   *rule         // may be nil
	day    time.Duration
}

func (p policy) newUntaggedJudge(view *metadata.TagView, repo string) (j untaggedJudge, err error) {
	j = untaggedJudge{view: view, repo: repo, blocks: p.protection.Blocks, day: p.day}
	j.keep, j.rule = p.findUntaggedPeriod(repo)
	j.keeper, err = p.protection.NewKeeper(view, repo)
	return j, err
}

// criteria returns the Criteria under which no pull counts.
func (j untaggedJudge) criteria() deletion.Criteria {
	return deletion.Criteria{Day: j.day, IgnoresRepositoryPins: j.rule.ignores(admin.IgnoreRepositoryPins)}
}

// findEnd returns when the period of an image ends that is untagged since the given time.
func (j untaggedJudge) findEnd(since time.Time, use metadata.Use) time.Time {
	if !j.rule.ignores(admin.IgnorePulls) {
		since = latest(since, deletion.LastUse(use, since, j.day))
	}
	return since.Add(j.keep)
}

// untaggedImage is a manifest that no tag, index or subject keeps.
type untaggedImage struct {
	digest        digest.Digest
	since, pulled time.Time
	goes          time.Time // zero if it stays whatever its age
}

// listImages returns the untagged images of the repository.
func (j untaggedJudge) listImages() ([]untaggedImage, error) {
	images, err := j.listByAge()
	if err != nil || len(images) == 0 {
		return nil, err
	}
	last, err := j.findLastImages()
	for i := 0; i < len(images) && err == nil; i++ {
		var reasons []deletion.Finding
		if reasons, err = j.keeper.FindReasons(images[i].digest, j.criteria()); len(reasons) > 0 || slices.Contains(last, images[i].digest) {
			images[i].goes = time.Time{}
		}
	}
	return images, err
}

// listByAge returns the untagged images with the ends of their periods, the latest first.
func (j untaggedJudge) listByAge() (images []untaggedImage, _ error) {
	manifests, err := j.view.UnreferencedManifests(j.repo)
	if err != nil || len(manifests) == 0 {
		return nil, err
	}
	uses, err := j.view.Uses(j.repo)
	for _, m := range manifests {
		use := uses.Of(m.Digest)
		images = append(images, untaggedImage{digest: m.Digest, since: m.Since, pulled: use.Pulled, goes: j.findEnd(m.Since, use)})
	}
	slices.SortStableFunc(images, func(a, b untaggedImage) int { return cmp.Or(b.goes.Compare(a.goes), b.since.Compare(a.since)) })
	return images, err
}

// findLastImages returns the images that stay so that a repository without tags has one: the one that would go
// last, and the last one with an attachment tag. The first may be no real image, because cosign leaves an untagged
// manifest behind whenever it signs an image again. Blocked images and their tags do not count.
func (j untaggedJudge) findLastImages() (last []digest.Digest, _ error) {
	blocked, err := j.blocks.FindImages(j.view)
	if err != nil {
		return nil, err
	}
	isBlockedTag := blocked.ListTagNames(func(repo string) bool { return repo == j.repo })
	hasAttachmentTag := false
	hasTag, err := j.view.HasTag(j.repo, func(tag string) bool {
		isAttachment := oci.AttachedTo(tag) != ""
		hasAttachmentTag = hasAttachmentTag || isAttachment
		return !isAttachment && !isBlockedTag[tag]
	})
	if hasTag || j.rule.ignores(admin.IgnoreLastImage) || err != nil {
		return nil, err
	}
	images, err := j.listByAge()
	if err != nil {
		return nil, err
	}
	for _, image := range images {
		if subject, err := j.view.DeclaredSubject(j.repo, image.digest); err != nil {
			return nil, err
		} else if subject != "" || blocked.Has(j.repo, image.digest) {
			continue
		}
		m, err := j.view.Relations(j.repo, image.digest)
		isSigned := false
		for _, attached := range m.Attached {
			isSigned = isSigned || attached.Tag != ""
		}
		if len(last) == 0 || isSigned {
			last = append(last, image.digest)
		}
		if isSigned || !hasAttachmentTag || err != nil {
			return last, err
		}
	}
	return last, nil
}

// mustStay reports whether a reason keeps the manifest d at now, although it has been untagged for its period.
// findLast is findLastImages, or a cache of it.
func (j untaggedJudge) mustStay(d digest.Digest, now time.Time, findLast func(untaggedJudge) ([]digest.Digest, error)) (bool, error) {
	criteria := j.criteria()
	if !j.rule.ignores(admin.IgnorePulls) {
		criteria.UsedAfter = now.Add(-j.keep)
	}
	if reasons, err := j.keeper.FindReasons(d, criteria); len(reasons) > 0 || err != nil {
		return true, err
	}
	last, err := findLast(j)
	for _, image := range last {
		if isPart, err := j.keeper.IsPartOf(d, image); isPart || err != nil {
			return isPart, err
		}
	}
	return false, err
}

// KeepUntagged implements metadata.UntaggedRules.
func (s *Service) KeepUntagged(repo string) time.Duration {
	current, err := s.currentSnapshot()
	if err != nil || current.isPaused() {
		return 0
	}
	keep, r := current.findUntaggedPeriod(repo)
	if current.progress.Unreachable != "" && !r.ignores(admin.IgnorePulls) {
		return 0
	}
	return keep
}

// siteImagesTTL is how long reads use one result of Config.SiteImages, which visits every site.
const siteImagesTTL = 5 * time.Second

type cachedSiteImages struct {
	isAtSite siteFilter
	expires  time.Time
}

func (s *Service) loadRecentSiteImages(ctx context.Context) (siteFilter, error) {
	if last := s.lastSiteImages.Load(); last != nil && time.Now().Before(last.expires) {
		return last.isAtSite, nil
	}
	isAtSite, err := s.cfg.SiteImages(ctx)
	if err == nil {
		s.lastSiteImages.Store(&cachedSiteImages{isAtSite, time.Now().Add(siteImagesTTL)})
	}
	return isAtSite, err
}

// cachedLastImages is a result of untaggedJudge.findLastImages, which reads the whole repository.
type cachedLastImages struct {
	repo   string
	index  uint64 // of the view
	images []digest.Digest
}

func (s *Service) findLastImagesOfView(j untaggedJudge) ([]digest.Digest, error) {
	return s.loadLastImages(j.repo, j.view.Index, j.findLastImages)
}

// loadLastImages caches the result of find. It caches no failure, whose empty list would let the last image expire.
func (s *Service) loadLastImages(repo string, index uint64, find func() ([]digest.Digest, error)) ([]digest.Digest, error) {
	if last := s.lastUntagged.Load(); last != nil && last.repo == repo && last.index == index {
		return last.images, nil
	}
	images, err := find()
	if err == nil {
		s.lastUntagged.Store(&cachedLastImages{repo, index, images})
	}
	return images, err
}

// MustStay is metadata.Config.MustStay. A manifest stays if that cannot be decided.
func (s *Service) MustStay(repo string, d digest.Digest) bool {
	const maxDelay = time.Second // of the read that asks
	ctx, cancel := context.WithTimeout(context.Background(), maxDelay)
	defer cancel()
	p, err := s.loadPolicyForReads(ctx)
	if err != nil {
		return true
	}
	mustStay, err := s.mustStay(p, repo, d, 0)
	return mustStay || err != nil
}

// mustStay reports whether a reason keeps a manifest, by this node's replica. A pull counts for grace longer
// than the manifest's period.
func (s *Service) mustStay(p policy, repo string, d digest.Digest, grace time.Duration) (mustStay bool, err error) {
	now := s.cfg.Now()
	if logged := s.cfg.Catalog.LogTime(); logged.Before(now) {
		now = logged
	}
	err = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		j, err := p.newUntaggedJudge(view, repo)
		if err == nil {
			mustStay, err = j.mustStay(d, now.Add(-grace), s.findLastImagesOfView)
		}
		return err
	})
	return mustStay, err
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
	p := current.policy
	rules.Shortest = p.findShortestUntagged()
	if rules.Shortest == 0 {
		return rules, nil
	}
	if p.protection.IsAtSite, err = s.cfg.SiteImages(ctx); err != nil {
		return rules, err
	}
	// The last pass may be minutes old, and clocks may have leapt since. So the guard judges again before the
	// first deletion, which also collects the latest pulls.
	judgeAgain := sync.OnceValues(func() (progressRecord, error) {
		if !current.hasProgress() {
			return progressRecord{IsActive: true}, nil
		}
		next, _, err := s.computeNextProgress(ctx, current, s.cfg.Now())
		return next, err
	})
	rules.IsHeld = func(m metadata.Candidate) bool {
		grace := p.day / 2 // see metadata.Manifest.Stale
		mustStay, err := s.mustStay(p, m.Repo, m.Digest, grace)
		if !mustStay && err == nil {
			next, guardErr := judgeAgain()
			_, r := p.findUntaggedPeriod(m.Repo)
			mustStay, err = s.mustStay(p, m.Repo, m.Digest, grace)
			mustStay = mustStay || !next.IsActive || (next.Unreachable != "" && !r.ignores(admin.IgnorePulls))
			err = errors.Join(err, guardErr)
		}
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Debug("an untagged image does not expire now", "repository", m.Repo, "digest", m.Digest, "error", err)
		}
		return mustStay || err != nil
	}
	rules.IsTagProtected = func(repo, tag string) bool { return p.protection.FindTagReason(repo, tag) != "" }
	return rules, nil
}
