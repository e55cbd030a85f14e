package state

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// A record is a database value: a sequence of fields, with numbers as varints and strings prefixed
// by their length. Protobuf is not used because every version must encode a value to the same bytes.
// A field may be appended to a record, unless its last field extends to the end of the record.

// ErrRecord reports a key or value that cannot be decoded.
var ErrRecord = errors.New("the state holds a damaged record")

func appendString[T ~string | ~[]byte](b []byte, s T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

func appendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

// recordReader decodes the fields of a record in order. Call err after the last field to learn
// whether all were present.
type recordReader struct {
	b         []byte
	malformed bool
}

func (f *recordReader) readUint() uint64 {
	v, n := binary.Uvarint(f.b)
	if n <= 0 {
		f.malformed = true
		f.b = nil
		return 0
	}
	f.b = f.b[n:]
	return v
}

func (f *recordReader) readInt() int64 { return int64(f.readUint()) }
func (f *recordReader) readBool() bool { return f.readUint() != 0 }

// readBytes reads a length-prefixed field. The result aliases the record.
func (f *recordReader) readBytes() []byte {
	n := f.readUint()
	if n > uint64(len(f.b)) {
		f.malformed = true
		f.b = nil
		return nil
	}
	v := f.b[:n]
	f.b = f.b[n:]
	return v
}

func (f *recordReader) readString() string { return string(f.readBytes()) }

// readDigests reads the rest of the record as a list of digests.
func (f *recordReader) readDigests() (all []rawDigest) {
	for len(f.b) > 0 {
		n := rawDigestLen(f.b)
		if n == 0 {
			f.malformed = true
			f.b = nil
			return nil
		}
		all = append(all, rawDigest(f.b[:n]))
		f.b = f.b[n:]
	}
	return all
}

func (f *recordReader) err() error {
	if f.malformed {
		return ErrRecord
	}
	return nil
}

// progress is the position of the state in the log.
type progress struct {
	index, term uint64 // position of the last applied command
	now         int64  // log time: the greatest Command.Now so far, in Unix nanoseconds
}

func (p progress) encode() []byte {
	b := binary.AppendUvarint(nil, p.index)
	b = binary.AppendUvarint(b, p.term)
	return binary.AppendUvarint(b, uint64(p.now))
}

func decodeProgress(b []byte) (progress, error) {
	f := recordReader{b: b}
	p := progress{index: f.readUint(), term: f.readUint(), now: f.readInt()}
	return p, f.err()
}

func encodeCluster(c Cluster) []byte {
	b := appendString(nil, c.ID)
	b = binary.AppendUvarint(b, uint64(c.Epoch))
	b = binary.AppendUvarint(b, uint64(c.Replicas))
	b = appendBool(b, c.AllowSparse)
	hasZoneSettings := c.SurviveZone || c.MainZone != ""
	if c.UntaggedAfter == 0 && !hasZoneSettings { // keep the level 1 encoding
		return b
	}
	b = binary.AppendUvarint(b, uint64(c.UntaggedAfter))
	if !hasZoneSettings { // keep the level 6 encoding
		return b
	}
	return appendString(appendBool(b, c.SurviveZone), c.MainZone)
}

func decodeCluster(b []byte) (Cluster, error) {
	f := recordReader{b: b}
	c := Cluster{ID: f.readString(), Epoch: Epoch(f.readUint()), Replicas: int(f.readUint()), AllowSparse: f.readBool()}
	if len(f.b) > 0 {
		c.UntaggedAfter = time.Duration(f.readInt())
	}
	if len(f.b) > 0 {
		c.SurviveZone, c.MainZone = f.readBool(), f.readString()
	}
	return c, f.err()
}

// memberRecord is a stored member, or the tombstone of a removed member, whose ID can never be
// reused.
type memberRecord struct {
	Member
	removed bool
}

func (m memberRecord) encode() []byte {
	b := appendBool(nil, m.removed)
	b = appendString(b, m.Name)
	b = appendString(b, m.Key)
	b = appendString(b, m.Zone)
	b = binary.AppendUvarint(b, uint64(m.Weight))
	b = binary.AppendUvarint(b, uint64(m.Level))
	b = appendString(b, m.Address)
	if !m.Out && !m.Draining && !m.NoVote && m.Domain == "" { // keep the level 1 encoding
		return b
	}
	b = appendBool(appendBool(b, m.Out), m.Draining)
	if !m.NoVote && m.Domain == "" { // keep the level 4 encoding
		return b
	}
	b = appendBool(b, m.NoVote)
	if m.Domain == "" { // keep the level 6 encoding
		return b
	}
	return appendString(b, m.Domain)
}

func decodeMember(id string, b []byte) (memberRecord, error) {
	f := recordReader{b: b}
	m := memberRecord{removed: f.readBool(), Member: Member{ID: id, Name: f.readString()}}
	m.Key = slices.Clone(f.readBytes())
	m.Zone = f.readString()
	m.Weight = uint32(f.readUint())
	m.Level = uint32(f.readUint())
	m.Address = f.readString()
	if len(f.b) > 0 {
		m.Out, m.Draining = f.readBool(), f.readBool()
	}
	if len(f.b) > 0 {
		m.NoVote = f.readBool()
	}
	if len(f.b) > 0 {
		m.Domain = f.readString()
	}
	return m, f.err()
}

// linkRecord is the link from a repository to a blob. It is also used for manifest bodies that are
// stored as blobs.
type linkRecord struct {
	size     int64
	lastUsed int64 // log time of the latest push or mount, or when the last referencing manifest was deleted
	kind     LinkKind
}

func (l linkRecord) encode() []byte {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, uint64(l.size)), uint64(l.lastUsed))
	if l.kind == LinkUnclassified { // keep the level 1 encoding
		return b
	}
	return binary.AppendUvarint(b, uint64(l.kind))
}

