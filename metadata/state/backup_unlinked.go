package state

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// VisitUnlinked calls visit, in the order of the digests, with the blobs that a manifest references and
// Wanted omits, such as the layers of cached images. Size is the size that the manifest claims, or -1 if the
// manifest's body is not in the metadata.
func (c *Checkpoint) VisitUnlinked(visit func(Want) error) error {
	cursor, err := newDigestCursor(c.db, []byte{keyDigest})
	if err != nil {
		return err
	}
	for err == nil && cursor.nextDigest() {
		if cursor.seekKind(kindLink, "") || !cursor.seekKind(kindManifest, "") {
			continue
		}
		repo, manifest, _ := bytes.Cut(bytes.Clone(cursor.rest()), []byte{0})
		if cursor.seekKind(kindBodyBlob, "") {
			continue
		}
		blob := Want{Digest: formatDigest(cursor.digest())}
		isBlob := false
		if isBlob, err = readClaimedSize(c.db, string(repo), manifest, &blob); isBlob && err == nil {
			err = visit(blob)
		}
	}
	return errors.Join(err, cursor.close())
}

// readClaimedSize sets blob.Size from a manifest that references the digest. isBlob is false if the digest
// is that manifest or one of its children.
func readClaimedSize(r pebble.Reader, repo string, manifest []byte, blob *Want) (isBlob bool, err error) {
	d := formatDigest(manifest)
	if d == blob.Digest {
		return false, nil
	}
	_, err = get(r, repoKey(repo, kindManifest, string(manifest)), func(v []byte) error {
		record, err := decodeManifest(v)
		if err != nil {
			return err
		}
		parsed, err := oci.ParseManifest(record.mediaType, d, record.body)
		if !record.inline || err != nil {
			blob.Size = -1
			isBlob = record.mediaType != oci.TypeIndex && record.mediaType != oci.TypeDockerList
			return nil
		}
		for _, b := range parsed.Blobs {
			if b.Digest == blob.Digest {
				blob.Size = b.Size
				isBlob = true
			}
		}
		return nil
	})
	return isBlob, err
}
