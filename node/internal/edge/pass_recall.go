package edge

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

// recall is the way from a blocked image that stays under its tag to a release of other tags.
type recall struct {
	name sitelist.Name
	recallID
	replacements []sitelist.Image
}

// recallID tells a recall from the others of its tag.
type recallID struct {
	Blocked   digest.Digest `json:"blocked"`
	IsRetired bool          `json:"retired,omitempty"` // see sitelist.MarkRetired
}

// findRecalledGroups returns the keys of the groups that replace an image which check refuses here. Clients cannot pull
// their release until such a group switches, so it waits for no pause, hold, window or budget.
func (a *Applier) findRecalledGroups(ctx context.Context, l *ledger, scopeName string, check blockCheck) map[string]bool {
	s := l.Scopes[scopeName]
	if len(s.listBlocks()) == 0 {
		return nil
	}
	isRecalled := map[string]bool{}
	for _, image := range s.List.Images {
		refused, followed := a.findRefused(ctx, l, image, check)
		isRetired := followed.IsRetired && followed.Blocked == refused // its next image belongs to an ordinary release
		if refused != "" && refused != image.Digest && !isRetired && check(ctx, image) == nil {
			isRecalled[groupKey(image)] = true
		}
	}
	for _, r := range a.listOpenRecalls(ctx, l, scopeName, check) {
		for _, image := range r.replacements {
			isRecalled[groupKey(image)] = true
		}
	}
	return isRecalled
}

// findRefused returns the blocked image that the entry's tag names here, or stands for, and the tag's ownedTag.Followed.
func (a *Applier) findRefused(ctx context.Context, l *ledger, image sitelist.Image, check blockCheck) (digest.Digest, recallID) {
	t := l.Tags[image.Name().String()]
	if t == nil {
		return "", recallID{}
	}
	if served := a.readServed(image); served.Digest != "" && check(ctx, served) != nil {
		return served.Digest, t.Followed
	}
	return t.Skipped, t.Followed
}

// listOpenRecalls returns the recalls that the site has yet to follow: those that the centre has marked, those of tags
// that have left the list before a release without them was complete, and those of repositories with no good tag here.
func (a *Applier) listOpenRecalls(ctx context.Context, l *ledger, scopeName string, check blockCheck) (open []recall) {
	list := l.Scopes[scopeName].List
	for _, image := range list.Images {
		if !image.IsBlocked() {
			continue
		}
		refused, followed := a.findRefused(ctx, l, image, check)
		id := recallID{refused, image.GetMark() == sitelist.MarkRetired}
		if refused == "" || (followed.Blocked == refused && (followed.IsRetired || !id.IsRetired)) {
			continue
		}
		isOtherVersion := func(other sitelist.Image) bool { return isGoodImageOf(other, image.Repo) && other.Group == image.Group }
		if image.GetMark() > sitelist.MarkBlocked || (slices.ContainsFunc(list.Images, isOtherVersion) && !l.hasGoodTag(list, image.Repo)) {
			open = append(open, recall{image.Name(), id, l.listReplacements(list, image)})
		}
	}
	for _, name := range l.listDroppedTags(scopeName) {
		t := l.Tags[name.String()]
		image := sitelist.Image{Repo: name.Repo, Tag: name.Tag}
		refused, followed := a.findRefused(ctx, l, image, check)
		// The good tags beside a fallback belong to the release that it has replaced.
		if refused == "" || followed.Blocked == refused || (!t.IsFallback && l.hasGoodTag(list, name.Repo)) {
			continue
		}
		if slices.ContainsFunc(list.Images, func(other sitelist.Image) bool { return other.Group == t.Group }) {
			image.Group = t.Group
		}
		if image.Group != "" || t.GraceBegan.IsZero() { // a grace period waits only for the tag's own repository
			open = append(open, recall{name, recallID{Blocked: refused}, l.listReplacements(list, image)})
		}
	}
	return open
}

func isGoodImageOf(image sitelist.Image, repo string) bool {
	return image.Repo == repo && !image.IsBlocked() && !isAttachment(image.Name(), image.Digest)
}

// hasGoodTag reports whether the site has set the tag of one of the list's good entries in repo.
func (l *ledger) hasGoodTag(list sitelist.List, repo string) bool {
	return slices.ContainsFunc(list.Images, func(image sitelist.Image) bool { return isGoodImageOf(image, repo) && l.hasSetTag(image.Name()) })
}

