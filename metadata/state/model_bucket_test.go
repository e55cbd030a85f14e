package state

import (
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"
	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// The part of the model that is about the marks of the bucket.

func (m *model) hasBucket() bool { return m.settings[testBucket].Key != "" }

func (m *model) saveInBucket(op *wire.BucketSave) *oci.Error {
	if op.BeginsIn != "" && m.hasBucket() {
		m.saveID = op.Id
	}
	if op.Id != m.saveID {
		return oci.ErrConflict
	}
	for _, d := range op.Blobs {
		m.saved[d] = m.index
		delete(m.lost, d)
	}
	return nil
}

func (m *model) loseInBucket(op *wire.BucketLoss) {
	maps.DeleteFunc(m.saved, func(d string, index uint64) bool { return slices.Contains(op.Blobs, d) && index <= op.AsOf })
}

// settleBucket states what pruning relies on: after any entry, only the blobs that must stay have marks.
func (m *model) settleBucket() {
	if !m.hasBucket() {
		m.saveID = ""
		clear(m.saved)
	}
	maps.DeleteFunc(m.saved, func(d string, _ uint64) bool {
		if m.level() < LevelBucketFaults {
			return len(m.wants(d)) == 0
		}
		return !m.isReferenced(d)
	})
}

func (m *model) agreeBucket(t *rapid.T, s *State) {
	for _, name := range slices.Concat(modelBlobs, modelManifests) {
		if isSaved, err := s.IsInBucket(digest.FromString(name)); err != nil || isSaved != (m.saved[sha(name)] != 0) {
			t.Fatalf("%s is saved: %t, %v", name, isSaved, err)
		}
	}
}

// drawBucketOp mostly marks all blobs, so that the other operations meet marks.
func drawBucketOp(t *rapid.T, m *model) any {
	if !m.hasBucket() {
		return changes(setTo(testBucket, "url"))
	}
	save := saveStep(rapid.SampledFrom([]string{"1", "2"}).Draw(t, "save"), slices.Concat(modelBlobs, modelManifests)...)
	switch rapid.IntRange(0, 9).Draw(t, "step") {
	case 4:
		return changes(unset(testBucket))
	case 5, 6:
		return &wire.BucketLoss{Blobs: save.Blobs[:2], AsOf: rapid.Uint64Range(0, m.index).Draw(t, "as of")}
	case 7, 8:
		return save
	}
	save.BeginsIn = testBucket
	return save
}
