package edge

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// listUnlisted is listDroppedTags, but returns none during a hold.
func (l *ledger) listUnlisted(scopeName string) []sitelist.Name {
	if l.Scopes[scopeName].Hold != "" {
		return nil
	}
	return l.listDroppedTags(scopeName)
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

// removeUnlistedTags deletes the tags that the list has dropped, and returns the tags that the ledger should
// forget. A tag stays while another tag of its repository is incomplete, because that tag may be its
// replacement. An import that leaves any tag incomplete removes nothing, because an earlier bundle may have
// been lost.
func (p *pass) removeUnlistedTags(ctx context.Context) (forgotten []sitelist.Name, err error) {
	incompleteRepos := map[string]bool{}
	for _, e := range p.entries {
		if !e.isDone {
			incompleteRepos[e.Repo] = true
		}
	}
	if p.isFrozen || (p.opts.Offline && len(incompleteRepos) > 0) {
		return nil, nil
	}
	for _, name := range p.ledger.listUnlisted(p.opts.Scope) {
		if incompleteRepos[name.Repo] || p.isAttachedToKeptImage(name) || p.ledger.isKeptByPause(p.opts.Scope, name) {
			continue
		}
		if p.isClockUnknown && p.ledger.isKeptByGrace(name, time.Time{}) { // the period neither begins nor ends
			continue
		}
		if p.ledger.isKeptByGrace(name, p.now()) {
			p.kept = append(p.kept, keptTag{Name: name})
			continue
		}
		keptFor, err := p.applier.findTagReason(p.ledger, name)
		if err != nil {
			return forgotten, err
		}
		// An immutable tag never goes, so the ledger need not remember it. removeTag leaves it in place.
		if keptFor != "" && keptFor != deletion.Immutable {
			p.kept = append(p.kept, keptTag{name, keptFor})
			continue
		}
		if err := p.removeTag(ctx, name); err != nil {
			return forgotten, err
		}
		forgotten = append(forgotten, name)
	}
	return forgotten, nil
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
