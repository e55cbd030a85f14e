package admin

import (
	"cmp"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Whereabouts is the response of GET /flotilla/v1/where: the nodes that hold each
// manifest and blob of an image.
type Whereabouts struct {
	Repository string        `json:"repository"`
	Reference  string        `json:"reference"` // the requested tag or digest
	Digest     digest.Digest `json:"digest"`    // the manifest that Reference resolves to
	// Degraded reports that the tag was resolved from local metadata that may be stale.
	Degraded bool `json:"degraded,omitempty"`
	// Age is the maximum age of that metadata, or zero if unknown.
	Age time.Duration `json:"age,omitempty"`
	// Parts lists each manifest and blob once, after the first manifest that refers to it. A
	// non-distributable layer is listed only if the repository has it.
	Parts []ImagePart `json:"parts"`
	// ExternalLayers are the non-distributable layers that the repository lacks. Clients fetch them from the URLs in the manifest.
	ExternalLayers []digest.Digest `json:"externalLayers,omitempty"`
	// More reports that Parts is incomplete, because the image has too many parts or a
	// manifest could not be read.
	More   bool        `json:"more,omitempty"`
	Zones  []ZoneParts `json:"zones"`            // every zone of the mesh, sorted by name
	Silent []NodeName  `json:"silent,omitempty"` // members that did not respond
	// Blocked is the refusal that a pull of the image gets, whichever zones hold it.
	Blocked string `json:"blocked,omitempty"`
	// Unconfirmed says why the upstream of a mirrored image may have parts that are not listed, such as
	// signatures or a newer image. It is set only if the request names a zone that holds the listed parts.
	Unconfirmed string `json:"unconfirmed,omitempty"`
	// Upstream is set for a mirrored tag if the request has the parameter recheck.
	Upstream UpstreamTag `json:"upstream,omitzero"`
}

// UpstreamTag is the result of checking a mirrored tag at its upstream.
type UpstreamTag struct {
	// Digest is the image that a pull gets now. The mesh's own tag moves there once the image has been copied.
	Digest digest.Digest `json:"digest"`
	// IsStale tells that the upstream did not answer in time, so that Digest is the last known one.
	IsStale bool `json:"stale,omitempty"`
}

// ImagePart is one manifest or blob of an image.
type ImagePart struct {
	Kind     string        `json:"kind"` // "index", "manifest", "config" or "layer"
	Digest   digest.Digest `json:"digest"`
	Size     int64         `json:"size"`
	Platform string        `json:"platform,omitempty"` // os/architecture/variant of a manifest, as its index lists it
	State    string        `json:"state"`              // PartPlaced, PartInLog, PartAbsent or PartUnknown
	// Holders maps each zone to the names of its nodes that hold the part. It is set for PartPlaced.
	Holders map[string][]string `json:"holders,omitempty"`
	// Bucket is BucketReadable or BucketUnreadable if the part is saved in the mesh's bucket.
	Bucket string `json:"bucket,omitempty"`
	// Lacking names the nodes that should hold the part, and reported not holding it.
	Lacking []string `json:"lacking,omitempty"`
	// AttachedTo is set for the parts of a signature or another attachment. It is the manifest that
	// the attachment refers to, or that its tag is named after.
	AttachedTo digest.Digest `json:"attachedTo,omitempty"`
}

// IsMissingBlob reports whether p is a config or layer that no zone can serve, because it is lost or
// the repository is not known to have it.
func (p ImagePart) IsMissingBlob() bool {
	return (p.State == PartAbsent || p.State == PartUnknown) && (p.Kind == "config" || p.Kind == "layer")
}

// The values of ImagePart.State.
const (
	PartPlaced  = "placed"  // stored as a blob on the nodes in Holders
	PartInLog   = "inlog"   // a small manifest, which every node stores in its metadata
	PartAbsent  = "absent"  // the repository lacks the part, or every copy is lost
	PartUnknown = "unknown" // the responding node lacks a record of the part, and cannot prove that it is absent
)

// The values of ImagePart.Bucket.
const (
	BucketReadable   = "readable"
	BucketUnreadable = "unreadable"
)

// NewBucketError returns the error for content that no disk has, while the bucket fails.
func NewBucketError(content string) error {
	return oci.ErrUnavailable.Because("%s depends on the mesh's bucket, which does not supply it now: flotilla status names the cause", content)
}

// AttestationPlatform is the platform under which BuildKit lists an attestation in an index.
const AttestationPlatform = "unknown/unknown"

// ZoneParts reports how many of an image's placed parts the nodes of one zone hold between them.
type ZoneParts struct {
	Zone    string `json:"zone"`
	Blobs   int    `json:"blobs"`   // parts that some node of the zone holds, or its bucket
	Of      int    `json:"of"`      // all placed parts of the image, and its missing blobs
	Missing int64  `json:"missing"` // total size in bytes of the parts that the zone lacks
	// InBucket counts those of Blobs that are on none of the zone's disks, because the bucket relieves these.
	InBucket int `json:"inBucket,omitempty"`
	// Unsure reports that some members of the zone did not respond, so the zone may hold more.
	Unsure bool `json:"unsure,omitempty"`
	// Received is how many bytes of Missing have arrived so far. If the request names a zone,
	// Received and Why are set for that zone only.
	Received int64 `json:"received,omitempty"`
	// Why explains what delays the remaining bytes, if that is known.
	Why string `json:"why,omitempty"`
	// Delta is set like Why, if one of the missing blobs comes as a delta.
	Delta sitelist.DeltaProgress `json:"delta,omitzero"`
}

// Left returns how many bytes the zone has yet to receive.
func (z ZoneParts) Left() int64 { return max(z.Missing-z.Received, 0) }

// Absent returns the platforms of the child manifests that the mesh lacks, or the digest of a
// child without a platform. Zones does not count the blobs of these manifests.
func (w Whereabouts) Absent() (images []string) {
	for _, p := range w.Parts {
		if p.State == PartAbsent && (p.Kind == "manifest" || p.Kind == "index") && p.Platform != AttestationPlatform {
			images = append(images, cmp.Or(p.Platform, p.Digest.String()))
		}
	}
	return images
}

// MissingAt returns the placed parts that no node of the zone is known to hold.
func (w Whereabouts) MissingAt(zone string) (missing []digest.Digest) {
	for _, p := range w.Parts {
		if p.State == PartPlaced && len(p.Holders[zone]) == 0 {
			missing = append(missing, p.Digest)
		}
	}
	return missing
}
