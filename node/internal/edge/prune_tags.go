package edge

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// listUnlisted is listDroppedTags, without the tags that a hold or a block keeps.
func (l *ledger) listUnlisted(scopeName string) []sitelist.Name {
	if l.Scopes[scopeName].Hold != "" {
		return nil
	}
	return slices.DeleteFunc(l.listDroppedTags(scopeName), l.lacksReplacement)
}

// listDroppedTags returns, sorted, the tags of a scope that no list names any more.
func (l *ledger) listDroppedTags(scopeName string) (names []sitelist.Name) {
	for key, t := range l.Tags {
		if name := parseName(key); t.Scope == scopeName && !isOnAnyList(l.Scopes, name) {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, sitelist.Name.Compare)
	return names
}

// isRemovable reports whether a tag still names an image that a list gave it, and may be deleted. A tag
// that a client has pushed since is not the list's.
func (a *Applier) isRemovable(l *ledger, name sitelist.Name) (bool, error) {
	d, err := a.readTag(name)
	t := l.Tags[name.String()]
	return d != "" && (d == t.Current.Digest || d == t.Wanted) && !a.cfg.Immutable(name.Repo, name.Tag), err
}

// findTagReason returns why a tag stays although it has left its list, or "". A withdrawal overrides these reasons.
func (a *Applier) findTagReason(l *ledger, name sitelist.Name) (deletion.Reason, error) {
	if l.Tags[name.String()].IsWithdrawn {
		return "", nil
	}
	found, err := a.cfg.Protection.FindTagReason(name.Repo, name.Tag, deletion.Listed)
	return found.Reason, err
}

// earlyRemovalInterval is how often a pass that is still copying looks for unlisted tags that wait for no image.
const earlyRemovalInterval = time.Second

// removal is what a pass has done with unlisted tags, for the ledger.
type removal struct {
	kept      []keptTag
	forgotten []sitelist.Name
}

func (l *ledger) recordRemoval(r removal, now time.Time) {
	l.recordKept(r.kept, now)
	for _, name := range r.forgotten {
		l.forgetTag(name, now)
	}
}

// removeUnlistedTags deletes the tags that the list has dropped, once all entries have been tried. A tag stays while
// another tag of its repository is incomplete, because that tag may be its replacement. An import that leaves any tag
// incomplete removes nothing, because an earlier bundle may have been lost.
func (p *pass) removeUnlistedTags(ctx context.Context) (removal, error) {
	incompleteRepos := map[string]bool{}
	for _, e := range p.entries {
		if !e.isDone {
			incompleteRepos[e.Repo] = true
		}
	}
	if p.isFrozen || (p.opts.Offline && len(incompleteRepos) > 0) {
		return removal{}, nil
	}
	return p.removeOrKeep(ctx, slices.DeleteFunc(p.ledger.listUnlisted(p.opts.Scope), func(name sitelist.Name) bool {
		return incompleteRepos[name.Repo] || p.isAttachedToKeptImage(name)
	}))
}

// removeTagsDuringCopy removes the unlisted tags of each repository as soon as its own images are complete, because
// the download for another may take hours. It returns when copyDone is closed, at the latest.
// Attachment tags, and what fails here, are left to removeUnlistedTags.
func (p *pass) removeTagsDuringCopy(ctx context.Context, copyDone <-chan struct{}) {
	if p.isFrozen || p.opts.Offline || p.hold() != "" {
		return
	}
	for waiting := slices.DeleteFunc(p.ledger.listLeaving(p.opts.Scope), p.ledger.lacksReplacement); len(waiting) > 0; {
		select {
		case <-copyDone:
			return
		case <-time.After(earlyRemovalInterval):
		}
		var ready []sitelist.Name
		ready, waiting = p.splitByCompleteRepo(waiting)
		if err := p.removeAndRecord(ctx, ready); err != nil {
			p.applier.cfg.Log.Debug("unlisted tags stay until the copy ends", "error", err)
		}
	}
}

// splitByCompleteRepo separates the names whose repositories have all listed images now from the others.
func (p *pass) splitByCompleteRepo(names []sitelist.Name) (ready, waiting []sitelist.Name) {
	incompleteRepos := map[string]bool{}
	for _, tag := range p.snapshot().Incomplete {
		if oci.SubjectOfTag(tag.Tag, tag.Digest) == "" { // an attachment comes with its image, but its entry is checked last
			incompleteRepos[tag.Repo] = true
		}
	}
	for _, name := range names {
		if incompleteRepos[name.Repo] {
			waiting = append(waiting, name)
		} else {
			ready = append(ready, name)
		}
	}
	return ready, waiting
}

// removeAndRecord calls removeOrKeep, and writes the result to the ledger, from which the site reports.
func (p *pass) removeAndRecord(ctx context.Context, names []sitelist.Name) error {
	done, err := p.removeOrKeep(ctx, names)
	if err != nil || len(done.kept)+len(done.forgotten) == 0 {
		return err
	}
	return p.applier.cfg.Ledger.update(ctx, func(l *ledger) error {
		if p.isFor(l) {
			l.recordRemoval(done, p.now())
		}
		return nil
	})
}

// removeOrKeep deletes those of the unlisted tags that no pause, recall, grace period or protection keeps.
func (p *pass) removeOrKeep(ctx context.Context, names []sitelist.Name) (removal, error) {
	outcomes := make(map[sitelist.Name]*removal, len(names))
	for _, name := range names {
		outcomes[name] = &removal{}
	}
	err := bulk.Each(ctx, bulk.NewJobBudget(), names, nil, func(ctx context.Context, name sitelist.Name) (err error) {
		*outcomes[name], err = p.removeOrKeepTag(ctx, name)
		return err
	})

	var done removal
	for _, name := range names {
		done.kept = append(done.kept, outcomes[name].kept...)
		done.forgotten = append(done.forgotten, outcomes[name].forgotten...)
	}
	return done, err
}

// removeOrKeepTag is removeOrKeep for one tag.
func (p *pass) removeOrKeepTag(ctx context.Context, name sitelist.Name) (removal, error) {
	if p.ledger.isKeptByPause(p.opts.Scope, name) || p.awaitsReplacement(ctx, name) {
		return removal{}, nil
	}
	if p.isClockUnknown && p.ledger.isKeptByGrace(name, time.Time{}) { // the period neither begins nor ends
		return removal{}, nil
	}
	if p.ledger.isKeptByGrace(name, p.now()) {
		return removal{kept: []keptTag{{Name: name}}}, nil
	}

	keptFor, err := p.applier.findTagReason(p.ledger, name)
	if err != nil {
		return removal{}, err
	}
	// An immutable tag never goes, so the ledger need not remember it. removeTag leaves it in place.
	if keptFor != "" && keptFor != deletion.Immutable {
		return removal{kept: []keptTag{{name, keptFor}}}, nil
	}

	if err := p.removeTag(ctx, name); err != nil {
		return removal{}, err
	}
	return removal{forgotten: []sitelist.Name{name}}, nil
}

// isAttachedToKeptImage reports whether a tag such as sha256-HEX.sig belongs to an image that the mesh
// still has, although the list does not. A rollback needs its signature.
func (p *pass) isAttachedToKeptImage(name sitelist.Name) bool {
	subject := oci.SubjectOfTag(name.Tag, p.ledger.Tags[name.String()].Current.Digest)
	if subject == "" || p.listedManifests[imageRef{name.Repo, subject}] {
		return false
	}
	_, err := p.applier.cfg.Catalog.ManifestHere(name.Repo, subject)
	return !isAbsent(err)
}

func (p *pass) removeTag(ctx context.Context, name sitelist.Name) error {
	if err := p.checkNotSuperseded(ctx); err != nil {
		return err
	}
	if isOurs, err := p.applier.isRemovable(p.ledger, name); err != nil || !isOurs || p.checkMayChange(name.Repo) != nil {
		return err
	}
	if _, err := p.applier.cfg.Catalog.DeleteTag(ctx, name.Repo, name.Tag); err != nil && !isAbsent(err) {
		return err
	}
	p.applier.cfg.Log.Info("a tag is no longer on the site list, and was removed", "repository", name.Repo, "tag", name.Tag)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removed = append(p.removed, name)
	return nil
}
