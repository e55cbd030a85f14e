package admin

import (
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// BundleRequest is the body of POST /flotilla/v1/bundles/export. It has Site, or Repos, Names or both.
type BundleRequest struct {
	Site      string          `json:"site,omitempty"`
	Repos     []string        `json:"repos,omitempty"`     // patterns
	Tags      []string        `json:"tags,omitempty"`      // patterns; empty selects all tags
	Platforms []string        `json:"platforms,omitempty"` // empty selects all
	Have      []digest.Digest `json:"have,omitempty"`      // blobs that the site has, and the bundle omits
	// List, Names and Attachments are as in a SitePin. A bundle removes the tags that its List had before and has dropped.
	List        string   `json:"list,omitempty"`
	Names       NameList `json:"names,omitempty"`
	Attachments []string `json:"attachments,omitempty"`
	// Deltas replaces blobs by deltas from those in Have.
	Deltas bool `json:"deltas,omitempty"`
	// DeltaFormats is that of the site's Inventory. Without it, the deltas have the format that all versions read.
	DeltaFormats []string `json:"deltaFormats,omitempty"`
	// AllowIncomplete exports the rest if a pattern or pin selects no tag, or a named image or platform is absent.
	AllowIncomplete bool `json:"allowIncomplete,omitempty"`
	// OmitBlobs ends the archive after the manifests, which is enough for a preview.
	OmitBlobs bool `json:"omitBlobs,omitempty"`
	// ClientSigns says that the client replaces the signature, so the mesh's key is not used.
	ClientSigns bool `json:"clientSigns,omitempty"`
}

// InventoryFormat is the version of Inventory, and MaxInventoryBlobs the limit of its list.
const (
	InventoryFormat   = 1
	MaxInventoryBlobs = 200_000
)

// Inventory is the response of GET /flotilla/v1/bundles/inventory: the blobs that a site has, and
// will keep. Readers ignore unknown fields.
type Inventory struct {
	Format  int             `json:"format"`
	Created time.Time       `json:"created"`
	Blobs   []digest.Digest `json:"blobs"`
	Receipt *Receipt        `json:"receipt,omitempty"` // nil if the inventory has none
	// DeltaFormats names the formats of deltas that the site can rebuild. It is nil if the site names none.
	DeltaFormats []string `json:"deltaFormats,omitempty"`
}

// Receipt is a site's report in a form that may reach the centre weeks later, and out of order.
type Receipt struct {
	Site   string `json:"site,omitempty"`   // empty until the mesh has imported a bundle for a site
	Serial string `json:"serial,omitempty"` // of the site's newest list
	// Applied is the Raft index of the site, which orders its receipts even if its clock is set back.
	Applied uint64          `json:"applied"`
	Report  sitelist.Report `json:"report"` // its Instance is the ID of the site's mesh
	// Logbook has all entries of the site's logbook, as in a sitelist.LogbookUpload.
	Logbook []byte `json:"logbook,omitempty"`
}

// BundleKey is a public key that signs bundles.
type BundleKey struct {
	Key   string   `json:"key"`
	ID    string   `json:"id,omitempty"`    // the short name that messages show
	Allow []string `json:"allow,omitempty"` // of a trusted key: the repositories that its bundles may change
}

// TrustedKeys is the response of GET /flotilla/v1/bundles/trust.
type TrustedKeys struct {
	Keys []BundleKey `json:"keys"`
}

// ImportOptions are the parameters of POST /flotilla/v1/bundles/import.
type ImportOptions struct {
	DryRun bool
	// AllowOlder applies a bundle that is older than the newest one, is from another centre or for
	// another site, or drops most tags.
	AllowOlder bool
}

// BundleImport lists the changes that an import has made, or for a dry run would make.
type BundleImport struct {
	Tags int `json:"tags"` // on the bundle's list
	// Blobs are those of the bundle that the mesh needed, and Bytes is their size. A delta counts with its own digest and size.
	Blobs []digest.Digest `json:"blobs,omitempty"`
	Bytes int64           `json:"bytes"`
	// LacksBytes is, in a dry run, the space that deleting old images would have to free.
	LacksBytes int64 `json:"lacksBytes,omitempty"`

	Switched   []string        `json:"switched,omitempty"` // tags that were created or moved, as REPO:TAG
	Removed    []string        `json:"removed,omitempty"`
	Incomplete []UnchangedTag  `json:"incomplete,omitempty"`
	Missing    []digest.Digest `json:"missing,omitempty"` // blobs that neither the mesh nor the bundle has
	// Blocked has the tags that the bundle leaves as they are, because the centre has blocked their images.
	Blocked []string `json:"blocked,omitempty"`
	// Held says why the bundle may not move or remove tags without AllowOlder, or is empty.
	Held string `json:"held,omitempty"`
	// Older is set if the mesh has a newer list. The bundle then only supplies the blobs that this list
	// lacks, and the other fields describe the newer list.
	Older bool `json:"older,omitempty"`
}

// UnchangedTag is a tag that does not point to the image that the list names.
type UnchangedTag struct {
	Name   string `json:"name"` // REPO:TAG
	Reason string `json:"reason"`
}
