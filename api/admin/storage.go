package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// Garbage is the response of GET /flotilla/v1/gc: everything that garbage collection
// would delete if it ran now.
type Garbage struct {
	Entries []GarbageEntry `json:"entries"`
	More    bool           `json:"more"`             // Entries is truncated
	Silent  []string       `json:"silent,omitempty"` // names of members that did not respond

	// LaterBytes is the size of the blobs that recently lost their last manifest in a
	// repository. They are deleted after LaterAfter, unless another repository links them.
	LaterBytes int64     `json:"laterBytes,omitempty"`
	LaterAfter time.Time `json:"laterAfter,omitzero"`

	// IdleUploadBytes is the sum of DiskStatus.IdleUploadBytes over the members that responded.
	IdleUploadBytes int64 `json:"idleUploadBytes,omitempty"`
}

// GarbageEntry is a collectable link or manifest of a repository, or a collectable copy
// of a blob on one node.
type GarbageEntry struct {
	Kind   string        `json:"kind"`  // "link", "manifest" or "bytes"
	Where  string        `json:"where"` // name of the repository; for "bytes", name of the node
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size"` // -1 if unknown
	Since  time.Time     `json:"since"`
	Why    string        `json:"why"`
}

// Dropped is the response of POST /flotilla/v1/gc?deleted=, which frees the space of
// deleted images immediately.
type Dropped struct {
	Links int   `json:"links"` // blob links removed from repositories
	Bytes int64 `json:"bytes"` // bytes freed, summed over all disks
	// Unfinished names the members that may still hold unreferenced blobs. Regular garbage
	// collection deletes those after a day.
	Unfinished []string `json:"unfinished,omitempty"`
}

// Restored is the response of POST /flotilla/v1/restore: the contents of the backup.
type Restored struct {
	Blobs int   `json:"blobs"`
	Bytes int64 `json:"bytes"` // total size of the blobs
	// Opened reports that the backup had settings but no accounts, so the restore removed
	// the accounts of the mesh. The setting open decides whom it now serves.
	Opened bool `json:"opened,omitempty"`
	// Damaged counts the blobs that a best-effort restore skipped because of a wrong digest.
	Damaged int `json:"damaged,omitempty"`
	// Sites counts the restored sites. Those that were removed after the backup are valid again.
	Sites int `json:"sites,omitempty"`
	// Warning has a line for each setting or key of the backup that is not in effect. It is not a slice, so
	// that Restored can be compared.
	Warning string `json:"warning,omitempty"`
}

// StateHash is the response of GET /flotilla/v1/statehash. Nodes that report the same
// Index must report the same hash.
type StateHash struct {
	Index  uint64 `json:"index"`  // last Raft log entry that the hash covers
	SHA256 string `json:"sha256"` // hash of the node's metadata, in hexadecimal
}
