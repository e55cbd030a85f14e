package syncs

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// Add applies edit to the sync that has the pattern of s. If there is none, it adds s.
func (st *Store) Add(ctx context.Context, actor string, s admin.Sync, edit admin.SyncEdit) (admin.SyncChange, error) {
	kind := syncKind{st}
	result, err := settings.Add(ctx, st.settings, actor, kind, func(p *settings.Plan) (admin.Sync, error) {
		normalized, err := kind.Normalize(p, s)
		if err != nil {
			return s, err
		}
		old, err := settings.StoredOr(p, kind, normalized)
		if err != nil {
			return s, err
		}

		next := edit.Apply(old)
		warnOfReplacedTags(p, old, next)
		return next, nil
	})
	return admin.SyncChange(result), err
}

// warnOfReplacedTags says how to keep the tags of old that next lacks. An operator who adds REPO:v2 after REPO:v1
// may expect a second sync.
func warnOfReplacedTags(p *settings.Plan, old, next admin.Sync) {
	if len(next.Tags) == 0 || len(oci.UncoveredPatterns(old.Tags, next.Tags)) == 0 {
		return
	}

	both := slices.Compact(slices.Sorted(slices.Values(slices.Concat(old.Tags, next.Tags))))
	p.Warnf("this replaces the tags of the sync; to keep the earlier tags too, run flotilla sync set '%s' --tag '%s'",
		next.Repo, strings.Join(both, "' --tag '"))
}

// Edit changes the fields of a sync that edit names.
func (st *Store) Edit(ctx context.Context, actor, repo string, edit admin.SyncEdit) (admin.Applied, error) {
	kind := syncKind{st}
	changes, result, err := settings.Edit(ctx, st.settings, actor, kind, func(p *settings.Plan) (admin.Sync, error) {
		old, err := kind.findPlan(p, repo)
		if err != nil {
			return admin.Sync{}, err
		}
		// An upstream that was added later can give the pattern another meaning, and the edit would add a second sync.
		if current, err := kind.Normalize(p, old.Sync); err == nil && current.Repo != old.Repo {
			return admin.Sync{}, oci.ErrConflict.Because("the pattern %s now means %s: remove the sync, and add it under that name", old.Repo, current.Repo)
		}
		return edit.Apply(old.Sync), nil
	})
	return admin.Applied{Changes: changes, Everywhere: result.Everywhere, Warnings: result.Warnings}, err
}

// warnOfWiderSync warns if next lacks a limit of old on what is copied, or when.
func warnOfWiderSync(p *settings.Plan, old, next admin.Sync) {
	var lifted []string
	add := func(isLifted bool, limit string) {
		if isLifted {
			lifted = append(lifted, limit)
		}
	}
	add(len(old.Tags) > 0 && len(next.Tags) == 0, "tags")
	add(len(oci.UncoveredPatterns(old.ExcludeTags, next.ExcludeTags)) > 0, "excludeTags")
	add(old.Semver != "" && next.Semver == "", "semver")
	add(old.Newest > 0 && next.Newest == 0, "newest")
	add(len(old.Platforms) > 0 && len(next.Platforms) == 0, "platforms")
	add(old.Hours != "" && next.Hours == "", "hours")
	if len(lifted) > 0 {
		p.Warnf("this widens the sync %s: it now also copies outside its former %s", old.Repo, strings.Join(lifted, ", "))
	}
}

// Remove deletes a sync. The images that the sync copied stay, and keep their copies.
func (st *Store) Remove(ctx context.Context, actor, repo string) (admin.SyncChange, error) {
	result, err := settings.Delete(ctx, st.settings, actor, syncKind{st}, admin.Sync{Repo: repo})
	return admin.SyncChange(result), err
}

// Check returns the mistakes in a sync that show without the mesh's upstreams.
func Check(s admin.Sync) error {
	host, rest, hasFolder := strings.Cut(s.Repo, "/")
	if hasFolder {
		s.Repo = upstreams.FolderOf(host) + "/" + rest
	}
	_, err := compileSync(s)
	return err
}

// Section returns the syncs' section of the configuration document.
func (st *Store) Section() settings.Section { return settings.ListSection("syncs", syncKind{st}) }

// syncKind validates and stages syncs. It implements settings.Kind.
type syncKind struct{ store *Store }

// List implements settings.Kind.
func (k syncKind) List(p *settings.Plan) (syncs []admin.Sync, err error) {
	plans, err := k.store.loadPlans(p)
	for _, plan := range plans {
		syncs = append(syncs, plan.Sync)
	}
	return syncs, err
}

