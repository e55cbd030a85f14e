package state

import (
	"crypto/ed25519"
	"time"

	"github.com/opencontainers/go-digest"
)

// Cluster holds the identity of the mesh and its mesh-wide storage options.
type Cluster struct {
	ID          string // UUID
	Epoch       Epoch  // changed by disaster recovery, so that an old majority cannot return
	Replicas    int    // copies of each blob
	AllowSparse bool   // images may be pushed before their blobs

	UntaggedAfter time.Duration // retention of untagged manifests; 0 keeps them forever

	SurviveZone bool   // a push is confirmed only when it is durable in two zones, and votes spread over zones
	MainZone    string // zone that should hold the leader; "" leaves the choice to the voter plan
}

// Member is a node as recorded in the log.
type Member struct {
	ID      string            // UUID
	Name    string            // unique in the mesh
	Key     ed25519.PublicKey // binds the ID to the node that holds the private key
	Zone    string
	Weight  uint32 // share of blob ownership, in GiB; with 0 the member owns no blobs
	Level   uint32 // highest feature level that the member supports
	Address string // last announced host:port of the peer port; only a hint

	// Out and Draining stop the member from owning blobs, regardless of Weight. The member's own
	// announcements do not change them.
	Out      bool // the member has been down for a long time and is not back yet
	Draining bool // an operator is taking the member out of service

	NoVote bool // the member does not vote unless no other member can

	// Domain names the machine or rack whose failure takes the member down together with others. It
	// is compared only within a zone. "" means that the member shares a domain with no other.
	Domain string
}

// SharesDomain reports whether m and other are different members in the same failure domain.
func (m Member) SharesDomain(other Member) bool {
	return m.ID != other.ID && m.Domain != "" && m.Domain == other.Domain && m.Zone == other.Zone
}

// Owns reports whether m is eligible to own blobs.
func (m Member) Owns() bool { return m.Weight > 0 && !m.Out && !m.Draining }

// Manifest is a stored manifest. Body is nil if the bytes are stored as a blob under Digest. It is
// shared and must not be modified.
//
// Stale is set by reads by digest when the manifest is past its retention. Clients are then told
// that it is unknown, so they push it again before anything that references it. It expires half a
// link age later, which gives a client that saw it just before that long to reference it.
type Manifest struct {
	Freshness
	Digest    digest.Digest
	MediaType string
	Size      int64
	Body      []byte
	Stale     bool
}

// Blob is a link from a repository to a blob. Stale means that the link has been unused for half of
// its expiry age. HEAD then answers 404, so that clients push the blob again, while GET still serves
// it.
type Blob struct {
	Size  int64
	Stale bool
}

// RepositorySummary is a repository with its tag count and newest tag.
type RepositorySummary struct {
	Name   string
	Tags   int
	Newest TagDetails // most recently set tag; an attachment's only if there is no other; zero if there are no tags

	AttachmentTags int // how many of Tags are named after a digest, as cosign's are
}

// TagDetails describes a tag. A tag that predates the history counts as set when the history began.
type TagDetails struct {
	Name   string
	Digest digest.Digest
	Set    time.Time // log time of the latest push of the tag
	By     string    // account that pushed it; "" if anonymous
}

// ChangeKind is the type of a change in the history.
type ChangeKind byte

// The values of ChangeKind are stored, so only append to this list.
const (
	TagSet          ChangeKind = 1 + iota // a tag was created or moved
	TagRemoved                            // a tag was deleted, and its manifest kept
	ManifestDeleted                       // a manifest was deleted with all its tags
	BlobDeleted                           // a client deleted a blob (level 8)
)

// NameChange is an entry of the history.
type NameChange struct {
	Number     uint64 // increases by one with each change
	Kind       ChangeKind
	Time       time.Time // log time
	By         string    // account that made the change; "" if anonymous
	Repository string
	Digest     digest.Digest // new target of the tag; "" if the tag or its manifest was deleted
	Before     digest.Digest // previous target of the tag ("" if it is new), or the deleted manifest or blob
	Tags       []string      // the changed tag, or the first tags deleted with the manifest
	Tagged     int           // number of tags deleted with the manifest
	IsCopy     bool          // the tag was restored or put back, not pushed
}

// Page selects at most N items after Last, in byte order. A negative N selects the default page
// size.
type Page struct {
	Last  string
	N     int
	Scope Scope // only for lists of repositories
}

// Freshness tells how far a read may lag behind the leader. The zero value means that the read is
// linearizable, or its result immutable.
type Freshness struct {
	Degraded bool
	Age      time.Duration // upper bound on the lag if Degraded; 0 if unknown
}

// Setting is a replicated key-value pair. The key has 1 to 256 printable ASCII characters other than
// space.
type Setting struct {
	Key      string
	Value    []byte // at most 256 KiB
	Revision uint64 // index of the log entry that wrote the value; never 0
}

// Want is a blob that some member must hold.
type Want struct {
	Digest digest.Digest
	Size   int64
	Lost   bool // the blob is marked as lost: no member holds it
}
