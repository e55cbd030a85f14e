package edge

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func gracePeriod(list sitelist.List) time.Duration {
	if list.Grace == nil {
		return 0
	}
	return list.Grace.Period
}

// noteWithdrawals marks the unlisted tags that the scope's new list withdraws.
func (l *ledger) noteWithdrawals(scopeName string) {
	s := l.Scopes[scopeName]
	if s.List.Grace == nil || s.Hold == holdCentre {
		return
	}
	for _, name := range l.listLeaving(scopeName) {
		if t := l.Tags[name.String()]; !t.IsWithdrawn && s.List.Grace.Withdraws(name, t.Current.Digest) {
			t.IsWithdrawn = true
			s.Withdrawals++
		}
	}
}

// noteDeletedImages adds the images that the new list of s calls deleted to l.Deleted, and removes those that it names
// again. A bundle has a say only about its own repositories, because its key may be trusted for no others.
func (l *ledger) noteDeletedImages(s *scope) {
	grace := s.List.Grace
	if grace == nil || s.Hold == holdCentre { // the history of another centre has other numbers
		s.DeletedThrough = 0
		return
	}
	s.DeletedThrough = grace.DeletedThrough
	if len(grace.Deleted)+len(l.Deleted) == 0 {
		return
	}
	isListed := map[imageRef]bool{}
	for _, image := range s.List.Images {
		isListed[imageRef{image.Repo, image.Digest}] = true
	}
	l.Deleted = slices.DeleteFunc(l.Deleted, func(image imageRef) bool { return isListed[image] })
	isKept := l.listRequired(true)
	for _, image := range l.Dropped {
		isKept[image.imageRef] = true
	}
	tagCounts := countTags(s.List)
	for _, name := range grace.Deleted {
		repo, d, _ := strings.Cut(name, "@")
		image := imageRef{repo, digest.Digest(d)}
		if d != "" && isKept[image] && (s.IsPolled || tagCounts[repo] > 0) && !slices.Contains(l.Deleted, image) {
			l.Deleted = append(l.Deleted, image)
			s.Withdrawals++
		}
	}
}

// listDeletedUntagged returns the images of l.Deleted that no tag names or waits for. It returns none during a hold,
// because the deletion may be the mistake against which that protects.
func (l *ledger) listDeletedUntagged() []imageRef {
	if own := l.Scopes[""]; len(l.Deleted) == 0 || (own != nil && own.Hold != "") {
		return nil
	}
	required := l.listRequired(false)
	return slices.DeleteFunc(slices.Clone(l.Deleted), func(image imageRef) bool { return required[image] })
}

// listLeaving returns, sorted, the tags of images that a scope has set, and that no list names any more.
func (l *ledger) listLeaving(scopeName string) []sitelist.Name {
	return slices.DeleteFunc(l.listDroppedTags(scopeName), func(name sitelist.Name) bool {
		served := l.Tags[name.String()].Current.Digest
		return served == "" || isAttachment(name, served)
	})
}

// isKeptByGrace reports whether the grace period of an unlisted tag runs, or is still to begin. A blocked tag has none:
// once it is gone, clients get what it names at the centre.
func (l *ledger) isKeptByGrace(name sitelist.Name, now time.Time) bool {
	t := l.Tags[name.String()]
	period := gracePeriod(l.Scopes[t.Scope].List)
	return period > 0 && !t.IsWithdrawn && t.Current.Digest != "" && !isAttachment(name, t.Current.Digest) &&
		(t.GraceBegan.IsZero() || now.Sub(t.GraceBegan) < period) && !l.servesBlockedImage(name)
}

// isInGrace reports whether the grace period of a tag has begun, and is not over.
func (l *ledger) isInGrace(name sitelist.Name, now time.Time) bool {
	return !l.Tags[name.String()].GraceBegan.IsZero() && l.isKeptByGrace(name, now)
}

// keptTag is an unlisted tag that a pass has left in place.
type keptTag struct {
	sitelist.Name
	reason deletion.Reason // "" during its grace period
}

// recordKept records why the tags stay, and starts the grace period of those that have none yet.
func (l *ledger) recordKept(tags []keptTag, now time.Time) {
	for _, kept := range tags {
		t := l.Tags[kept.String()]
		if t == nil {
			continue
		}
		t.KeptFor = kept.reason
		if t.GraceBegan.IsZero() {
			l.dropImage(kept.Repo, t.Wanted, now)
			t.GraceBegan = now.UTC().Truncate(time.Second)
			t.Wanted = ""
			t.Ready = version{}
		}
	}
}

// addLeaving adds the leaving tags of the site's own list to a report.
func (a *Applier) addLeaving(report *sitelist.Report) {
	report.Grace = new(time.Duration)
	view := a.cfg.Ledger.loadOrLast()
	if view == nil || view.Scopes[""] == nil {
		return
	}
	report.DeletedThrough = new(view.Scopes[""].DeletedThrough)
	*report.Grace, report.LeavingCount = gracePeriod(view.Scopes[""].List), len(view.leaving)
	for _, name := range view.leaving[:min(len(view.leaving), sitelist.MaxLeaving)] {
		t := view.Tags[name.String()]
		tag := sitelist.LeavingTag{Name: name, Digest: t.Current.Digest, Withdrawn: t.IsWithdrawn, Kept: t.KeptFor != "" && !t.IsWithdrawn}
		if !t.GraceBegan.IsZero() && !t.IsWithdrawn && !tag.Kept {
			tag.Until = t.GraceBegan.Add(*report.Grace)
		}
		report.Leaving = append(report.Leaving, tag)
	}
}

