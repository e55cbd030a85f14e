package mirror

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Both settings of a sync end with the same hash of its repositories.
const (
	syncPrefix   = "sync/"   // an api.Sync in JSON
	syncedPrefix = "synced/" // an outcome in JSON: how its last run ended

	maxSyncs     = 256
	maxPlatforms = 20
	usualEvery   = 6 * time.Hour
	leastEvery   = 5 * time.Minute
	mostEvery    = 366 * 24 * time.Hour
)

// syncPlan is a sync made ready to be run.
type syncPlan struct {
	api.Sync
	key       string // what follows the prefix
	folder    string // the first component of the repositories
	revision  uint64
	repos     oci.Pattern
	platforms []v1.Platform
	last      syncOutcome
	pinOnly   bool // made by keeping for a tag that no sync is for: signatures are not copied
}

// cause is what the bytes of a run count as.
func (p *syncPlan) cause() string {
	if p.pinOnly {
		return CauseKeep
	}
	return CauseSync
}

// syncOutcome is how the last run of a sync ended, as the mesh keeps it.
type syncOutcome struct {
	Of uint64 `json:"of"` // revision of the sync
	api.SyncStatus
	Early bool `json:"early,omitempty"` // it gave up before its end, and is to be repeated soon
}

func syncKey(repo string) string {
	sum := sha256.Sum256([]byte(repo))
	return hex.EncodeToString(sum[:16])
}

// syncPlans returns the syncs as this node knows them, by repositories.
func (m *Mirror) syncPlans() ([]*syncPlan, error) {
	all, err := m.Catalog.Settings(syncPrefix)
	if err != nil || len(all) == 0 {
		return nil, err
	}
	ends, err := m.Catalog.Settings(syncedPrefix)
	if err != nil {
		return nil, err
	}
	last := map[string]syncOutcome{}
	for _, one := range ends {
		var o syncOutcome
		if json.Unmarshal(one.Value, &o) == nil { // else it is run anew
			last[strings.TrimPrefix(one.Key, syncedPrefix)] = o
		}
	}
	var plans []*syncPlan
	for _, one := range all {
		var s api.Sync
		err := json.Unmarshal(one.Value, &s)
		var p *syncPlan
		if err == nil {
			p, err = newPlan(s)
		}
		if err != nil {
			m.Log.Error("a sync that this version cannot read is not run", "key", one.Key, "error", err)
			continue
		}
		p.revision, p.last = one.Revision, last[p.key]
		plans = append(plans, p)
	}
	slices.SortFunc(plans, func(a, b *syncPlan) int { return cmp.Compare(a.Repo, b.Repo) })
	return plans, nil
}

// newPlan checks a sync whose repositories Resolve has seen.
func newPlan(s api.Sync) (*syncPlan, error) {
	bad := func(format string, args ...any) error { return oci.ErrUnsupported.Because(format, args...) }
	s.Every = cmp.Or(s.Every, usualEvery)
	if s.Every < leastEvery || s.Every > mostEvery {
		return nil, bad("a sync runs every %s at most, and once a year at least; clients get new images at once all the same", leastEvery)
	}
	p := &syncPlan{Sync: s, key: syncKey(s.Repo)}
	folder, _, _ := strings.Cut(s.Repo, "/")
	if p.folder = folder; strings.Contains(folder, "*") {
		return nil, bad("%.80q names no single upstream: begin with its host, such as docker.io", s.Repo)
	}
	var err error
	if p.repos, err = oci.ParsePattern(s.Repo); err != nil {
		return nil, bad("repositories %.80q: %v", s.Repo, err)
	}
	if len(s.Tags) > maxPatterns {
		return nil, bad("more than %d patterns of tags", maxPatterns)
	}
	for _, tag := range s.Tags {
		if err := oci.CheckTagPattern(tag); err != nil {
			return nil, bad("tag %.80q: %v", tag, err)
		}
	}
	if len(s.Platforms) > maxPlatforms {
		return nil, bad("more than %d platforms", maxPlatforms)
	}
	for _, text := range s.Platforms {
		platform, ok := oci.ParsePlatform(text)
		if !ok {
			return nil, bad("%.80q is no platform, such as linux/arm64 or linux/arm/v7", text)
		}
		p.platforms = append(p.platforms, platform)
	}
	return p, nil
}

// isSingleRepo reports whether the sync has only one repository.
func (p *syncPlan) isSingleRepo() bool { return !strings.Contains(p.Repo, "*") }