// listReplacements returns the good entries of the group of blocked, with the new fallbacks that a full group has no room for.
// If blocked has no group, it returns the new tags of its repository.
func (l *ledger) listReplacements(list sitelist.List, blocked sitelist.Image) []sitelist.Image {
	return slices.DeleteFunc(slices.Clone(list.Images), func(image sitelist.Image) bool {
		if blocked.Group != "" {
			isOverflow := image.Group == "" && image.FallbackTime != 0 && !l.hasSetTag(image.Name())
			return (image.Group != blocked.Group && !isOverflow) || image.IsBlocked()
		}
		return !isGoodImageOf(image, blocked.Repo) || l.hasSetTag(image.Name())
	})
}

// servesAll reports whether each entry can be pulled here by its tag.
func (a *Applier) servesAll(ctx context.Context, images []sitelist.Image) bool {
	return !slices.ContainsFunc(images, func(image sitelist.Image) bool {
		return a.readServed(image).Digest != image.Digest || !a.isStored(ctx, image)
	})
}

// awaitsReplacement reports whether the tag has an unfinished recall, which would end if the ledger forgot the tag.
func (p *pass) awaitsReplacement(ctx context.Context, name sitelist.Name) bool {
	return slices.ContainsFunc(p.recalls, func(r recall) bool { return r.name == name && !p.applier.servesAll(ctx, r.replacements) })
}

// recordSupersededTags records the unlisted tags whose groups serve a release without them, so that their blocks exempt nothing.
func (a *Applier) recordSupersededTags(l *ledger, scopeName string) {
	byGroup := map[string][]*ownedTag{}
	for _, name := range l.listLeaving(scopeName) {
		if t := l.Tags[name.String()]; t.Group != "" && t.Followed.Blocked != t.Current.Digest {
			byGroup[t.Group] = append(byGroup[t.Group], t)
		}
	}
	isPending := map[string]bool{} // for the groups that still have good entries
	for _, image := range l.Scopes[scopeName].List.Images {
		if byGroup[image.Group] != nil && !image.IsBlocked() && !isPending[image.Group] {
			isPending[image.Group] = a.readServed(image).Digest != image.Digest
		}
	}
	for group := range isPending {
		if isPending[group] || l.awaitsRollback(scopeName, group) {
			continue
		}
		for _, t := range byGroup[group] {
			t.Followed = recallID{Blocked: t.Current.Digest}
		}
	}
}

// awaitsRollback reports whether the group has a fallback only by its digest, in a repository where it also has named tags. For
// lines NAME:TAG@DIGEST, the centre sends such a list between a block and its rollback, and the recall is not over then.
func (l *ledger) awaitsRollback(scopeName, group string) bool {
	hasNamedTag := map[string]bool{}
	isNamed := map[imageRef]bool{}
	for key, t := range l.Tags {
		name := parseName(key)
		if group != "" && t.Group == group && t.Current.Digest != "" && name.Tag != sitelist.DigestTag(t.Current.Digest) {
			hasNamedTag[name.Repo] = true
			isNamed[imageRef{name.Repo, t.Current.Digest}] = true
		}
	}
	images := l.Scopes[scopeName].List.Images
	for _, image := range images {
		if image.Tag != sitelist.DigestTag(image.Digest) {
			isNamed[imageRef{image.Repo, image.Digest}] = true
		}
	}
	return slices.ContainsFunc(images, func(image sitelist.Image) bool {
		return image.Group == group && image.FallbackTime != 0 && hasNamedTag[image.Repo] && !isNamed[imageRef{image.Repo, image.Digest}]
	})
}

// closeRecalls records the recalls whose replacements the site serves, so that they exempt no later release.
func (a *Applier) closeRecalls(ctx context.Context, l *ledger, open []recall) {
	for _, r := range open {
		if t := l.Tags[r.name.String()]; t != nil && a.servesAll(ctx, r.replacements) && !l.awaitsRollback(t.Scope, t.Group) {
			t.Followed = r.recallID
		}
	}
}

