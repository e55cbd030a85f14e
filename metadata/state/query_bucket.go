package state

import (
	"bytes"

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
