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

// WriteTakeOver is like WriteArchive, but the linked blobs stay in the directory, which becomes the mesh's bucket.
func (s *Snapshot) WriteTakeOver(ctx context.Context, w io.Writer, bucket admin.Bucket) error {
	request := admin.BucketTakeOver{Bucket: bucket, Missing: slices.Sorted(maps.Keys(s.absent))}
	request.SavedAt, _ = time.Parse(snapshotNameLayout, s.Name) // listSnapshots has checked it
	request.Missing = append(request.Missing, slices.DeleteFunc(slices.Clone(s.info.Deleted), s.stored.has)...)
	text, err := json.Marshal(request)
	if err != nil {
		return err
	}
	entries := &entryWriter{tar: tar.NewWriter(w)}
	if err := entries.write(admin.BackupTakeOverEntry, int64(len(text)), bytes.NewReader(text)); err != nil {
		return err
	}
	// Only a linked blob can have a mark, so the last copies of mirrored images return to the disks.
	lastCopies := slices.DeleteFunc(slices.Clone(s.info.LastCopies), func(d digest.Digest) bool { return s.absent[d] || !s.stored.has(d) })
	return s.writeEntries(ctx, entries, lastCopies)
}
