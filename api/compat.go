package api

import "github.com/flotilla-registry/flotilla/api/admin"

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
