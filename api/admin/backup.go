package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// Names of the entries of a backup archive, in their order.
const (
	// BackupBlobsPrefix is followed by a blob's algorithm, a slash and its hash.
	BackupBlobsPrefix = "blobs/"
	// BackupLastCopiesEntry has a line with the digest of each blob of a mirrored image that no upstream
	// can supply. No repository links these blobs, and the backup has those that the mesh had. Released
	// versions skip the entry, and an archive without such blobs lacks it.
	BackupLastCopiesEntry = "last-copies"
	// BackupReportEntry is a BackupReport. Only best-effort backups have it, and released versions
	// skip it.
	BackupReportEntry = "report.json"
	// BackupMetadataEntry ends a complete archive.
	BackupMetadataEntry = "catalogue"
	// BackupIncompleteEntry replaces BackupMetadataEntry if blobs are missing, so that no version
	// restores the archive as a complete one.
	BackupIncompleteEntry = "catalogue.incomplete"
)

// TokenKeysSetting names the setting with the keys that sign tokens and sessions. A backup leaves it out, because
// its reader could otherwise act as any account of the running mesh. Backups of 0.5.0 and earlier have it.
const TokenKeysSetting = "auth/token-keys"

// MaxMissingBlobs limits BackupReport.Missing.
const MaxMissingBlobs = 10_000

// BackupReport says what a best-effort backup lacks.
type BackupReport struct {
	// Stale reports that no leader confirmed the metadata. The backup has all changes until
	// CurrentAsOf, and may lack later ones.
	Stale       bool      `json:"stale,omitempty"`
	CurrentAsOf time.Time `json:"currentAsOf,omitzero"`
	// MissingTotal counts the blobs that could not be read. Missing lists the first of them.
	MissingTotal int           `json:"missingTotal,omitempty"`
	Missing      []MissingBlob `json:"missing,omitempty"`
	// Lost counts the blobs that the mesh had already lost. They are not in Missing,
	// because no backup could have them.
	Lost int `json:"lost,omitempty"`
}

// MissingBlob is a blob that a backup or a restore could not read.
type MissingBlob struct {
	Digest     digest.Digest `json:"digest"`
	Repository string        `json:"repository,omitempty"` // one of the repositories that use the blob
	Reason     string        `json:"reason"`
}

// ExistingTags is the response of GET /flotilla/v1/restore/tags: the tags that the restore of a
// repository would find.
type ExistingTags struct {
	Tags []ExistingTag `json:"tags"`
	More bool          `json:"more,omitempty"` // the next page starts after the last tag in Tags
}

// RestoredTagStack is the body of PUT /flotilla/v1/restore/tags: the images that a restored tag had named before.
type RestoredTagStack struct {
	Tag   string `json:"tag"`
	Stack string `json:"stack"` // one part from the backup's metadata, in base64; send the newest first
}

// ExistingTag is an entry of ExistingTags.
type ExistingTag struct {
	Tag       string        `json:"tag"`
	Digest    digest.Digest `json:"digest"`
	Immutable bool          `json:"immutable,omitempty"`
}

// ResumePoint is the response of GET /flotilla/v1/transfer.
type ResumePoint struct {
	Sent int64 `json:"sent"` // bytes of the request's body that the node has read
}