// syncUpstream returns the upstream of a sync, or nil.
func (m *Mirror) syncUpstream(p *syncPlan) *upstreamConfig {
	all := m.upstreamSet()
	if p.isSingleRepo() {
		return all.Lookup(p.Repo)
	}
	return cmp.Or(all.byFolder[p.folder], all.byFolder[everything])
}

// matchesTag reports whether a tag is copied for its own sake.
func (p *syncPlan) matchesTag(tag string) bool {
	return len(p.Tags) == 0 || slices.ContainsFunc(p.Tags, func(pattern string) bool { return oci.MatchTag(pattern, tag) })
}

// Syncs implements api.Syncer.
func (m *Mirror) Syncs(ctx context.Context) ([]api.Sync, error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	plans, err := m.syncPlans()
	var all []api.Sync
	for _, p := range plans {
		all = append(all, p.Sync)
	}
	return all, err
}

// syncName returns the repositories of a sync as the mesh calls them.
func (m *Mirror) syncName(text string) (string, error) {
	host, rest, _ := strings.Cut(text, "/")
	repo, ok := m.Resolve("", text)
	switch {
	case rest == "":
		return "", oci.ErrUnsupported.Because("%.80q names no repositories of an upstream, such as docker.io/library/alpine or registry.example/**", text)
	case !ok:
		return "", oci.ErrUnsupported.Because("%.80s is no upstream: begin with the host of one, or add it first with flotilla upstream add", host)
	case rest == "**":
		return folderOf(host) + "/**", nil
	}
	return repo, nil
}

// AddSync implements api.Syncer.
func (m *Mirror) AddSync(ctx context.Context, actor string, s api.Sync) (done api.SyncChange, err error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return done, err
	}
	if s.Repo, err = m.syncName(s.Repo); err != nil {
		return done, err
	}
	p, err := newPlan(s)
	if err != nil {
		return done, err
	}
	u := m.syncUpstream(p)
	if u == nil {
		return done, oci.ErrUnsupported.Because("%.80s is no upstream", p.folder)
	}
	if p.isSingleRepo() {
		if err := oci.CheckName(s.Repo); err != nil {
			return done, err
		}
		if _, _, err := m.upstreamFor(s.Repo); err != nil {
			return done, err
		}
	}
	if !u.IsOnline() {
		done.Warnings = append(done.Warnings, u.Host+" is not asked now: the sync begins once it is")
	}
	plans, err := m.syncPlans()
	if err != nil {
		return done, err
	}
	if i := slices.IndexFunc(plans, func(o *syncPlan) bool { return o.key == p.key }); i >= 0 {
		p.revision = plans[i].revision
	} else if len(plans) >= maxSyncs {
		return done, oci.ErrDenied.Because("there are %d syncs already, which is the most", len(plans))
	}
	value, err := json.Marshal(p.Sync)
	if err != nil {
		return done, fmt.Errorf("encode sync: %w", err)
	}
	if done.Everywhere, err = m.changeSync(ctx, actor, metadata.Change{Key: syncPrefix + p.key, Value: value, If: &p.revision}); err != nil {
		return done, err
	}
	if err := m.RunSync(ctx, s.Repo); err != nil {
		m.Log.Info("a new sync begins later", "repositories", s.Repo, "error", err, "request", oci.RequestID(ctx))
	}
	return done, nil
}

func (m *Mirror) changeSync(ctx context.Context, actor string, changes ...metadata.Change) (everywhere bool, err error) {
	everywhere, err = m.Catalog.Change(ctx, actor, changes...)
	if errors.Is(err, oci.ErrConflict) {
		err = oci.ErrConflict.Because("another request changed this sync at the same time; try again")
	}
	return everywhere, err
}

// findSync returns a sync by its repositories, in any form that names them.
func (m *Mirror) findSync(ctx context.Context, text string) (*syncPlan, error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	plans, err := m.syncPlans()
	if err != nil {
		return nil, err
	}
	named, _ := m.syncName(text) // its upstream may have been removed
	for _, p := range plans {
		if p.Repo == text || p.Repo == named {
			return p, nil
		}
	}
	return nil, oci.ErrNotFound.Because("there is no sync of %.255s", text)
}

// RemoveSync implements api.Syncer. What was copied stays, and keeps its copies.
func (m *Mirror) RemoveSync(ctx context.Context, actor, repo string) (done api.SyncChange, err error) {
	p, err := m.findSync(ctx, repo)
	if err != nil {
		return done, err
	}
	done.Everywhere, err = m.changeSync(ctx, actor, metadata.Change{Key: syncPrefix + p.key, If: &p.revision}, metadata.Change{Key: syncedPrefix + p.key})
	return done, err
}
