package state

import (
	"encoding/binary"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// verdict is the result code of a command. Receipts must be identical on all replicas, while error
// messages change between versions. So receipts store this number, and toResult converts it to an
// error.
type verdict byte

const (
	accepted verdict = iota // the values are stored in receipts, so only append to this list
	badName
	badTag
	badDigest
	badSize
	badRequest
	entryTooLarge
	blobUnknown
	manifestUnknown
	blobsMissing
	nameTaken
	keyMismatch
	idRemoved
	alreadyFounded
	notMember
	lastOwner
	notLaterEpoch
	levelTooLow
	usedSince
	othersDraining
	badSetting
	revisionMismatch
	settingsFull
	tagImmutable
	tagsMismatch
	deadlineMissed
	goalNeedsCopies
	tooFewCopies
	tooFewZones
	zoneUnknown
	zoneCannotLead
)

// decision is a verdict with the details that the client receives.
type decision struct {
	verdict verdict
	size    int64       // see Result.Size
	missing []rawDigest // for blobsMissing: the first missing blobs
	tag     string      // for tagImmutable: the tag
}

// These errors are also returned by checks that run before a command is proposed.
var (
	ErrNotMember   = oci.ErrDenied.Because("no member has this id")
	errBadSettings = oci.ErrDenied.Because("malformed settings: a key is 1 to %d printable characters, a value at most %d bytes, all of one change %d", maxSettingKeyLen, maxSettingSize, maxSettingsChangeSize)
)

// maxMissingBlobs limits the list of missing blobs in a result and its receipt.
const maxMissingBlobs = 32

func (d decision) toResult() *Result {
	r := &Result{Size: d.size}
	switch d.verdict {
	case accepted:
	case badName:
		r.Err = oci.ErrNameInvalid
	case badTag:
		r.Err = oci.ErrTagInvalid
	case badDigest:
		r.Err = oci.ErrDigestInvalid
	case badSize:
		r.Err = oci.ErrSizeInvalid
	case badRequest:
		r.Err = oci.ErrDenied.Because("malformed request")
	case entryTooLarge:
		r.Err = oci.ErrManifestTooLarge
	case blobUnknown:
		r.Err = oci.ErrBlobUnknown
	case manifestUnknown:
		r.Err = oci.ErrManifestUnknown
	case blobsMissing:
		missing := make([]string, len(d.missing))
		for i, m := range d.missing {
			missing[i] = string(formatDigest([]byte(m)))
		}
		r.Err = oci.ErrManifestBlobUnknown.WithDetail(missing)
	case nameTaken:
		r.Err = oci.ErrDenied.Because("name taken: another member has this name")
	case keyMismatch:
		r.Err = oci.ErrDenied.Because("this member's id belongs to another key")
	case idRemoved:
		r.Err = oci.ErrDenied.Because("this member was removed; its id cannot return")
	case alreadyFounded:
		r.Err = oci.ErrDenied.Because("this mesh exists already")
	case notMember:
		r.Err = ErrNotMember
	case lastOwner:
		r.Err = oci.ErrDenied.Because("no other member would store blobs")
	case notLaterEpoch:
		r.Err = oci.ErrDenied.Because("another recovery came first")
	case levelTooLow:
		r.Err = oci.ErrDenied.Because("every member runs a later version of flotilla: upgrade this node")
	case usedSince:
		r.Err = oci.ErrDenied.Because("the blob has been used since")
	case othersDraining:
		r.Err = oci.ErrDenied.Because("no other member stores blobs, and some are draining: cancel the drain of one of them first")
	case badSetting:
		r.Err = errBadSettings
	case revisionMismatch, tagsMismatch:
		r.Err = oci.ErrConflict
	case settingsFull:
		r.Err = oci.ErrDenied.Because("a mesh keeps %d settings at most, of %d bytes together", maxSettings, maxSettingsTotalSize)
	case tagImmutable:
		r.Err = oci.ErrDenied.Because("tag %s is immutable", d.tag)
	case deadlineMissed:
		r.Err = oci.ErrOverdue
	case goalNeedsCopies:
		r.Err = oci.ErrDenied.Because("surviving the loss of a zone needs at least 2 copies of each blob: run flotilla settings set survive node first")
	case tooFewCopies:
		r.Err = oci.ErrDenied.Because("surviving the loss of a zone needs at least 2 copies of each blob: run flotilla settings set copies 2 first")
	case tooFewZones:
		r.Err = oci.ErrDenied.Because("surviving the loss of a zone needs nodes that store blobs in at least 2 zones: join a node with another --zone first")
	case zoneUnknown:
		r.Err = oci.ErrDenied.Because("no member is in this zone: flotilla status lists the zones")
	case zoneCannotLead:
		r.Err = oci.ErrDenied.Because("no member of this zone can lead: each runs with --voter=false or --weight 0, or is draining")
	default: // a verdict of a newer version, received in a snapshot
		r.Err = oci.ErrDenied.Because("refused")
	}
	return r
}

// receipt stores the decision for a request ID, so that a retry gets the same result.
type receipt struct {
	index uint64
	at    int64 // log time
	decision
}

func (r receipt) encode() []byte {
	b := binary.AppendUvarint(nil, r.index)
	b = binary.AppendUvarint(b, uint64(r.at))
	b = binary.AppendUvarint(b, uint64(r.verdict))
	b = binary.AppendUvarint(b, uint64(r.size))
	if r.verdict == tagImmutable {
		return append(b, r.tag...)
	}
	for _, d := range r.missing {
		b = append(b, d...)
	}
	return b
}

func decodeReceipt(b []byte) (receipt, error) {
	f := recordReader{b: b}
	r := receipt{index: f.readUint(), at: f.readInt()}
	r.verdict = verdict(f.readUint())
	r.size = f.readInt()
	if r.verdict == tagImmutable {
		r.tag = string(f.b)
		return r, f.err()
	}
	r.missing = f.readDigests()
	return r, f.err()
}
