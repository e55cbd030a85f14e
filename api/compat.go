package api

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// These aliases keep released names working. Package admin defines and documents the types.
type (
	Dropped        = admin.Dropped
	Garbage        = admin.Garbage
	GarbageEntry   = admin.GarbageEntry
	HistoryList    = admin.HistoryList
	ImageList      = admin.ImageList
	ImageOutline   = admin.ImageOutline
	ImagePart      = admin.ImagePart
	ImageSummary   = admin.ImageSummary
	NodeName       = admin.NodeName
	Pin            = admin.Pin
	PinChange      = admin.PinChange
	PinFailure     = admin.PinFailure
	PinStatus      = admin.PinStatus
	PinsStatus     = admin.PinsStatus
	Sync           = admin.Sync
	SyncChange     = admin.SyncChange
	SyncFailure    = admin.SyncFailure
	SyncStatus     = admin.SyncStatus
	SyncsStatus    = admin.SyncsStatus
	TagChange      = admin.TagChange
	TagInfo        = admin.TagInfo
	TagList        = admin.TagList
	Upstream       = admin.Upstream
	UpstreamChange = admin.UpstreamChange
	UpstreamStatus = admin.UpstreamStatus
	Whereabouts    = admin.Whereabouts
	ZoneParts      = admin.ZoneParts
)

// These constants are defined and documented in package admin.
const (
	ChangeSet     = admin.ChangeSet
	ChangeMoved   = admin.ChangeMoved
	ChangeRemoved = admin.ChangeRemoved
	ChangeDeleted = admin.ChangeDeleted
	PartPlaced    = admin.PartPlaced
	PartInLog     = admin.PartInLog
	PartAbsent    = admin.PartAbsent
	PartUnknown   = admin.PartUnknown
	SyncDue       = admin.SyncDue
	SyncRunning   = admin.SyncRunning
	SyncWaiting   = admin.SyncWaiting
	SyncCurrent   = admin.SyncCurrent
	SyncBehind    = admin.SyncBehind
)

// keeperKind provides the document's upstreams section to programs that set Admin.UpstreamKeeper
// but not Admin.Sections. An UpstreamKeeper cannot join a plan, so its changes follow the commit.
type keeperKind struct {
	UpstreamKeeper
	catalog *metadata.Catalog
}

// AddUpstream implements UpstreamKeeper.
func (k keeperKind) AddUpstream(ctx context.Context, actor string, u Upstream) (UpstreamChange, error) {
	if err := CheckUpstreamLevel(k.catalog); err != nil {
		return UpstreamChange{}, err
	}
	return k.UpstreamKeeper.AddUpstream(ctx, actor, u)
}

// List implements settings.Kind.
func (k keeperKind) List(*settings.Plan) ([]Upstream, error) { return k.UpstreamSettings() }

// Normalize implements settings.Kind.
func (k keeperKind) Normalize(_ *settings.Plan, u Upstream) (Upstream, error) {
	return k.CheckUpstream(u)
}

// Describe implements settings.Kind.
func (keeperKind) Describe(u Upstream) (id, line string) { return u.Host, u.Describe() }

// Put implements settings.Kind.
func (k keeperKind) Put(_ context.Context, p *settings.Plan, u Upstream) error {
	p.AfterCommit(func(ctx context.Context, result *settings.Result) error {
		change, err := k.AddUpstream(ctx, p.Actor(), u)
		result.Merge(settings.Result(change))
		return err
	})
	return nil
}

// Delete implements settings.Kind.
func (k keeperKind) Delete(_ context.Context, p *settings.Plan, u Upstream) error {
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