func decodeLink(b []byte) (linkRecord, error) {
	f := recordReader{b: b}
	l := linkRecord{size: f.readInt(), lastUsed: f.readInt()}
	if len(f.b) > 0 {
		l.kind = LinkKind(f.readUint())
	}
	return l, f.err()
}

// manifestRecord is a stored manifest, keyed by repository and digest.
type manifestRecord struct {
	size      int64
	mediaType string
	refs      []byte // encoded manifestRefs; pulls do not need to decode it
	inline    bool   // the body is in this record rather than in a blob
	body      []byte // extends to the end of the record
}

func (m manifestRecord) encode() []byte {
	b := make([]byte, 0, 32+len(m.mediaType)+len(m.refs)+len(m.body))
	b = binary.AppendUvarint(b, uint64(m.size))
	b = appendString(b, m.mediaType)
	b = appendString(b, m.refs)
	b = appendBool(b, m.inline)
	return append(b, m.body...)
}

// decodeManifest decodes a manifest record. The refs and body of the result alias b.
func decodeManifest(b []byte) (manifestRecord, error) {
	f := recordReader{b: b}
	m := manifestRecord{size: f.readInt()}
	m.mediaType = internMediaType(f.readBytes())
	m.refs = f.readBytes()
	m.inline = f.readBool()
	m.body = f.b
	return m, f.err()
}

// internMediaType returns string(b), without allocating for the common media types.
func internMediaType(b []byte) string {
	switch string(b) {
	case v1.MediaTypeImageManifest:
		return v1.MediaTypeImageManifest
	case v1.MediaTypeImageIndex:
		return v1.MediaTypeImageIndex
	}
	return string(b)
}

func encodeTime(at int64) []byte { return binary.AppendUvarint(nil, uint64(at)) }

func decodeTime(b []byte) (int64, error) {
	f := recordReader{b: b}
	at := f.readInt()
	return at, f.err()
}

// tagStamp records when a tag was set and by which account. An empty account means anonymous or
// unknown.
type tagStamp struct {
	at int64 // log time
	by string
}

func (m tagStamp) encode() []byte { return append(encodeTime(m.at), m.by...) }

