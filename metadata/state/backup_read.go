package state

import (
	"bytes"
	"io"
	"math"

	"github.com/opencontainers/go-digest"
)

// The functions in this file read a backup without a database. Their results are valid only if they
// return no error, for which all but ReadBackupCluster verify the whole stream.

// BackupBlob is a blob that a backup's metadata needs.
type BackupBlob struct {
	Digest digest.Digest
	Lost   bool // the mesh had recorded that no member holds it
}

// BackupRepository is one repository of a backup.
type BackupRepository struct {
	Tags      map[string]digest.Digest
	TagTimes  map[string]int64 // log time at which each tag was set; 0 for a tag from below level 6
	Manifests map[digest.Digest]BackupManifest
	Blobs     map[digest.Digest]int64 // sizes of the linked blobs
}

// BackupManifest is a manifest of a backup.
type BackupManifest struct {
	MediaType  string
	Body       []byte          // nil if the body is a blob under the manifest's digest
	References []digest.Digest // blobs and child manifests; the repository may lack some
	Subject    digest.Digest   // the manifest that this one refers to, or ""
}

// ReadBackupBlobs returns the blobs that State.Wanted would list after a restore of the stream.
func ReadBackupBlobs(stream io.Reader) (blobs []BackupBlob, err error) {
	err = scanStream(stream, []byte{keyDigest}, func(key, _ []byte) error {
		n := rawDigestLen(key)
		if n == 0 || n == len(key) {
			return ErrRecord
		}
		d := formatDigest(key[:n])
		kind := key[n]
		isListed := len(blobs) > 0 && blobs[len(blobs)-1].Digest == d
		switch {
		case !isListed && (kind == kindLink || kind == kindBodyBlob):
			blobs = append(blobs, BackupBlob{Digest: d})
		case isListed && kind == kindLost: // sorts after the other kinds
			blobs[len(blobs)-1].Lost = true
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return blobs, nil
}

// VisitBackupRepositories calls visit with each repository of the stream that include accepts, in the order
// of their names. It holds one of them in memory at a time.
func VisitBackupRepositories(stream io.Reader, include func(repo string) bool, visit func(repo string, r BackupRepository)) error {
	var name string
	var current *BackupRepository // nil while the records of name are skipped
	flush := func() {
		if current != nil {
			visit(name, *current)
		}
		current = nil
	}
	err := scanStream(stream, []byte{keyRepo}, func(key, value []byte) error {
		repo, rest, _ := bytes.Cut(key, []byte{0})
		if string(repo) != name {
			flush()
			name = string(repo)
			if include(name) {
				current = new(newBackupRepository())
			}
		}
		if current == nil {
			return nil
		}
		return current.addRecord(rest, value)
	})
	if err == nil {
		flush()
	}
	return err
}

// VisitBackupParts is like VisitBackupRepositories for all repositories, but holds only one record in memory. Each part
// has at most one blob, manifest or tag, and is valid until visit returns. A repository's blobs come first, then its
// manifests, and then its tags in their order.
func VisitBackupParts(stream io.Reader, visit func(repo string, part BackupRepository)) error {
	part := newBackupRepository()
	return scanStream(stream, []byte{keyRepo}, func(key, value []byte) error {
		repo, rest, _ := bytes.Cut(key, []byte{0})
		if err := part.addRecord(rest, value); err != nil {
			return err
		}

		visit(string(repo), part)
		clear(part.Tags)
		clear(part.TagTimes)
		clear(part.Manifests)
		clear(part.Blobs)
		return nil
	})
}

// VisitBackupTagStacks calls visit with the encoded parts of each tag's stack, newest first. The first part ends with a gap,
// because the tag may have moved after the backup.
func VisitBackupTagStacks(stream io.Reader, visit func(repo, tag string, part []byte)) error {
	end := stackEntry{step: math.MaxUint64, isBatch: true}
	return scanStream(stream, nil, func(key, value []byte) error {
		if bytes.Equal(key, []byte{keyProgress}) { // the first record
			p, err := decodeProgress(value)
			end.at = p.now
			return err
		}
		if name, isStack := bytes.CutPrefix(key, tagStackPrefix()); isStack {
			repo, rest, _ := bytes.Cut(name, []byte{0})
			tag, isPage := cutStackPage(rest)
			part := bytes.Clone(value)
			if !isPage {
				part = append(part, tagStack{end}.encode()...)
			}
			visit(string(repo), tag, part)
		}
		return nil
	})
}

func newBackupRepository() BackupRepository {
	return BackupRepository{
		Tags: map[string]digest.Digest{}, TagTimes: map[string]int64{},
		Manifests: map[digest.Digest]BackupManifest{}, Blobs: map[digest.Digest]int64{},
	}
}

// ReadBackupCluster returns the record of the cluster from the start of a stream. It is the second record.
func ReadBackupCluster(head []byte) (Cluster, error) {
	d, err := newStreamDecoder(bytes.NewReader(head))
	for err == nil {
		var key, value []byte
		if key, value, err = d.nextRecord(); err == nil && key[0] == keyCluster {
			return decodeCluster(value)
		}
	}
	return Cluster{}, err
}

// addRecord decodes one record and adds it to r. key has the repository's prefix removed. Index records are
// skipped, because storing the manifests again rebuilds them. The exception is kindManifestTag, which
// supplies the times of tags.
func (r BackupRepository) addRecord(key, value []byte) error {
	if len(key) == 0 {
		return ErrRecord
	}
	var d digest.Digest
	var err error
	switch key[0] {
	case kindTag:
		d = formatDigest(value)
		r.Tags[string(key[1:])] = d
	case kindManifestTag:
		n := 1 + rawDigestLen(key[1:])
		d = formatDigest(key[1:n])
		r.TagTimes[string(key[n:])], err = decodeStampTime(value, 0)
	case kindLink:
		var l linkRecord
		d = formatDigest(key[1:])
		l, err = decodeLink(value)
		r.Blobs[d] = l.size
	case kindManifest:
		d = formatDigest(key[1:])
		r.Manifests[d], err = decodeBackupManifest(value)
	default:
		return nil
	}
	if d == "" {
		return ErrRecord
	}
	return err
}

func decodeBackupManifest(value []byte) (BackupManifest, error) {
	record, err := decodeManifest(value)
	if err != nil {
		return BackupManifest{}, err
	}
	m := BackupManifest{MediaType: record.mediaType}
	if record.inline {
		m.Body = bytes.Clone(record.body)
	}
	refs, err := decodeManifestRefs(record.refs)
	m.Subject = formatDigest([]byte(refs.subject))
	for _, ref := range refs.refs {
		m.References = append(m.References, formatDigest([]byte(ref)))
	}
	return m, err
}

// scanStream calls fn for each record of a snapshot stream whose key starts with prefix. fn gets the key
// without the prefix. The records are unverified until scanStream returns nil.
func scanStream(stream io.Reader, prefix []byte, fn func(rest, value []byte) error) error {
	d, err := newStreamDecoder(stream)
	for err == nil {
		var key, value []byte
		if key, value, err = d.nextRecord(); err == io.EOF {
			return nil
		}
		if rest, ok := bytes.CutPrefix(key, prefix); ok && err == nil {
			err = fn(rest, value)
		}
	}
	return err
}