// Normalize implements settings.Kind. A stored sync keeps its pattern even if its upstream was
// removed, so that an exported document can be applied again.
func (k syncKind) Normalize(p *settings.Plan, s admin.Sync) (admin.Sync, error) {
	set, err := k.store.upstreams.LoadFrom(p)
	if err != nil {
		return s, err
	}
	if pattern, err := set.ResolvePattern(s.Repo); err == nil {
		s.Repo = pattern
	} else if _, notStored := k.findPlan(p, s.Repo); notStored != nil {
		return s, err
	}
	plan, err := compileSync(s)
	if err != nil {
		return s, err
	}
	return plan.Sync, nil
}

// Describe implements settings.Kind.
func (syncKind) Describe(s admin.Sync) (id, line string) {
	line = fmt.Sprintf("sync: %s, every %s", s.Repo, s.Every)
	if s.Hours != "" {
		line += ", hours " + s.Hours
	}
	line += describeSelection(s)
	if s.Prune {
		line += ", prune"
	}
	return s.Repo, line
}

// describeSelection returns the tags and platforms of a sync, each after a comma, or "" for all.
func describeSelection(s admin.Sync) (text string) {
	if tags := s.DescribeTags(); len(tags) > 0 {
		text += ", tags [" + strings.Join(tags, ", ") + "]"
	}
	if len(s.Platforms) > 0 {
		text += ", platforms [" + strings.Join(s.Platforms, ", ") + "]"
	}
	return text
}

// Put implements settings.Kind. The sync starts after the commit, if its hours allow that.
func (k syncKind) Put(_ context.Context, p *settings.Plan, s admin.Sync) error {
	set, err := k.store.upstreams.LoadFrom(p)
	if err != nil {
		return err
	}
	plan, err := compileSync(s)
	if err != nil {
		return err
	}
	u := plan.upstreamIn(set)
	if u == nil {
		return upstreams.NotUpstreamError(plan.folder)
	}
	if u.TakenOver {
		return upstreams.TakenOverError(u)
	}
	if plan.IsSingleRepo() {
		if err := oci.CheckName(s.Repo); err != nil {
			return err
		}
		if _, _, err := set.Locate(s.Repo); err != nil {
			return err
		}
	}
	if old, err := k.findPlan(p, s.Repo); err == nil {
		warnOfWiderSync(p, old.Sync, s)
	}
	var resolved settings.PatternResolver // Normalize has given the pattern the mesh's names
	resolved.ResolveFolderRule(p, "", []string{s.Repo}, false)
	if !u.IsOnline() {
		p.Warnf("%s is offline: the sync begins once it is online", u.Host)
	}
	record := syncRecord{Sync: s, Added: time.Now()}
	if !plan.hours.contains(record.Added) {
		p.Warnf("the sync runs from %s UTC; flotilla sync run starts it now", strings.Replace(s.Hours, "-", " to ", 1))
		return k.store.syncTable().Put(p, plan.key, record)
	}
	p.AfterCommit(func(ctx context.Context, _ *settings.Result) error {
		if err := k.store.start(ctx, s.Repo); err != nil {
			k.store.log.Info("a new sync begins later", "repositories", s.Repo, "error", err, "request", oci.RequestID(ctx))
		}
		return nil
	})
	return k.store.syncTable().Put(p, plan.key, record)
}

// Delete implements settings.Kind; it uses only the Repo.
func (k syncKind) Delete(_ context.Context, p *settings.Plan, s admin.Sync) error {
	plan, err := k.findPlan(p, s.Repo)
	if err != nil {
		return err
	}
	return k.store.deleteSync(p, plan)
}

// deleteSync stages the removal of a sync and its outcome.
func (st *Store) deleteSync(p *settings.Plan, plan *Plan) error {
	// The outcome goes unconditionally: a run may store its first one at this moment.
	p.Stage(settings.Change{Key: syncedPrefix + plan.key})
	return st.syncTable().Delete(p, plan.key)
}

// findPlan returns the stored sync of a repository pattern, in any spelling, or ErrNotFound.
func (k syncKind) findPlan(from settings.Reader, pattern string) (*Plan, error) {
	set, err := k.store.upstreams.LoadFrom(from)
	if err != nil {
		return nil, err
	}
	plans, err := k.store.loadPlans(from)
	if err != nil {
		return nil, err
	}
	resolved, _ := set.ResolvePattern(pattern) // its upstream may have been removed
	for _, plan := range plans {
		if plan.Repo == pattern || plan.Repo == resolved {
			return plan, nil
		}
	}
	return nil, oci.ErrNotFound.Because("there is no sync of %.255s", pattern)
}
