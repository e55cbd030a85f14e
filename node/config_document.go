package node

import (
	"context"
	"log/slog"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/autoapply"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
	"github.com/flotilla-registry/flotilla/node/internal/quota"
	"github.com/flotilla-registry/flotilla/node/internal/retention"
	"github.com/flotilla-registry/flotilla/node/internal/webhook"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// checkApplyFile validates the configuration document named by --apply. If a node in this state may create a
// mesh, it also checks that a new mesh would accept the document.
func (c Config) checkApplyFile(state nodeState) error {
	mayCreateMesh := c.createsMesh(state) || state.Founding || state.meshID() == "" && slices.Contains(c.Expect, c.Name)
	_, err := autoapply.Load(c.Apply, func(document []byte) error {
		if err := c.checkDocument(document); err != nil || !mayCreateMesh {
			return err
		}
		return c.checkDocumentForNewMesh(document)
	})
	return err
}

// checkDocument returns the errors in a configuration document that do not depend on the state of a mesh.
func (c Config) checkDocument(document []byte) error {
	return api.CheckDocumentWith(document, api.EntryChecks{
		Upstream:    func(u admin.Upstream) error { _, err := mirror.Check(u); return err },
		Sync:        mirror.CheckSync,
		Pin:         func(p admin.Pin) error { return prefetch.CheckPin(p, namePattern.MatchString) },
		SitePin:     fleet.CheckPin,
		Quota:       c.quotasWithoutMesh().CheckEntry,
		Retention:   c.checkRetentionRules,
		Webhook:     CheckWebhook,
		IsValidZone: namePattern.MatchString,
		LinkAge:     c.Unused,
	})
}

// CheckWebhook returns the mistakes in a webhook that do not depend on the state of a mesh.
func CheckWebhook(w admin.Webhook) error { return webhook.Check(w, namePattern.MatchString) }

// CheckQuota returns the mistakes in a quota that do not depend on the state of a mesh.
func CheckQuota(q admin.Quota) error { return quota.Check(q) }

func (c Config) checkRetentionRules(rules []admin.RetentionRule, src *settings.Source) error {
	return retention.CheckRules(rules, src, c.Unused)
}

// checkDocumentForNewMesh checks that a new, empty mesh would accept document. It is a dry run through the
// code that applies each section on a real node, so both reject the same documents.
func (c Config) checkDocumentForNewMesh(document []byte) error {
	const cheapestHashCost = 4 // no hash is stored
	log := slog.New(slog.DiscardHandler)
	authority, err := auth.New(auth.Config{Settings: settings.EmptyStore{}, Mesh: func() string { return "" }, FeatureLevel: c.announcedLevel, Cost: cheapestHashCost, Log: log})
	if err != nil {
		return err
	}
	m := mirror.NewForDryRun(mirror.Config{
		MeshLevel: c.announcedLevel, Log: log,
		CheckUpstreamLevel: func() error { return api.CheckLevelForUpstreams(c.announcedLevel()) },
	})
	pins := prefetch.New()
	pins.Connect(prefetch.Config{Catalog: emptyCatalog{}, Mirror: m, IsValidZone: namePattern.MatchString, FeatureLevel: c.announcedLevel, Log: log})
	centre := fleet.New()
	centre.Connect(fleet.Config{FeatureLevel: c.announcedLevel, PatternResolver: m.PatternResolver, Log: log})
	rules := retention.New()
	rules.Connect(retention.Config{FeatureLevel: c.announcedLevel, LinkAge: c.Unused, Log: log})
	sections := listFeatureSections(m, pins, centre, c.quotasWithoutMesh(), rules, webhook.SectionForDryRun(c.announcedLevel, namePattern.MatchString))
	return api.CheckDocumentForNewMesh(context.Background(), document, authority, sections)
}

// emptyCatalog has the methods that the staging of a pin calls.
type emptyCatalog struct{ prefetch.Catalog }

// Members implements prefetch.Catalog.
func (emptyCatalog) Members() []metadata.Member { return nil }

// Images implements prefetch.Catalog.
func (emptyCatalog) Images(context.Context, func(string) bool, func(string, digest.Digest, []string) bool) error {
	return nil
}
