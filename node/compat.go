package node

import (
	"context"
	"io"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/backup"
)

// These aliases keep released names working. Package admin defines and documents the types.
type (
	ClusterStatus  = admin.ClusterStatus
	CopiesStatus   = admin.CopiesStatus
	DiskStatus     = admin.DiskStatus
	Dropped        = admin.Dropped
	Failing        = admin.Failing
	Garbage        = admin.Garbage
	GarbageEntry   = admin.GarbageEntry
	HistoryList    = admin.HistoryList
	ImageList      = admin.ImageList
	ImageOutline   = admin.ImageOutline
	ImagePart      = admin.ImagePart
	ImageSummary   = admin.ImageSummary
	MemberStatus   = admin.MemberStatus
	NodeName       = admin.NodeName
	NodeStatus     = admin.NodeStatus
	Pin            = admin.Pin
	PinChange      = admin.PinChange
	PinFailure     = admin.PinFailure
	PinStatus      = admin.PinStatus
	PinsStatus     = admin.PinsStatus
	Restored       = admin.Restored
	Status         = admin.Status
	Sync           = admin.Sync
	SyncChange     = admin.SyncChange
	SyncFailure    = admin.SyncFailure
	SyncStatus     = admin.SyncStatus
	SyncsStatus    = admin.SyncsStatus
	TagChange      = admin.TagChange
	TagInfo        = admin.TagInfo
	TagList        = admin.TagList
	TransferStatus = admin.TransferStatus
	Upstream       = admin.Upstream
	UpstreamChange = admin.UpstreamChange
	UpstreamStatus = admin.UpstreamStatus
	VotesStatus    = admin.VotesStatus
	Whereabouts    = admin.Whereabouts
	ZoneParts      = admin.ZoneParts
	ZoneTraffic    = admin.ZoneTraffic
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

// Names of the entries of a backup archive.
const (
	ArchiveBlobs     = backup.BlobsPrefix
	ArchiveCatalogue = backup.MetadataEntry
)

// Backup implements api.Archive.
func (n *Node) Backup(ctx context.Context, w io.Writer, blobs bool) error {
	return n.archiver.Backup(ctx, w, blobs)
}

// Restore implements api.Archive.
func (n *Node) Restore(ctx context.Context, r io.Reader) (any, error) {
	return n.archiver.Restore(ctx, r)
}
