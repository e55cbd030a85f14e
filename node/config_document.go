package node

import (
	"context"
	"log/slog"
	"slices"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/autoapply"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// checkApplyFile validates the configuration document named by --apply. If a node in this state may create a
// mesh, it also checks that a new mesh would accept the document.
func (c Config) checkApplyFile(state datadir.State) error {
	createsMesh := c.createsMesh(state) || state.Founding
	mayCreateMesh := createsMesh || (state.MeshID() == "" && slices.Contains(c.Expect, c.Name))
	_, err := autoapply.Load(c.Apply, func(document []byte) error {
		if err := c.checkDocument(document); err != nil || !mayCreateMesh {
			return err
		}

		// The node may replace a member of a mesh that has the unsafe entries stored, and accepts the file.
		if err := c.checkDocumentForNewMesh(document); createsMesh || !settings.IsUnsafe(err) {
			return err
		}
		return nil
	})
	return err
}

// checkDocument returns the errors in a configuration document that do not depend on the state of a mesh.
func (c Config) checkDocument(document []byte) error {
	checks := api.EntryChecks{IsValidZone: namePattern.MatchString, LinkAge: c.Unused}
	for _, s := range c.listSectionsWithoutMesh() {
		s.addChecks(&checks)
	}
	return api.CheckDocumentWith(document, checks)
}

// listSectionsWithoutMesh returns the sections of all features. Their function live must not be called.
func (c Config) listSectionsWithoutMesh() (all []*documentSections) {
	unstarted := &Node{cfg: c, log: slog.New(slog.DiscardHandler)}
	for _, f := range unstarted.listFeatures() {
		if f.sections != nil {
			all = append(all, f.sections)
		}
	}
	return all
}

// checkDocumentForNewMesh checks that a new, empty mesh would accept document. It is a dry run through the
// code that applies each section on a real node, so both reject the same documents.
func (c Config) checkDocumentForNewMesh(document []byte) error {
	const cheapestHashCost = 4 // no hash is stored
	log := slog.New(slog.DiscardHandler)
	authority, err := auth.New(auth.Config{Settings: settings.EmptyStore{}, Mesh: func() string { return "" }, Cost: cheapestHashCost, Log: log})
	if err != nil {
		return err
	}
	m := mirror.NewForDryRun(mirror.Config{Log: log})
	var sections []settings.Section
	for _, s := range c.listSectionsWithoutMesh() {
		sections = append(sections, s.dryRun(m)...)
	}
	return api.CheckDocumentForNewMesh(context.Background(), document, authority, sections)
}
