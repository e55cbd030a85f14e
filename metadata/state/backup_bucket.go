package state

import (
	"bytes"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"
)

// A bucket belongs to one mesh. So a restore drops the bucket and the marks of a backup, and the mesh keeps its own bucket,
// without marks. Only a take-over marks the backup's blobs.

// BucketTakeOver makes a restore adopt the bucket that holds the backup.
type BucketTakeOver struct {
	SettingKey string `json:"settingKey"` // begins with BucketSettingPrefix
	Setting    []byte `json:"setting"`
	Result     []byte `json:"result"` // of the save that has made the backup
}

// RewriteForTakeOver is like Rewrite, but the stream has the bucket of takeOver, and a mark for each blob that is not lost.
func (s *State) RewriteForTakeOver(backup io.ReadSeeker, at Position, takeOver BucketTakeOver) (io.Reader, error) {
	blobs, err := ReadBackupBlobs(backup)
	if err != nil {
		return nil, err
	}
	if _, err := backup.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	r, err := s.newRewriter(backup, at)
	if err != nil {
		return nil, err
	}
	r.isTakeOver = true
	setting := settingRecord{revision: at.Index, value: takeOver.Setting}
	r.bucketRecords = []keyValue{{settingKey(takeOver.SettingKey), setting.encode()}}
	mark := encodeBucketMark(at.Index)
	for _, blob := range blobs {
		if !blob.Lost {
			d, _ := parseDigest(string(blob.Digest)) // ReadBackupBlobs has formatted it
			r.bucketRecords = append(r.bucketRecords, keyValue{bucketMarkKey(d), mark})
		}
	}
	r.bucketRecords = append(r.bucketRecords, keyValue{bucketResultKey(), takeOver.Result})
	return r, nil
}

// ReadBackupBucket returns the setting that names the bucket of a backup, or nil.
func ReadBackupBucket(stream io.Reader) (setting []byte, _ error) {
	err := scanStream(stream, settingKey(BucketSettingPrefix), func(_, value []byte) error {
		record, err := decodeSetting(value)
		setting = bytes.Clone(record.value)
		return err
	})
	return setting, err
}

// ReadBackupSaves returns the names of the snapshots that the mesh of a backup had begun in its bucket.
func ReadBackupSaves(stream io.Reader) (snapshots []string, _ error) {
	err := scanStream(stream, bucketSnapshotKey(""), func(name, _ []byte) error {
		snapshots = append(snapshots, string(name))
		return nil
	})
	return snapshots, err
}

// ReadBackupReferences returns the digests whose objects must stay in the bucket of a backup's mesh.
func ReadBackupReferences(stream io.Reader) (map[digest.Digest]bool, error) {
	isReferenced := map[digest.Digest]bool{}
	err := scanStream(stream, []byte{keyDigest}, func(key, _ []byte) error {
		n := rawDigestLen(key)
		if n == 0 {
			return ErrRecord
		}
		isReferenced[formatDigest(key[:n])] = true
		return nil
	})
	return isReferenced, err
}

func isBucketSetting(key []byte) bool { return bytes.HasPrefix(key, settingKey(BucketSettingPrefix)) }

// keepOwnBucket takes the mesh's bucket out of the settings that the backup replaces.
func (r *backupRewriter) keepOwnBucket() {
	at := slices.IndexFunc(r.meshRecords, func(record keyValue) bool { return isBucketSetting(record.key) })
	if at >= 0 {
		r.bucketRecords = []keyValue{r.meshRecords[at]}
		r.meshRecords = slices.Delete(r.meshRecords, at, at+1)
	}
}

// dropsBucketRecord reports whether the backup's record under key is about its bucket, and is not restored.
func (r *backupRewriter) dropsBucketRecord(key []byte) bool {
	if bytes.HasPrefix(key, bucketSnapshotKey("")) {
		return !r.isTakeOver
	}
	return isBucketSetting(key) || bytes.HasPrefix(key, bucketPrefix())
}

// writeRecord writes a record after the records of the bucket that sort before it.
func (r *backupRewriter) writeRecord(key, value []byte) {
	r.writeBucketRecordsBefore(key)
	r.streamWriter.writeRecord(key, value)
}

func (r *backupRewriter) writeBucketRecordsBefore(key []byte) {
	for len(r.bucketRecords) > 0 && bytes.Compare(r.bucketRecords[0].key, key) < 0 {
		r.streamWriter.writeRecord(r.bucketRecords[0].key, r.bucketRecords[0].value)
		r.bucketRecords = r.bucketRecords[1:]
	}
}
