package mirror

import (
	"context"
	"errors"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/waiting"
)

type upstreamConfig = upstreams.Upstream

// openSettings prepares the access to the stored upstreams and syncs.
func (m *Mirror) openSettings() {
	m.settings = api.SettingsOf(m.Catalog)
	m.upstreams = upstreams.New(upstreams.Config{
		Settings: m.settings, Catalog: m.Catalog, Seal: m.Seal, Unseal: m.Unseal,
		Advise: m.AdviseOnUpstream, Log: m.Log,
		AnonymousPatterns: m.AnonymousPatterns,
		IsOpenIn:          m.IsOpenIn,
		IsFromCentre:      func(repo string) bool { return m.SiteList != nil && m.SiteList.HasRepository(repo) },
		SiteList:          m.SiteList,
		CheckLevel:        m.Catalog.CheckLevel,
	})
	m.waiting = waiting.NewStore(m.settings, m.Catalog.ReadClocks)
	m.syncs = syncs.NewStore(m.settings, m.upstreams, m.startNewSync, m.Log)
}

// NewForDryRun returns a Mirror of a mesh without repositories, of which only Sections and
// PatternResolver work. It uses only the Log of cfg.
func NewForDryRun(cfg Config) *Mirror {
	m := &Mirror{Config: cfg, settings: settings.EmptyStore{}, upstreams: upstreams.New(upstreams.Config{
		Settings: settings.EmptyStore{}, Catalog: noRepositories{}, Log: cfg.Log,
		Seal:   func(_, text string) ([]byte, error) { return []byte(text), nil }, // nothing is stored
		Unseal: func(_ string, sealed []byte) (string, bool, error) { return string(sealed), true, nil },
	})}
	m.syncs = syncs.NewStore(m.settings, m.upstreams, nil, m.Log) // a dry run commits nothing
	return m
}

type noRepositories struct{}

// Repositories implements upstreams.Catalog.
func (noRepositories) Repositories(context.Context, metadata.Page, func(string) bool) (metadata.List[string], error) {
	return metadata.List[string]{}, nil
}

// FindUnsafe is the settings.UnsafeFinder for upstreams.
func (m *Mirror) FindUnsafe(from settings.Reader) ([]settings.UnsafeEntry, error) {
	return m.upstreams.FindUnsafe(from)
}

// Sections returns the mirror's sections of the configuration document: upstreams, then syncs.
func (m *Mirror) Sections() []settings.Section {
	return []settings.Section{m.upstreams.Section(), m.syncs.Section()}
}

// UpstreamRevisions returns the revision of each upstream's settings, by folder.
func (m *Mirror) UpstreamRevisions() map[string]uint64 {
	revisions := map[string]uint64{}
	for _, u := range m.upstreams.Current().All() {
		revisions[u.Folder] = u.Revision
	}
	return revisions
}

// Resolve implements api.Mirror.
func (m *Mirror) Resolve(host, name string) (repo string, ok bool) {
	return m.upstreams.Current().Resolve(host, name)
}

// Pushes implements api.Mirror.
func (m *Mirror) Pushes(repo string) error {
	return m.upstreams.Current().CheckPush(repo, func() bool { return m.Catalog.Cluster().AllowSparse })
}

// Names returns a function that reports whether a repository is mirrored. The function uses a
// snapshot of the settings, so it may be called while the metadata is locked.
func (m *Mirror) Names() func(repo string) bool {
	set := m.upstreams.Current()
	return func(repo string) bool { return set.Lookup(repo) != nil }
}

// upstreamFor returns the upstream of a mirrored repository and the repository's name there.
func (m *Mirror) upstreamFor(repo string) (*upstreamConfig, string, error) {
	return m.upstreams.Current().Locate(repo)
}

// upstreamForPeer returns the upstream of repo and the repository's name there, for a request from another
// node. If repo is unknown, it catches up with the leader and tries again, because a node that has just
// joined may lack an upstream that the sender knows.
func (m *Mirror) upstreamForPeer(ctx context.Context, repo string) (*upstreamConfig, string, error) {
	u, name, err := m.upstreamFor(repo)
	if !errors.Is(err, oci.ErrNameUnknown) {
		return u, name, err
	}
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, "", err
	}
	return m.upstreamFor(repo)
}

// Check returns u as it would be stored, or the reason why it is invalid.
func Check(u admin.Upstream) (admin.Upstream, error) { return upstreams.Normalize(u) }

// Add implements api.UpstreamKeeper.AddUpstream.
func (m *Mirror) Add(ctx context.Context, actor string, u admin.Upstream, edit admin.UpstreamEdit) (admin.UpstreamChange, error) {
	result, err := m.upstreams.Add(ctx, actor, u, edit)
	return admin.UpstreamChange(result), err
}

// EditUpstream implements api.MirrorEditor.
func (m *Mirror) EditUpstream(ctx context.Context, actor, host string, edit admin.UpstreamEdit) (admin.Applied, error) {
	return m.upstreams.Edit(ctx, actor, host, edit)
}

// Remove implements api.UpstreamKeeper.RemoveUpstream.
func (m *Mirror) Remove(ctx context.Context, actor, host string) (admin.UpstreamChange, error) {
	result, err := settings.Delete(ctx, m.settings, actor, m.upstreams, admin.Upstream{Host: host})
	return admin.UpstreamChange(result), err
}

// Upstreams returns the state of all upstreams, sorted by host.
func (m *Mirror) Upstreams(ctx context.Context) ([]admin.UpstreamStatus, error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	set, err := m.upstreams.Load()
	if err != nil {
		return nil, err
	}
	waitingTags, err := m.ListWaiting()
	if err != nil {
		return nil, err
	}
	statuses := m.collectStatuses(ctx, set.All())
	for i := range statuses {
		s := &statuses[i]
		s.Waiting = waitingTags[s.Host]
		u := set.ByFolder(upstreams.FolderOf(s.Host))
		s.Adopting, s.NeedsLogin = u.IsAdopting(), m.upstreams.Health(u).NeedsLogin
		if known, ok := errors.AsType[*oci.Error](m.upstreams.CheckSecrets(u)); ok {
			s.PasswordUnreadable = true
			s.Reachable = false
			s.Answer = known.Message
		}
	}
	return statuses, nil
}

// Registries returns what clients need to know of the upstreams that were not removed, sorted by host.
// It reads only local state.
func (m *Mirror) Registries() ([]admin.Registry, error) { return m.upstreams.Registries() }

// Warnings returns a line for each upstream that needs the operator's attention.
func (m *Mirror) Warnings() []string { return append(m.upstreams.Warnings(), m.waitingWarnings()...) }

// UpstreamHealth is what the settings alone show about an upstream.
type UpstreamHealth = upstreams.Health

// UpstreamHealth returns the health of each upstream that was not removed, by host. It reads only
// local state.
func (m *Mirror) UpstreamHealth() map[string]UpstreamHealth {
	all := map[string]UpstreamHealth{}
	for _, u := range m.upstreams.Current().All() {
		if !u.Removed {
			all[u.Spec().Host] = m.upstreams.Health(u)
		}
	}
	return all
}
