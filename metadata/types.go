package metadata

import "github.com/flotilla-registry/flotilla/metadata/state"

// These aliases let other packages use the data types of package state without importing it.
type (
	AuditEntry        = state.AuditEntry
	AuditQuery        = state.AuditQuery
	Blob              = state.Blob
	ChangeKind        = state.ChangeKind
	Candidate         = state.Candidate
	Cluster           = state.Cluster
	Epoch             = state.Epoch
	Freshness         = state.Freshness
	Holders           = state.Holders
	Look              = state.Look
	Manifest          = state.Manifest
	Member            = state.Member
	NameChange        = state.NameChange
	Page              = state.Page
	RepositorySummary = state.RepositorySummary
	Scope             = state.Scope
	Setting           = state.Setting
	TagCounts         = state.TagCounts
	TagDetails        = state.TagDetails
	TagMove           = state.TagMove
	TagQuery          = state.TagQuery
	Want              = state.Want
)

// NewScope returns the Scope of repository patterns. Without a pattern, it is empty.
func NewScope(patterns ...string) Scope { return state.NewScope(patterns...) }

// The values of ChangeKind.
const (
	TagSet          = state.TagSet
	TagRemoved      = state.TagRemoved
	ManifestDeleted = state.ManifestDeleted
	BlobDeleted     = state.BlobDeleted
)

// The values of Candidate.Kind.
const (
	CandidateLink     = state.CandidateLink
	CandidateManifest = state.CandidateManifest
)

// The values of Look.
const (
	Further   = state.Further
	Elsewhere = state.Elsewhere
	Enough    = state.Enough
)

// AnyTag is reported by Homes in place of the remaining tags when a search reaches its limit. It is
// not a valid tag.
const AnyTag = state.AnyTag