// endGraceForRoom removes the tags of listYieldingTags, in order, until the dropped images hold the given
// bytes. It removes none if that cannot be reached even with the previous images. The caller holds a.deleting.
func (a *Applier) endGraceForRoom(ctx context.Context, bytes int64, opts roomOptions) error {
	l, err := a.cfg.Ledger.loadCopy(ctx)
	if err != nil {
		return err
	}
	names, err := a.omitProtectedTags(l, l.listYieldingTags(opts))
	if err != nil || len(names) == 0 {
		return err
	}
	dropped, err := a.listDroppedByNeed(l, opts.spared)
	if err != nil {
		return err
	}
	ofDropped, err := a.planDeletionToFree(ctx, l, dropped, bytes)
	if err != nil || ofDropped.bytes >= bytes {
		return err
	}
	ofAll, err := a.planDeletionToFree(ctx, l, slices.Concat(dropped, l.listPrevious(opts)), bytes)
	if err != nil {
		return err
	}
	sizes, total, err := a.measureTags(l, names, ofAll)
	if err != nil || total == 0 || ofAll.bytes+total < bytes {
		return err
	}
	for i, lacking := 0, bytes-ofDropped.bytes; i < len(names) && lacking > 0; i++ {
		if err := a.endGrace(ctx, l, names[i]); err != nil {
			return err
		}
		lacking -= sizes[names[i]]
	}
	return nil
}

// omitProtectedTags returns the tags that are withdrawn, or whose images may go with them.
func (a *Applier) omitProtectedTags(l *ledger, names []sitelist.Name) (rest []sitelist.Name, _ error) {
	for _, name := range names {
		t := l.Tags[name.String()]
		mustStay, err := a.mustImageStay(imageRef{name.Repo, t.Current.Digest})
		if err != nil {
			return nil, err
		}
		if t.IsWithdrawn || !mustStay {
			rest = append(rest, name)
		}
	}
	return rest, nil
}

// listYieldingTags returns, oldest first, the tags in their grace period whose images no other tag needs. Where previous images
// may go, blocked tags come before them, since their replacements may not fit beside them.
func (l *ledger) listYieldingTags(opts roomOptions) []sitelist.Name {
	staying := ledger{Tags: maps.Clone(l.Tags)}
	names := slices.DeleteFunc(l.listLeaving(""), func(name sitelist.Name) bool { return l.Tags[name.String()].GraceBegan.IsZero() })
	for _, name := range names {
		delete(staying.Tags, name.String())
	}
	for _, key := range slices.Sorted(maps.Keys(staying.Tags)) {
		if t := l.Tags[key]; opts.mayDeletePrevious && t.Scope == "" && l.servesBlockedImage(parseName(key)) {
			names = append(names, parseName(key))
			staying.Tags[key] = &ownedTag{Wanted: t.Wanted}
		}
	}
	required := staying.listRequired(false)
	slices.SortStableFunc(names, func(a, b sitelist.Name) int {
		return l.Tags[a.String()].GraceBegan.Compare(l.Tags[b.String()].GraceBegan)
	})
	return slices.DeleteFunc(names, func(name sitelist.Name) bool {
		image := imageRef{name.Repo, l.Tags[name.String()].Current.Digest}
		return required[image] || opts.spared[image]
	})
}

// measureTags estimates the bytes that the removal of each tag frees beyond plan. What several share counts for
// the last of them.
func (a *Applier) measureTags(l *ledger, names []sitelist.Name, plan *deletionPlan) (sizes map[sitelist.Name]int64, total int64, err error) {
	sizes = map[sitelist.Name]int64{}
	err = a.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		manifests := map[string][]digest.Digest{}
		owners := map[imageRef]sitelist.Name{}
		for _, name := range slices.Backward(names) {
			for queue := []digest.Digest{l.Tags[name.String()].Current.Digest}; len(queue) > 0; queue = queue[1:] {
				relations, err := view.Relations(name.Repo, queue[0])
				if _, isSeen := owners[imageRef{name.Repo, queue[0]}]; isSeen || isAbsent(err) {
					continue
				} else if err != nil {
					return err
				}
				owners[imageRef{name.Repo, queue[0]}], manifests[name.Repo] = name, append(manifests[name.Repo], queue[0])
				queue = append(queue, relations.Children...)
			}
		}
		for repo, owned := range manifests {
			exclusive, err := view.ExclusiveSizes(repo, slices.AppendSeq(owned, maps.Keys(plan.planned[repo])))
			if err != nil {
				return err
			}
			for i, d := range owned {
				sizes[owners[imageRef{repo, d}]] += exclusive[i]
				total += exclusive[i]
			}
		}
		return nil
	})
	return sizes, total, err
}

// endGrace removes a tag, and makes its images dropped ones. If a list has named the tag since l was read, its pass
// sets the tag again.
func (a *Applier) endGrace(ctx context.Context, l *ledger, name sitelist.Name) error {
	if isOurs, err := a.isRemovable(l, name); err != nil {
		return err
	} else if isOurs {
		if _, err := a.cfg.Catalog.DeleteTag(ctx, name.Repo, name.Tag); err != nil && !isAbsent(err) {
			return err
		}
		a.cfg.Log.Info("a tag that is blocked or has left the site list was removed early to make room", "repository", name.Repo, "tag", name.Tag)
	}
	return a.cfg.Ledger.update(ctx, func(l *ledger) error {
		switch t := l.Tags[name.String()]; {
		case l.servesBlockedImage(name): // its recall goes on
			l.dropImage(name.Repo, t.Current.Digest, a.cfg.Now())
			t.Skipped = t.Current.Digest
			t.Current = version{}
		case isOnAnyList(l.Scopes, name):
			l.Scopes[""].Complete, l.Scopes[""].Losses = "", l.Scopes[""].Losses+1
		default:
			l.forgetTag(name, a.cfg.Now())
		}
		return nil
	})
}
