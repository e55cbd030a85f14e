package state

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"
)

// IsInBucket reports whether d is marked as saved.
func (s *State) IsInBucket(d digest.Digest) (bool, error) {
	raw, ok := parseDigest(string(d))
	if !ok {
		return false, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	return get(db, bucketMarkKey(raw), nil)
}

// BucketSaves returns the sorted names of the snapshots that this mesh has begun, and the result of the last save.
func (s *State) BucketSaves() (snapshots []string, result []byte, _ error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, nil, err
	}
	defer s.mu.RUnlock()
	err = scanPrefix(db, bucketSnapshotKey(""), func(name, _ []byte) (bool, error) {
		snapshots = append(snapshots, string(name))
		return true, nil
	})
	if err != nil {
		return nil, nil, err
	}
	_, err = get(db, bucketResultKey(), func(v []byte) error {
		result = bytes.Clone(v)
		return nil
	})
	return snapshots, result, err
}

// BucketSaveID returns the ID of the save that has begun last, or "".
func (s *State) BucketSaveID() (id string, _ error) {
	db, err := s.acquireDB()
	if err != nil {
		return "", err
	}
	defer s.mu.RUnlock()

	_, err = get(db, bucketSaveKey(), func(v []byte) error {
		id = string(v)
		return nil
	})
	return id, err
}

// BucketFaults returns the finding about each object that has a recorded fault.
func (s *State) BucketFaults() (map[digest.Digest][]byte, error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()

	findings := map[digest.Digest][]byte{}
	err = scanPrefix(db, bucketFaultKey(""), func(d, v []byte) (bool, error) {
		record, err := decodeSetting(v)
		findings[formatDigest(d)] = bytes.Clone(record.value)
		return true, err
	})
	return findings, err
}

// BucketBlob is a digest whose object, if there is one, must stay in the bucket.
type BucketBlob struct {
	Want
	// IsUnlinked means that only manifests reference it. Size is then their claim if the blob is marked, or else -1.
	IsUnlinked bool
	MarkedAt   uint64 // the index of the entry that has marked it as saved, or 0
}

// BucketBlobs lists up to n of the digests that a link or another manifest references, in their order. from is the first
// one to consider, or "".
func (s *State) BucketBlobs(from digest.Digest, n int) (blobs []BucketBlob, _ error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()

	first, _ := parseDigest(string(from))
	c, err := newDigestCursor(snap, append([]byte{keyDigest}, first...))
	if err != nil {
		return nil, err
	}
	for len(blobs) < n && err == nil && c.nextDigest() {
		var blob BucketBlob
		blob, err = readBucketBlob(snap, c)
		if blob.Digest != "" {
			blobs = append(blobs, blob)
		}
	}
	return blobs, errors.Join(err, c.close())
}

// readBucketBlob returns the zero value if the cursor is at a manifest whose body is in the metadata.
func readBucketBlob(r pebble.Reader, c *digestCursor) (blob BucketBlob, err error) {
	d := rawDigest(c.digest())
	var repo, manifest []byte
	if !c.seekKind(kindLink, "") && c.seekKind(kindManifest, "") {
		repo, manifest, _ = bytes.Cut(bytes.Clone(c.rest()), []byte{0})
	}
	want, isWanted, err := readWant(r, c, true)
	if err != nil {
		return blob, err
	}
	if !isWanted && rawDigest(manifest) == d {
		return blob, nil
	}

	blob.MarkedAt, _, err = getBucketMark(r, d)
	if isWanted || err != nil {
		blob.Want = want
		return blob, err
	}

	blob.Want = Want{Digest: formatDigest([]byte(d)), Size: -1}
	blob.IsUnlinked = true
	if blob.MarkedAt > 0 && manifest != nil {
		_, err = readClaimedSize(r, string(repo), manifest, &blob.Want)
	}
	return blob, err
}
