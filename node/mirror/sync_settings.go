package mirror

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// AddSync implements api.Syncer.
func (m *Mirror) AddSync(ctx context.Context, actor string, s admin.Sync) (admin.SyncChange, error) {
	kind := syncKind{m}
	result, err := settings.Update(ctx, m.settings, actor, func(p *settings.Plan) error {
		next, err := kind.Normalize(p, s)
		if err != nil {
			return err
		}
		if old, err := kind.findPlan(p, next.Repo); err == nil {
			warnOfReplacement(p, old.Sync, next)
		}
		return kind.Put(ctx, p, next)
	})
	return admin.SyncChange(result), err
}

// warnOfReplacement adds a warning to p that describes the sync old, which next replaces. An operator who
// adds REPO:v2 after REPO:v1 may expect a second sync, not a replacement.
func warnOfReplacement(p *settings.Plan, old, next admin.Sync) {
	_, before := syncKind{}.Describe(old)
	if _, after := (syncKind{}).Describe(next); before == after {
		return
	}
	var advice string
	both := slices.Compact(slices.Sorted(slices.Values(slices.Concat(old.Tags, next.Tags))))
	if len(next.Tags) > 0 && slices.ContainsFunc(old.Tags, func(tag string) bool { return !slices.Contains(next.Tags, tag) }) {
		advice = "; to keep the earlier tags too, add it again with --tag '" + strings.Join(both, "' --tag '") + "'"
	}
	p.Warnf("this replaces the %s%s", before, advice)
}

// RemoveSync implements api.Syncer. The images that the sync copied stay, and keep their copies.
func (m *Mirror) RemoveSync(ctx context.Context, actor, repo string) (admin.SyncChange, error) {
	result, err := settings.Delete(ctx, m.settings, actor, syncKind{m}, admin.Sync{Repo: repo})
	return admin.SyncChange(result), err
}

// CheckSync returns the mistakes in a sync that show without the mesh's upstreams.
func CheckSync(s admin.Sync) error {
	host, rest, hasFolder := strings.Cut(s.Repo, "/")
	if hasFolder {
		s.Repo = upstreams.FolderOf(host) + "/" + rest
	}
	_, err := compileSync(s)
	return err
}

// syncKind validates and stages syncs. It implements settings.Kind.
type syncKind struct{ m *Mirror }

// List implements settings.Kind.
func (k syncKind) List(p *settings.Plan) (syncs []admin.Sync, err error) {
	plans, err := k.m.loadSyncPlans(p)
	for _, plan := range plans {
		syncs = append(syncs, plan.Sync)
	}
	return syncs, err
}

// Normalize implements settings.Kind. A stored sync keeps its pattern even if its upstream was
// removed, so that an exported document can be applied again.
func (k syncKind) Normalize(p *settings.Plan, s admin.Sync) (admin.Sync, error) {
	set, err := k.m.upstreams.LoadFrom(p)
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
	set, err := k.m.upstreams.LoadFrom(p)
	if err != nil {
		return err
	}
	plan, err := compileSync(s)
	if err != nil {
		return err
	}
	if s.NeedsLevel7() {
		if err := k.m.upstreams.CheckNewFields("tag filters, hours, and patterns that begin with a wildcard"); err != nil {
			return err
		}
	}
	u := plan.upstreamIn(set)
	if u == nil {
		return upstreams.NotUpstreamError(plan.folder)
	}
	if u.TakenOver {
		return upstreams.TakenOverError(u)
	}
	if plan.isSingleRepo() {
		if err := oci.CheckName(s.Repo); err != nil {
			return err
		}
		if _, _, err := set.Locate(s.Repo); err != nil {
			return err
		}
	}
	if !u.IsOnline() {
		p.Warnf("%s is not asked now: the sync begins once it is", u.Host)
	}
	record := syncRecord{Sync: s, Added: time.Now()}
	if !plan.hours.contains(record.Added) {
		p.Warnf("the sync runs from %s UTC; flotilla sync run starts it now", strings.Replace(s.Hours, "-", " to ", 1))
		return k.m.syncTable().Put(p, plan.key, record)
	}
	p.AfterCommit(func(ctx context.Context, _ *settings.Result) error {
		if err := k.m.RunSync(ctx, s.Repo); err != nil {
			k.m.Log.Info("a new sync begins later", "repositories", s.Repo, "error", err, "request", oci.RequestID(ctx))
		}
		return nil
	})
	return k.m.syncTable().Put(p, plan.key, record)
}

// Delete implements settings.Kind; it uses only the Repo.
func (k syncKind) Delete(_ context.Context, p *settings.Plan, s admin.Sync) error {
	plan, err := k.findPlan(p, s.Repo)
	if err != nil {
		return err
	}
	return k.m.deleteSync(p, plan)
}

// deleteSync stages the removal of a sync and its outcome.
func (m *Mirror) deleteSync(p *settings.Plan, plan *syncPlan) error {
	// The outcome goes unconditionally: a run may store its first one at this moment.
	p.Stage(settings.Change{Key: syncedPrefix + plan.key})
	return m.syncTable().Delete(p, plan.key)
}

// findPlan returns the stored sync of a repository pattern, in any spelling, or ErrNotFound.
func (k syncKind) findPlan(from settings.Reader, pattern string) (*syncPlan, error) {
	set, err := k.m.upstreams.LoadFrom(from)
	if err != nil {
		return nil, err
	}
	plans, err := k.m.loadSyncPlans(from)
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
