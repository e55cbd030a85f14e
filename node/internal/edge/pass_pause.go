package edge

import (
	"context"
	"errors"
	"slices"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var errStaged = waitError{sitelist.ReasonStaged, "it is staged, and switches after flotilla edge resume at the centre"}

// checkPause returns errStaged if list is paused, and one of images would replace what its tag serves. New tags
// pass, because clients would pull them through from the centre anyway. So do the tags of signatures.
func (a *Applier) checkPause(list sitelist.List, images ...sitelist.Image) (staged error) {
	if !list.Settings.IsPaused() {
		return nil
	}
	for _, image := range images {
		switch d, err := a.readTag(image.Name()); {
		case err != nil:
			return err
		case d == "", d == image.Digest, isAttachment(image.Name(), image.Digest):
		case a.cfg.Immutable(image.Repo, image.Tag): // a resume would not move it either
			return oci.ErrDenied.Because("tag %s is immutable", image.Tag)
		default:
			staged = errStaged
		}
	}
	return staged
}

// listStagedGroups returns the keys of the groups among images that a pause of list keeps from switching.
func (a *Applier) listStagedGroups(list sitelist.List, images []sitelist.Image) map[string]bool {
	staged := map[string]bool{}
	for _, image := range images {
		if errors.Is(a.checkPause(list, image), errStaged) {
			staged[groupKey(image)] = true
		}
	}
	return staged
}

// isKeptByPause reports whether a tag that has left the scope's list stays until the site is resumed.
func (l *ledger) isKeptByPause(scopeName string, name sitelist.Name) bool {
	served := l.Tags[name.String()].Current.Digest
	return l.Scopes[scopeName].List.Settings.IsPaused() && served != "" && !isAttachment(name, served)
}

// startServedImageRepair starts copying what has been lost of the image that a pause keeps under the entry's tag.
// No list names that image any more, but clients may depend on it for weeks.
func (c *entryCopy) startServedImageRepair(ctx context.Context) error {
	if c.entry.group.isRecalled { // the pause keeps nothing of it
		return nil
	}
	t := c.ledger.Tags[c.entry.Name().String()]
	if c.opts.Offline || t == nil || t.Current.Copied == "" || !errors.Is(c.applier.checkPause(c.list, c.entry.Image), errStaged) {
		return nil
	}
	served := sitelist.Image{Repo: c.entry.Repo, Digest: t.Current.Digest, Platforms: t.Current.listPlatforms()}
	if c.applier.isStored(ctx, served) || c.applier.checkBlocks(ctx, served) != nil {
		return nil
	}
	if c.blockedBy != nil {
		return c.blockedBy
	}
	diff, err := c.copier.Diff(ctx, served.Repo, served.Digest, served.ParsePlatforms())
	if err == nil {
		c.startBlobCopies(ctx, diff.Unlinked, nil)
	}
	return err
}

// noteIfStaged decides ApplyResult.IsStaged, once all entries have been checked.
func (p *pass) noteIfStaged() {
	isStaged := slices.ContainsFunc(p.ledger.listUnlisted(p.opts.Scope), func(name sitelist.Name) bool {
		return p.ledger.isKeptByPause(p.opts.Scope, name) && !p.ledger.isInGrace(name, p.now())
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.entries {
		if !e.isDone && !errors.Is(e.err, errStaged) {
			return
		}
		isStaged = isStaged || !e.isDone
	}
	p.isStaged = isStaged
}
