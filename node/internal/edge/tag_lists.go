package edge

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// A client that follows a version range deploys the highest tag in the tag list. So a site's tag lists omit the tags of
// blocked images, and those that arrive during a pause. Pulls by name do not change.

// IsTagOmitted reports whether the tag list of repo leaves the tag out. Only sites omit tags, because the syncs of other
// meshes delete what a centre does not list. It reads only local state.
func (a *Applier) IsTagOmitted(ctx context.Context, repo, tag string) bool {
	view := a.cfg.Ledger.loadOrLast()
	if view == nil || view.Scopes[""] == nil {
		return false
	}

	name := sitelist.Name{Repo: repo, Tag: tag}
	if t := view.Tags[name.String()]; t != nil && t.IsHeld && view.Scopes[""].List.Settings.HoldsNewTags() {
		return true
	}
	if a.cfg.Blocks == nil || a.cfg.Blocks.CountBlocks() == 0 {
		return false
	}
	return a.namesBlockedImage(ctx, view.ledger, name, a.checkBlocks)
}

// namesBlockedImage reports whether the tag names an image here that check refuses on the site's platforms.
func (a *Applier) namesBlockedImage(ctx context.Context, l *ledger, name sitelist.Name, check blockCheck) bool {
	listed, _ := l.Scopes[""].List.Find(name)
	served := a.readServed(sitelist.Image{Repo: name.Repo, Tag: name.Tag, Platforms: listed.Platforms})
	return served.Digest != "" && check(ctx, served) != nil
}

// listKnownTags returns the keys of the tags that follow a list. Other tags of their repositories are in no tag list,
// even if a client has pulled them through.
func (l *ledger) listKnownTags() map[string]bool {
	known := map[string]bool{}
	for key, t := range l.Tags {
		known[key] = t.followsList()
	}
	return known
}

// markHeldTags sets ownedTag.IsHeld for the site's own list, which was just accepted. wasKnown is listKnownTags from before.
// A tag is marked before it is set, so no client sees it in between.
func (a *Applier) markHeldTags(ctx context.Context, l *ledger, wasKnown map[string]bool) {
	s := l.Scopes[""]
	if !s.List.Settings.HoldsNewTags() {
		for _, t := range l.Tags {
			t.IsHeld = false
		}
		return
	}

	// The tags that clients have seen stay in the lists, or a range would go back to an earlier version.
	check := a.newScopeCheck(s)
	hasGoodTag := map[string]bool{}
	hasBlockedTag := map[string]bool{}
	var arrivals []sitelist.Name
	for key, t := range l.Tags {
		name := parseName(key)
		served := a.readServed(sitelist.Image{Repo: name.Repo, Tag: name.Tag}).Digest
		switch {
		case t.Scope != "", isAttachment(name, served), isAttachment(name, t.Wanted):
		case t.IsHeld, !wasKnown[key], served == "":
			arrivals = append(arrivals, name)
		case a.namesBlockedImage(ctx, l, name, check):
			hasBlockedTag[name.Repo] = true
		default:
			hasGoodTag[name.Repo] = true
		}
	}

	// A recall passes the pause. If it offers an earlier version, the later ones still wait.
	hasFallback := map[string]bool{}
	for _, name := range arrivals {
		if l.Tags[name.String()].IsFallback && hasBlockedTag[name.Repo] {
			hasFallback[name.Repo] = true
		}
	}

	// A repository without a usable tag has no version to stay at, so its new tags appear. If a recall has caused that,
	// the rest of their release appears with them.
	canStay := func(repo string) bool { return hasGoodTag[repo] || hasFallback[repo] }
	isReleased := map[string]bool{}
	for _, name := range arrivals {
		group := l.Tags[name.String()].Group
		if group != "" && hasBlockedTag[name.Repo] && !canStay(name.Repo) {
			isReleased[group] = true
		}
	}

	for _, name := range arrivals {
		t := l.Tags[name.String()]
		isReplacement := t.IsFallback && hasFallback[name.Repo]
		t.IsHeld = !isReplacement && !isReleased[t.Group] && canStay(name.Repo)
	}
}