func decodeTagStamp(b []byte) (tagStamp, error) {
	f := recordReader{b: b}
	m := tagStamp{at: f.readInt()}
	m.by = string(f.b)
	return m, f.err()
}

// changeRecord is a stored entry of the history.
type changeRecord struct {
	tagStamp
	kind     ChangeKind
	isCopy   bool // the tag was restored or put back, not pushed
	repo     string
	current  rawDigest // new target of the tag; "" if the tag or its manifest was deleted
	previous rawDigest // previous target of the tag, or the deleted manifest
	tagCount int       // number of tags deleted with the manifest
	tags     []string  // the changed tag, or the first tags deleted with the manifest
}

// copyFlag is added to the stored kind for changeRecord.isCopy, because the record can take no further field.
const copyFlag ChangeKind = 0x40

func (c changeRecord) encode() []byte {
	b := binary.AppendUvarint(nil, uint64(c.at))
	if c.isCopy {
		c.kind |= copyFlag
	}
	b = append(b, byte(c.kind))
	b = appendString(b, c.repo)
	b = appendString(b, c.by)
	b = appendString(b, c.current)
	b = appendString(b, c.previous)
	b = binary.AppendUvarint(b, uint64(c.tagCount))
	for _, tag := range c.tags {
		b = appendString(b, tag)
	}
	return b
}

func decodeChange(b []byte) (changeRecord, error) {
	f := recordReader{b: b}
	c := changeRecord{tagStamp: tagStamp{at: f.readInt()}, kind: ChangeKind(f.readUint()), repo: f.readString()}
	c.kind, c.isCopy = c.kind&^copyFlag, c.kind&copyFlag != 0
	c.by = f.readString()
	c.current, c.previous = rawDigest(f.readBytes()), rawDigest(f.readBytes())
	c.tagCount = int(f.readInt())
	for len(f.b) > 0 {
		c.tags = append(c.tags, f.readString())
	}
	return c, f.err()
}

// settingRecord is the stored value and revision of a setting.
type settingRecord struct {
	revision uint64 // index of the entry that wrote it
	value    []byte
}

func (s settingRecord) encode() []byte {
	return appendString(binary.AppendUvarint(nil, s.revision), s.value)
}

// decodeSetting decodes a setting. The value of the result is a copy and never nil.
func decodeSetting(b []byte) (settingRecord, error) {
	f := recordReader{b: b}
	s := settingRecord{revision: f.readUint()}
	s.value = append([]byte{}, f.readBytes()...)
	return s, f.err()
}

// manifestRefs holds the digests that a manifest references.
type manifestRefs struct {
	subject rawDigest
	refs    []rawDigest // blobs and child manifests, sorted and without duplicates
}

func (n manifestRefs) encode() []byte {
	b := appendString(nil, n.subject)
	for _, r := range n.refs {
		b = append(b, r...)
	}
	return b
}

func decodeManifestRefs(b []byte) (manifestRefs, error) {
	f := recordReader{b: b}
	n := manifestRefs{subject: rawDigest(f.readBytes())}
	n.refs = f.readDigests()
	return n, f.err()
}

// referrerRecord is the descriptor of a referrer, except for the digest, which is in the key.
type referrerRecord struct {
	mediaType    string
	size         int64
	artifactType string
	annotations  map[string]string
}

func (r referrerRecord) encode() []byte {
	b := appendString(nil, r.artifactType) // comes first so that filters need not decode the rest
	b = appendString(b, r.mediaType)
	b = binary.AppendUvarint(b, uint64(r.size))
	for _, k := range slices.Sorted(maps.Keys(r.annotations)) {
		b = appendString(b, k)
		b = appendString(b, r.annotations[k])
	}
	return b
}

func decodeReferrer(b []byte) (referrerRecord, error) {
	f := recordReader{b: b}
	r := referrerRecord{artifactType: f.readString(), mediaType: f.readString(), size: f.readInt()}
	for len(f.b) > 0 && !f.malformed {
		if r.annotations == nil {
			r.annotations = map[string]string{}
		}
		k := f.readString()
		r.annotations[k] = f.readString()
	}
	return r, f.err()
}
