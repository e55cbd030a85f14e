package state

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// A mark says that the bucket has a blob, so that disks may give up their copies. Pruning deletes the objects that no
// snapshot needs, and two rules keep it from deleting a marked one:
//
//   - a mark goes with the entry after which its blob need not stay;
//   - a save begins before it takes its snapshot, and from then on no earlier save can set a mark.
//
// So each marked blob is in the snapshot of the save that has marked it, and in all later ones.

// BucketSettingPrefix begins the key of the setting that names the bucket. All records of the bucket go with that setting.
const BucketSettingPrefix = "bucket/"

// maxBucketResultSize limits the result of a save, and the finding about an object. Changing it requires a new feature level.
const maxBucketResultSize = 4 << 10

func (t *tx) applyBucketSave(op *wire.BucketSave) (decision, error) {
	blobs, ok := parseDigests(op.Blobs)
	if !ok {
		return decision{verdict: badDigest}, nil
	}
	names := slices.Concat([]string{op.Id}, op.AddSnapshots, op.DropSnapshots)
	hasBadName := slices.ContainsFunc(names, func(name string) bool { return !isValidName(name, maxIDLen) })
	if hasBadName || len(op.Result) > maxBucketResultSize {
		return decision{verdict: badRequest}, nil
	}
	isCurrent, err := t.beginOrContinueSave(op)
	if err != nil {
		return decision{}, err
	}
	if !isCurrent {
		return decision{verdict: revisionMismatch}, nil
	}
	for _, name := range op.DropSnapshots {
		if err := t.deleteKeys(bucketSnapshotKey(name)); err != nil {
			return decision{}, err
		}
	}
	for _, name := range op.AddSnapshots {
		if err := t.batch.Set(bucketSnapshotKey(name), nil, nil); err != nil {
			return decision{}, err
		}
	}
	for _, d := range blobs {
		if err := t.markAsSaved(d); err != nil {
			return decision{}, err
		}
	}
	if len(op.Result) == 0 {
		return decision{}, nil
	}
	return decision{}, t.batch.Set(bucketResultKey(), op.Result, nil)
}

// beginOrContinueSave reports whether op belongs to the save that has begun last.
func (t *tx) beginOrContinueSave(op *wire.BucketSave) (isCurrent bool, err error) {
	if op.BeginsIn == "" {
		_, err = get(t.batch, bucketSaveKey(), func(id []byte) error {
			isCurrent = string(id) == op.Id
			return nil
		})
		return isCurrent, err
	}
	exists, err := get(t.batch, settingKey(op.BeginsIn), nil)
	if !exists {
		return false, err
	}
	return true, t.batch.Set(bucketSaveKey(), []byte(op.Id), nil)
}

// mustStayInBucket is the rule of the disks' garbage collection: any reference counts, also that of a mirrored manifest,
// whose upstream may go offline at any time.
func (t *tx) mustStayInBucket(d rawDigest) (bool, error) {
	if t.level < LevelBucketFaults {
		return t.isWanted(d)
	}
	return hasKeyWithPrefix(t.batch, append([]byte{keyDigest}, d...))
}

// markAsSaved also ends a loss and a fault, because the saver has read the whole object.
func (t *tx) markAsSaved(d rawDigest) error {
	mustStay, err := t.mustStayInBucket(d)
	if !mustStay {
		return err
	}

	if err := t.clearLost(d); err != nil {
		return err
	}
	if err := t.clearBucketFault(d); err != nil {
		return err
	}
	return t.batch.Set(bucketMarkKey(d), encodeBucketMark(t.progress.index), nil)
}

func (t *tx) unmarkBlob(d rawDigest) error {
	if err := t.clearBucketFault(d); err != nil {
		return err
	}
	return t.deleteKeys(bucketMarkKey(d))
}

// clearBucketFault writes no tombstone for an absent fault, which each listing of the faults would have to skip.
func (t *tx) clearBucketFault(d rawDigest) error {
	if t.level < LevelBucketFaults {
		return nil
	}
	exists, err := get(t.batch, bucketFaultKey(d), nil)
	if !exists {
		return err
	}
	return t.deleteKeys(bucketFaultKey(d))
}

