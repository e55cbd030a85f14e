package api

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// keeperKind provides the document's upstreams section to programs that set Admin.UpstreamKeeper
// but not Admin.Sections. An UpstreamKeeper cannot join a plan, so its changes follow the commit.
type keeperKind struct {
	UpstreamKeeper
	catalog *metadata.Catalog
}

// AddUpstream implements UpstreamKeeper.
func (k keeperKind) AddUpstream(ctx context.Context, actor string, u admin.Upstream) (admin.UpstreamChange, error) {
	if err := CheckUpstreamLevel(k.catalog); err != nil {
		return admin.UpstreamChange{}, err
	}
	return k.UpstreamKeeper.AddUpstream(ctx, actor, u)
}

// List implements settings.Kind.
func (k keeperKind) List(*settings.Plan) ([]admin.Upstream, error) { return k.UpstreamSettings() }

// Normalize implements settings.Kind.
func (k keeperKind) Normalize(_ *settings.Plan, u admin.Upstream) (admin.Upstream, error) {
	return k.CheckUpstream(u)
}

// Describe implements settings.Kind.
func (keeperKind) Describe(u admin.Upstream) (id, line string) { return u.Host, u.Describe() }

// Put implements settings.Kind.
func (k keeperKind) Put(_ context.Context, p *settings.Plan, u admin.Upstream) error {
	p.AfterCommit(func(ctx context.Context, result *settings.Result) error {
		change, err := k.AddUpstream(ctx, p.Actor(), u)
		result.Merge(settings.Result(change))
		return err
	})
	return nil
}

// Delete implements settings.Kind.
func (k keeperKind) Delete(_ context.Context, p *settings.Plan, u admin.Upstream) error {
	p.AfterCommit(func(ctx context.Context, result *settings.Result) error {
		change, err := k.RemoveUpstream(ctx, p.Actor(), u.Host)
		result.Merge(settings.Result(change))
		return err
	})
	return nil
}

// CheckDocument returns the mistakes that show without a mesh in a document from settings.Load:
// those of syntax, names and types, and those in the access policy and the accounts.
//
// Deprecated: use CheckDocumentWith.
func CheckDocument(text []byte) error { return CheckDocumentWith(text, EntryChecks{}) }