// acceptWithRecalls is acceptWithDirectives, and also keeps track of recalls and of held tags.
func (a *Applier) acceptWithRecalls(ctx context.Context, l *ledger, list sitelist.List, opts ApplyOptions, now time.Time) (bool, error) {
	if s := l.Scopes[opts.Scope]; s != nil { // the last pass may not have recorded its switches
		a.closeRecalls(ctx, l, a.listOpenRecalls(ctx, l, opts.Scope, a.newScopeCheck(s)))
		a.recordSupersededTags(l, opts.Scope)
	}

	wasKnown := l.listKnownTags()
	isOlder, err := l.acceptWithDirectives(list, opts, a.readTag, now)
	if err != nil || isOlder {
		return isOlder, err
	}

	a.releaseRecalledGroups(ctx, l, opts, now)
	if opts.Scope == "" {
		a.markHeldTags(ctx, l, wasKnown)
	}
	return false, nil
}

// releaseRecalledGroups lets a restored centre's list move the groups that serve an image which that list blocks. The hold
// protects a newer release from an older one, and a blocked release needs no protection. Bundles and replaced centres stay held.
func (a *Applier) releaseRecalledGroups(ctx context.Context, l *ledger, opts ApplyOptions, now time.Time) {
	s := l.Scopes[opts.Scope]
	if s.Hold != holdCentre || opts.Offline || isDiverged(s.List) || s.isFromReplacedCentre(s.List, opts) {
		return
	}
	isRecalled := a.findRecalledGroups(ctx, l, opts.Scope, a.newScopeCheck(&scope{List: s.List}))
	checkAllBlocks := a.newScopeCheck(s)
	_, held := l.splitAllowedAndHeld(opts)
	for _, image := range held {
		isTakenBack := image.GetMark() > sitelist.MarkBlocked || checkAllBlocks(ctx, image) == nil
		if l.wouldMove(image) && !isTakenBack {
			delete(isRecalled, groupKey(image))
		}
	}
	s.RecalledGroups = slices.Sorted(maps.Keys(isRecalled))
	for _, image := range held {
		if isRecalled[groupKey(image)] {
			l.setWanted(opts.Scope, image, now)
		}
	}
}

// markRecalledGroups fills in what the pass and its groups know about recalls.
func (p *pass) markRecalledGroups(ctx context.Context, groups map[string]*group) {
	a := p.applier
	check := a.newScopeCheck(p.ledger.Scopes[p.opts.Scope])
	isBlocked := func(e *entry) bool { return a.checkBlocks(ctx, e.Image) != nil }
	for key := range a.findRecalledGroups(ctx, p.ledger, p.opts.Scope, check) {
		if g := groups[key]; g != nil {
			g.isRecalled = !slices.ContainsFunc(g.entries, isBlocked) // a group that cannot switch is worth no bytes
		}
	}
	p.recalls = a.listOpenRecalls(ctx, p.ledger, p.opts.Scope, check)
	for _, image := range p.list.Images {
		if g := groups[groupKey(image)]; g != nil && image.IsBlocked() {
			g.marked = append(g.marked, image)
		}
	}
}

// recordSkipped records the blocked tags without which the group has switched to a release.
func (l *ledger) recordSkipped(g *group) {
	for _, image := range g.marked {
		t := l.Tags[image.Name().String()]
		if t == nil || t.Current.Digest != "" || t.Skipped == image.Digest {
			continue
		}
		if image.GetMark() == sitelist.MarkBlocked || l.awaitsRollback(t.Scope, t.Group) {
			t.Skipped = image.Digest
		}
	}
}

// backdateFallbacks gives the group's new fallbacks their times at the centre. By the time of their arrival, this mesh's
// own pins would take them for the newest versions.
func (p *pass) backdateFallbacks(ctx context.Context, g *group) error {
	var targets []metadata.TagTarget
	for _, e := range g.entries {
		if e.FallbackTime > 0 && !p.ledger.hasSetTag(e.Name()) {
			targets = append(targets, metadata.TagTarget{Repo: e.Repo, Tag: e.Tag, Digest: e.Digest, Set: time.UnixMilli(e.FallbackTime)})
		}
	}
	if len(targets) == 0 {
		return nil
	}
	return p.applier.cfg.Catalog.SetTags(ctx, targets)
}

// findRecallCause returns metadata.TagTarget.Recalled for the group's moves. From it, this mesh marks the lists of its own sites.
func (a *Applier) findRecallCause(g *group) digest.Digest {
	i := slices.IndexFunc(g.marked, func(image sitelist.Image) bool { return image.GetMark() == sitelist.MarkRetired })
	if i < 0 || !g.isRecalled {
		return ""
	}
	return a.readServed(g.marked[i]).Digest
}
