package state

import (
	"bytes"
	"cmp"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// backupRewriter converts a backup into the snapshot stream that the target mesh restores. keyKinds
// says which records come from the backup and which from the mesh, which keeps its identity and
// members.
//
// If the backup has no settings, the mesh keeps its own: restoring images must not erase the
// accounts and the access policy. The mesh also keeps its founding settings, so a restore never opens it.
// The record of the cluster is the mesh's, with the additions of adoptZoneSettings.
type backupRewriter struct {
	streamWriter
	backup      *streamDecoder // nil once fully read
	index       uint64         // log index of the new state, used as the revision of restored settings
	meshRecords []keyValue     // records of the target mesh still to be written, in key order

	bucketRecords []keyValue // still to be written, in key order; see backup_bucket.go
	isTakeOver    bool

	goal restoredGoal
}

type keyValue struct{ key, value []byte }

// Rewrite returns a snapshot stream with the repositories and settings of backup, the remaining
// records of this state, and at as its last command. The stream does not use the database, because
// Raft closes that while reading the stream.
func (s *State) Rewrite(backup io.Reader, at Position) (io.Reader, error) {
	return s.newRewriter(backup, at)
}

func (s *State) newRewriter(backup io.Reader, at Position) (*backupRewriter, error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	return newBackupRewriter(backup, db, progress{index: at.Index, term: at.Term})
}

func newBackupRewriter(backup io.Reader, mesh pebble.Reader, at progress) (*backupRewriter, error) {
	d, err := newStreamDecoder(backup)
	if err != nil {
		return nil, err
	}
	k, v, err := d.nextRecord()
	if err == nil && k[0] != keyProgress {
		err = fmt.Errorf("%w: it has no log time", ErrStream)
	}
	if err != nil {
		return nil, err
	}
	backupProgress, err := decodeProgress(v)
	if err != nil {
		return nil, err
	}
	at.now = backupProgress.now
	r := &backupRewriter{backup: d, index: at.index}
	if err := r.writePreamble(mesh, at); err != nil {
		return nil, err
	}
	if err := r.takeDefaultGoal(); err != nil {
		return nil, err
	}
	r.keepOwnBucket()
	return r, nil
}

// writePreamble writes the header and the progress record, and loads meshRecords. It takes the later of the
// backup's and the mesh's log time, because the ages of records from both are measured in log time, which
// must never go back.
func (r *backupRewriter) writePreamble(own pebble.Reader, at progress) error {
	h, err := streamHeaderOf(own)
	if err != nil {
		return err
	}
	h.index = at.index
	h.term = at.term
	r.writeHeader(h)
	_, err = get(own, []byte{keyProgress}, func(v []byte) error {
		here, err := decodeProgress(v)
		at.now = max(at.now, here.now)
		return err
	})
	if err != nil {
		return err
	}
	r.writeRecord([]byte{keyProgress}, at.encode())
	for first, kind := range keyKinds {
		isTime := kind.restoreFrom == fromBackupOrNow || kind.restoreFrom == fromNow
		if kind.restoreFrom != fromMesh && kind.restoreFrom != fromBackupOrMesh && !isTime {
			continue
		}
		err := scanPrefix(own, []byte{byte(first)}, func(rest, v []byte) (bool, error) {
			if isTime {
				v = encodeTime(at.now)
			}
			r.meshRecords = append(r.meshRecords, keyValue{append([]byte{byte(first)}, rest...), bytes.Clone(v)})
			return true, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// writeMeshRecordsBefore writes the pending mesh records whose first key byte is less than before.
func (r *backupRewriter) writeMeshRecordsBefore(before int) {
	for len(r.meshRecords) > 0 && int(r.meshRecords[0].key[0]) < before {
		r.writeRecord(r.meshRecords[0].key, r.meshRecords[0].value)
		r.meshRecords = r.meshRecords[1:]
	}
}

// writeMeshConfiguration writes the pending settings of the mesh, except those that describe images. A backup
// that has no other settings than those must not replace the mesh's accounts and configuration with nothing.
func (r *backupRewriter) writeMeshConfiguration() {
	for len(r.meshRecords) > 0 && r.meshRecords[0].key[0] == keySetting && !describesImages(r.meshRecords[0].key) {
		r.writeRecord(r.meshRecords[0].key, r.meshRecords[0].value)
		r.meshRecords = r.meshRecords[1:]
	}
}

// describesImages reports whether key is that of a setting that records a fact about images, and configures
// nothing. Such names begin with a tilde, so they sort after all others.
func describesImages(key []byte) bool { return len(key) > 1 && key[0] == keySetting && key[1] == '~' }

// isFoundingSetting reports whether key is that of a setting with which a mesh is created. Such names begin with
// an exclamation mark, so they sort before all others. They belong to the mesh, like its identity.
func isFoundingSetting(key []byte) bool { return len(key) > 1 && key[0] == keySetting && key[1] == '!' }

// writeFoundingSettingsBefore writes the mesh's pending founding settings that sort before key.
func (r *backupRewriter) writeFoundingSettingsBefore(key []byte) {
	for len(r.meshRecords) > 0 && isFoundingSetting(r.meshRecords[0].key) && bytes.Compare(r.meshRecords[0].key, key) < 0 {
		r.writeRecord(r.meshRecords[0].key, r.meshRecords[0].value)
		r.meshRecords = r.meshRecords[1:]
	}
}

// dropMeshRecords discards the pending mesh records of a kind that the backup replaces. Call
// writeMeshRecordsBefore first.
func (r *backupRewriter) dropMeshRecords(kind byte) {
	for len(r.meshRecords) > 0 && r.meshRecords[0].key[0] == kind {
		r.meshRecords = r.meshRecords[1:]
	}
}

// mergeBackupRecord writes the mesh records that sort before key, and then the backup's record if
// keyKinds says that it is restored.
func (r *backupRewriter) mergeBackupRecord(key, value []byte) error {
	if r.dropsBucketRecord(key) {
		return nil
	}
	r.writeMeshRecordsBefore(int(key[0]))
	r.writeFoundingSettingsBefore(key)
	if isDefaultGoalKey(key) {
		return r.restoreDefaultGoal(key, value)
	}
	if isFoundingSetting(key) {
		return nil
	}
	if describesImages(key) {
		r.writeMeshConfiguration()
	}
	if key[0] == keyCluster && len(r.meshRecords) > 0 && r.meshRecords[0].key[0] == keyCluster {
		return r.adoptZoneSettings(&r.meshRecords[0], value)
	}
	switch keyKinds[key[0]].restoreFrom {
	case fromBackupOrMesh, fromBackupOrNow:
		r.dropMeshRecords(key[0])
	case fromBackup:
	default:
		return nil
	}
	if key[0] == keySetting || key[0] == keySite || key[0] == keyCursor {
		return r.writeSetting(key, value)
	}
	r.writeRecord(key, value)
	return nil
}

// adoptZoneSettings gives the mesh's cluster record the backup's survival goal and main zone, unless the mesh
// has chosen its own. Zones that the mesh lacks are no obstacle: as after the removal of their members, the
// settings wait for them, and the status warns. A backup with these settings has LevelZones, and so has a mesh
// that accepts it.
func (r *backupRewriter) adoptZoneSettings(record *keyValue, backupValue []byte) error {
	mesh, meshErr := decodeCluster(record.value)
	backup, err := decodeCluster(backupValue)
	if err := cmp.Or(meshErr, err); err != nil {
		return err
	}
	mesh.SurviveZone = r.goal.choose(mesh, backup)
	mesh.MainZone = cmp.Or(mesh.MainZone, backup.MainZone)
	record.value = encodeCluster(mesh)
	return nil
}

// writeSetting writes a setting, site record or cursor from the backup with a new revision. The old revision is an index in
// another mesh's log, and could equal one that a client has read in this mesh.
func (r *backupRewriter) writeSetting(key, value []byte) error {
	s, err := decodeSetting(value)
	if err != nil {
		return err
	}
	s.revision = r.index
	r.writeRecord(key, s.encode())
	return nil
}

// Read implements io.Reader.
func (r *backupRewriter) Read(p []byte) (int, error) {
	for r.backup != nil && !r.isBufferFull() {
		k, v, err := r.backup.nextRecord()
		switch {
		case err == io.EOF:
			r.writeMeshRecordsBefore(len(keyKinds))
			r.writeBucketRecordsBefore(prefixEnd(bucketPrefix()))
			r.writeTrailer()
			r.backup = nil
		case err != nil:
			return 0, err
		default:
			if err := r.mergeBackupRecord(k, v); err != nil {
				return 0, err
			}
		}
	}
	if r.out.Len() == 0 {
		return 0, io.EOF
	}
	return r.out.Read(p)
}