func (t *tx) applyBucketFaults(op *wire.BucketFaults) (decision, error) {
	blobs := make([]rawDigest, len(op.Faults))
	for i, fault := range op.Faults {
		d, ok := parseDigest(fault.Blob)
		if !ok {
			return decision{verdict: badDigest}, nil
		}
		if len(fault.Finding) > maxBucketResultSize {
			return decision{verdict: badRequest}, nil
		}
		blobs[i] = d
	}

	for i, d := range blobs {
		if err := t.recordBucketFault(d, op.Faults[i].Finding, op.AsOf); err != nil {
			return decision{}, err
		}
	}
	return decision{}, nil
}

// recordBucketFault ignores a finding that is older than the blob's mark or its recorded fault.
func (t *tx) recordBucketFault(d rawDigest, finding []byte, asOf uint64) error {
	markedAt, isMarked, err := getBucketMark(t.batch, d)
	if err != nil {
		return err
	}
	var recorded settingRecord
	_, err = get(t.batch, bucketFaultKey(d), func(v []byte) (err error) {
		recorded, err = decodeSetting(v)
		return err
	})
	if err != nil {
		return err
	}

	switch {
	case max(markedAt, recorded.revision) > asOf:
		return nil
	case len(finding) == 0, !isMarked:
		return t.clearBucketFault(d)
	}
	record := settingRecord{revision: t.progress.index, value: finding}
	return t.batch.Set(bucketFaultKey(d), record.encode(), nil)
}

func (t *tx) applyBucketLoss(op *wire.BucketLoss) (decision, error) {
	blobs, ok := parseDigests(op.Blobs)
	if !ok {
		return decision{verdict: badDigest}, nil
	}
	for _, d := range blobs {
		markedAt, isMarked, err := getBucketMark(t.batch, d)
		if err != nil {
			return decision{}, err
		}
		if !isMarked || markedAt > op.AsOf {
			continue
		}
		if err := t.unmarkBlob(d); err != nil {
			return decision{}, err
		}
	}
	return decision{}, nil
}

// unmarkReleasedBlobs runs at the end of a command, because one may release a blob and then hold it in another way.
func (t *tx) unmarkReleasedBlobs() error {
	released := t.releasedBlobs
	t.releasedBlobs = nil
	for _, d := range released {
		if err := t.unmarkIfReleased(d); err != nil {
			return err
		}
	}
	return nil
}

func (t *tx) unmarkIfReleased(d rawDigest) error {
	isMarked, err := get(t.batch, bucketMarkKey(d), nil)
	if !isMarked {
		return err
	}
	mustStay, err := t.mustStayInBucket(d)
	if mustStay || err != nil {
		return err
	}
	return t.unmarkBlob(d)
}

// addsSecondBucket reports whether changes would leave two buckets, as two concurrent requests can with their different
// keys. The marks of one would then count for the other.
func (t *tx) addsSecondBucket(changes []*wire.Setting) (bool, error) {
	if t.level < LevelBucket {
		return false, nil
	}
	names := map[string]bool{}
	err := scanPrefix(t.batch, settingKey(BucketSettingPrefix), func(name, _ []byte) (bool, error) {
		names[string(name)] = true
		return true, nil
	})
	for _, c := range changes {
		name, isBucket := strings.CutPrefix(c.Key, BucketSettingPrefix)
		switch {
		case !isBucket:
		case c.Value == nil:
			delete(names, name)
		default:
			names[name] = true
		}
	}
	return len(names) > 1, err
}

func (t *tx) deleteBucketRecords() error {
	var keys [][]byte
	err := scanPrefix(t.batch, bucketPrefix(), func(rest, _ []byte) (bool, error) {
		keys = append(keys, append(bucketPrefix(), rest...))
		return true, nil
	})
	if err != nil {
		return err
	}
	return t.deleteKeys(keys...)
}

func encodeBucketMark(index uint64) []byte { return binary.AppendUvarint(nil, index) }

// getBucketMark returns the index of the entry that has marked d.
func getBucketMark(r pebble.Reader, d rawDigest) (index uint64, isMarked bool, err error) {
	isMarked, err = get(r, bucketMarkKey(d), func(v []byte) error {
		fields := recordReader{b: v}
		index = fields.readUint()
		return fields.err()
	})
	return index, isMarked, err
}
