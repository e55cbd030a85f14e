package document

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// NewMeshStore is NewStore for a catalog that also has the repositories.
func NewMeshStore(c *metadata.Catalog) settings.Store { return meshStore{NewStore(c), c} }

// meshStore lets package settings compare the patterns of rules with the repositories.
type meshStore struct {
	settings.Store
	catalog *metadata.Catalog
}

// ListRepositories returns the names in the pattern's scope, from this node's replica.
func (s meshStore) ListRepositories(pattern string) (names []string, err error) {
	err = s.catalog.ViewTags(func(view *metadata.TagView) error {
		return view.EachRepositoryIn(metadata.NewScope(pattern), func(repo string) error {
			names = append(names, repo)
			return nil
		})
	})
	return names, err
}

// SettingsCatalog is the part of metadata.Catalog that stores settings.
type SettingsCatalog interface {
	SettingsVersion() uint64
	Settings(prefix string) ([]metadata.Setting, error)
	Change(ctx context.Context, actor string, changes ...metadata.Change) (everywhere bool, err error)
	Sync(ctx context.Context) error
}

// NewStore returns the settings that the catalog replicates.
func NewStore(c SettingsCatalog) settings.Store { return catalogStore{c} }

// catalogStore adapts the catalog to package settings, which does not depend on Raft.
type catalogStore struct{ SettingsCatalog }

// Version implements settings.Store.
func (s catalogStore) Version() uint64 { return s.SettingsVersion() }

// List implements settings.Store.
func (s catalogStore) List(prefix string) ([]settings.Record, error) {
	stored, err := s.Settings(prefix)
	records := make([]settings.Record, len(stored))
	for i, setting := range stored {
		records[i] = settings.Record(setting)
	}
	return records, err
}

// Change implements settings.Store.
func (s catalogStore) Change(ctx context.Context, actor string, changes ...settings.Change) (everywhere bool, err error) {
	return s.SettingsCatalog.Change(ctx, actor, toCatalogChanges(changes)...)
}

// ListRepositories implements settings.Store. A SettingsCatalog does not know them.
func (catalogStore) ListRepositories(string) ([]string, error) { return nil, errors.ErrUnsupported }

func toCatalogChanges(changes []settings.Change) []metadata.Change {
	converted := make([]metadata.Change, len(changes))
	for i, change := range changes {
		converted[i] = metadata.Change(change)
	}
	return converted
}

// clusterChangeKey carries a metadata.ClusterChange through a plan. The mesh's settings are fields of
// the cluster record, so clusterStore takes this key out, and it is never stored.
const clusterChangeKey = "cluster"

// clusterStore commits the section "settings" in the same Raft entry as the other sections.
type clusterStore struct{ meshStore }

// Change implements settings.Store.
func (s clusterStore) Change(ctx context.Context, actor string, changes ...settings.Change) (everywhere bool, err error) {
	i := slices.IndexFunc(changes, func(c settings.Change) bool { return c.Key == clusterChangeKey })
	if i < 0 {
		return s.Store.Change(ctx, actor, changes...)
	}
	var cc metadata.ClusterChange
	if err := json.Unmarshal(changes[i].Value, &cc); err != nil {
		return false, fmt.Errorf("decode the mesh's settings: %w", err)
	}
	return s.catalog.ChangeWithCluster(ctx, actor, cc, toCatalogChanges(slices.Concat(changes[:i], changes[i+1:]))...)
}
