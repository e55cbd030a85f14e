package archive

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// ReadBucket returns the section "bucket" of the mesh that made the snapshot, or the zero value.
func (s *Snapshot) ReadBucket(ctx context.Context) (bucket admin.Bucket, _ error) {
	stream, err := s.OpenMetadata(ctx)
	if err != nil {
		return bucket, err
	}
	defer stream.Close()
	setting, err := state.ReadBackupBucket(stream)
	if err != nil {
		return bucket, explainMetadataError(err)
	}
	if setting != nil {
		err = json.Unmarshal(setting, &bucket)
	}
	return bucket, err
}

// TakeDirectory locks the directory in store, and makes it the bucket of mesh. Its old owner then stops saving and evicting.
func TakeDirectory(ctx context.Context, store Store, mesh string) (*Directory, error) {
	marker := directoryMarker{Format: bucketFormat, Mesh: mesh}
	return lockDirectory(ctx, store, directoryClaim{marker: marker, acceptsUnmarked: true, replacesMarker: true})
}

// ListUnknownOthers returns the directory's other snapshots that the mesh of this one had neither made nor adopted.
func (s *Snapshot) ListUnknownOthers(ctx context.Context) ([]string, error) {
	marker, err := readMarker(ctx, s.store)
	if err == nil && marker.Format == directoryFormat { // a mesh keeps no list of its backups
		return nil, nil
	}
	stream, err := s.OpenMetadata(ctx)
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	known, err := state.ReadBackupSaves(stream)
	if err != nil {
		return nil, explainMetadataError(err)
	}
	if !slices.Contains(known, s.Name) { // it is a backup that was taken over
		return nil, nil
	}
	return slices.DeleteFunc(slices.Clone(s.Others), func(name string) bool { return slices.Contains(known, name) }), nil
}

// WriteTakeOver is like WriteArchive, but the blobs stay in the directory, which becomes the bucket of the mesh.
func (s *Snapshot) WriteTakeOver(ctx context.Context, w io.Writer, bucket admin.Bucket) error {
	request := admin.BucketTakeOver{Bucket: bucket, Missing: slices.Sorted(maps.Keys(s.absent))}
	request.SavedAt, _ = time.Parse(snapshotNameLayout, s.Name) // listSnapshots has checked it
	request.Missing = append(request.Missing, slices.DeleteFunc(slices.Clone(s.info.Deleted), s.stored.has)...)

	isAbsent := func(d digest.Digest) bool { return s.absent[d] || !s.stored.has(d) }
	request.Unlinked = slices.DeleteFunc(slices.Clone(s.info.LastCopies), isAbsent)
	request.Unreadable = s.info.Unreadable

	text, err := json.Marshal(request)
	if err != nil {
		return err
	}
	entries := &entryWriter{tar: tar.NewWriter(w)}
	if err := entries.write(admin.BackupTakeOverEntry, int64(len(text)), bytes.NewReader(text)); err != nil {
		return err
	}
	return s.writeEntries(ctx, entries, nil)
}
