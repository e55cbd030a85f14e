package edge

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// An entry with a wait leaves its download to an unmetered link, until a deadline. The wait belongs to the tag, and not to
// the image: otherwise monthly releases would never arrive at a site that waits for five weeks.

// linkWaits is what a pass and its copyLoop know about the waits for an unmetered link.
type linkWaits struct {
	isUnmetered bool
	// firstDeadline is that of the entries that the pass has postponed. It is nil if there are none.
	firstDeadline atomic.Pointer[time.Time]
}

// hasExpired reports whether an entry that the pass has postponed may now use a metered link. w may be nil.
func (w *linkWaits) hasExpired(now time.Time) bool {
	if w == nil {
		return false
	}
	deadline := w.firstDeadline.Load()
	return deadline != nil && !now.Before(*deadline)
}

// postponeWaitingEntries stores since when each entry waits, and postpones those whose deadline has not come. It must
// precede the copies.
func (p *pass) postponeWaitingEntries(ctx context.Context) {
	if p.waits == nil || p.isClockUnknown {
		return
	}

	waiting := slices.DeleteFunc(slices.Clone(p.entries), func(e *entry) bool { return !p.awaitsDownload(ctx, e) })
	if ctx.Err() != nil { // a cancelled check takes every image for missing
		return
	}
	began := p.findWaitStarts(waiting)
	if err := p.storeWaitStarts(ctx, began); err != nil && ctx.Err() == nil {
		p.applier.cfg.Log.Info("could not store since when images wait for an unmetered link", "error", err)
	}
	if p.waits.isUnmetered {
		return
	}

	byRepo := map[string]error{}
	for _, e := range waiting {
		deadline := began[e.Name()].Add(p.list.FindWait(e.Name()))
		if e.isRecall() || !p.now().Before(deadline) {
			continue
		}
		const format = "waits for an unmetered link, or until %s UTC"
		e.postponedBy = waitError{sitelist.ReasonMetered, fmt.Sprintf(format, deadline.UTC().Format("2006-01-02 15:04"))}
		byRepo[e.Repo] = e.postponedBy
		if first := p.waits.firstDeadline.Load(); first == nil || deadline.Before(*first) {
			p.waits.firstDeadline.Store(&deadline)
		}
	}

	// The subject of an attachment may not be known yet. The images that do not wait bring their attachments themselves.
	for _, e := range p.entries {
		if isAttachment(e.Name(), e.Digest) {
			e.postponedBy = byRepo[e.Repo]
		}
	}
}

// awaitsDownload reports whether the entry has a wait, and an image that the site lacks. The repair of a served image does not wait.
func (p *pass) awaitsDownload(ctx context.Context, e *entry) bool {
	if e.group == nil || p.list.FindWait(e.Name()) == 0 || isAttachment(e.Name(), e.Digest) {
		return false
	}
	t := p.ledger.Tags[e.Name().String()]
	wasServed := t != nil && t.Current.Digest == e.Digest && slices.Equal(t.Current.listPlatforms(), e.Platforms)
	return !wasServed && p.applier.checkBlocks(ctx, e.Image) == nil && !p.applier.isStored(ctx, e.Image)
}

// findWaitStarts returns since when each of the entries waits. A new tag continues the wait of those that have left
// its repository's list without arriving, as under --newest. A group waits since its first tag does.
func (p *pass) findWaitStarts(waiting []*entry) map[sitelist.Name]time.Time {
	now := p.now().UTC().Truncate(time.Second)
	earlier := func(a, b time.Time) time.Time {
		if a.IsZero() || (!b.IsZero() && b.Before(a)) {
			return b
		}
		return a
	}

	ofDropped := map[string]time.Time{} // by repository
	for key, t := range p.ledger.Tags {
		if t.WaitingSince.IsZero() {
			continue
		}
		name := parseName(key)
		if _, isListed := p.list.Find(name); !isListed {
			ofDropped[name.Repo] = earlier(ofDropped[name.Repo], t.WaitingSince)
		}
	}

	ofGroups := map[*group]time.Time{}
	for _, e := range waiting {
		since := ofDropped[e.Repo]
		if t := p.ledger.Tags[e.Name().String()]; t != nil && !t.WaitingSince.IsZero() {
			since = t.WaitingSince
		}
		ofGroups[e.group] = earlier(ofGroups[e.group], earlier(since, now))
	}

	began := map[sitelist.Name]time.Time{}
	for _, e := range waiting {
		began[e.Name()] = ofGroups[e.group]
	}
	return began
}

// storeWaitStarts sets ownedTag.WaitingSince of all tags. It writes nothing if they are as before.
func (p *pass) storeWaitStarts(ctx context.Context, began map[sitelist.Name]time.Time) error {
	isChanged := false
	for key, t := range p.ledger.Tags {
		isChanged = isChanged || !t.WaitingSince.Equal(began[parseName(key)])
	}
	if !isChanged {
		return nil
	}

	return p.applier.cfg.Ledger.update(ctx, func(l *ledger) error {
		if !p.isFor(l) {
			return nil
		}
		for key, t := range l.Tags {
			t.WaitingSince = began[parseName(key)]
		}
		return nil
	})
}

// mayMendOnThisLink reports whether lost blobs of earlier images may be downloaded. Nothing needs those now, so they yield
// to the reserve of the budget, and to any wait of the list.
func (p *pass) mayMendOnThisLink() bool {
	return p.reserve == nil && (len(p.list.Waits) == 0 || (p.waits != nil && p.waits.isUnmetered))
}
