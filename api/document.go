package api

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/internal/document"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// SettingsCatalog is the part of metadata.Catalog that stores settings.
type SettingsCatalog = document.SettingsCatalog

// EntryChecks validate single entries of the sections that other packages provide. Each is optional.
type EntryChecks = document.EntryChecks

// Settings returns the settings that the catalog replicates.
func Settings(c *metadata.Catalog) settings.Store { return document.NewMeshStore(c) }

// SettingsOf is Settings for any implementation of SettingsCatalog.
func SettingsOf(c SettingsCatalog) settings.Store { return document.NewStore(c) }

// Document returns the configuration document of a mesh. featureSections is Admin.Sections.
func Document(c *metadata.Catalog, a *auth.Authority, featureSections []settings.Section) settings.Document {
	return document.New(c, a, featureSections)
}

// DocumentSchema returns the JSON Schema of the configuration document.
func DocumentSchema() ([]byte, error) { return document.Schema() }

// CheckDocumentWith returns the mistakes that show without a mesh in a document from settings.Load.
func CheckDocumentWith(text []byte, checks EntryChecks) error { return document.Check(text, checks) }

// CheckDocumentForNewMesh returns the error with which a mesh without any settings would refuse text. a
// and featureSections must stand for such a mesh. The section "settings" is left to CheckDocumentWith.
func CheckDocumentForNewMesh(ctx context.Context, text []byte, a *auth.Authority, featureSections []settings.Section) error {
	return document.CheckForNewMesh(ctx, text, a, featureSections)
}

// KeepDeleted returns the setting keepDeleted, or 0 if it has its default.
func KeepDeleted(from settings.Reader) (time.Duration, error) {
	h, err := document.LoadHousekeeping(from)
	return h.KeepDeleted, err
}

// KeepReleases returns the setting keepReleases, or 0 if it was never set.
func KeepReleases(from settings.Reader) (int, error) { return document.LoadKeepReleases(from) }

// PlannedKeepUntagged returns the setting keepUntagged as it will be after the plan of a document.
func PlannedKeepUntagged(p *settings.Plan, catalog *metadata.Catalog) time.Duration {
	return document.PlannedKeepUntagged(p, catalog)
}

func (s *server) currentHousekeeping() (document.Housekeeping, error) {
	return s.housekeeping.Get(s.Catalog.SettingsVersion, func() (document.Housekeeping, error) {
		return document.LoadHousekeeping(Settings(s.Catalog))
	})
}
