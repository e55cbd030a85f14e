package archive

import (
	"bytes"
	"context"
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestSnapshotRecordsWhatTheDirectoryHasOfEachBlob(t *testing.T) {
	d := digest.FromString("ab")
	present := Summary{Blobs: 1, Bytes: 2}
	var absent Summary
	absent.addMissing(d, reasonAbsent)
	reported := Summary{BackupReport: lacking("ab")}
	for name, row := range map[string]struct {
		known        blobSizes
		stored       string
		isLastCopy   bool
		isLost       bool
		metadataOnly bool
		received     Summary
		want         snapshotInfo
	}{
		"a stored blob":            {known: blobSizes{d: 2}, stored: "ab", want: snapshotInfo{Summary: present}},
		"one that has shrunk":      {known: blobSizes{d: 2}, stored: "a", want: snapshotInfo{Summary: absent}},
		"an empty one that's gone": {known: blobSizes{d: 0}, want: snapshotInfo{Summary: absent}},
		"a deleted one":            {want: snapshotInfo{Deleted: []digest.Digest{d}}},
		"a lost one":               {isLost: true},
		"one that was not asked":   {metadataOnly: true, want: snapshotInfo{MetadataOnly: true}},
		"a missing last copy":      {isLastCopy: true, received: reported, want: snapshotInfo{Summary: reported, LastCopies: []digest.Digest{d}}},
		"one that was not pulled":  {isLastCopy: true},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			w := snapshotWriter{Directory: b.writer.Directory, known: row.known, isMetadataOnly: row.metadataOnly, isSave: true}
			w.added.NewBlobs = 1
			if row.stored != "" {
				b.store.files[blobName(d)] = []byte(row.stored)
			}
			linked := []state.BackupBlob{{Digest: d, Lost: row.isLost}}
			if row.isLastCopy {
				linked = nil
				row.received.lastCopies = []digest.Digest{d}
			}
			row.received.Metadata = 7
			row.want.Metadata = 7

			got, err := w.compareWithStore(t.Context(), row.received, linked)

			if !reflect.DeepEqual(got, row.want) || err != nil {
				t.Errorf("the snapshot records %+v, %v; want %+v", got, err, row.want)
			}
		})
	}
}

func TestOnlyABrokenStreamIsRequestedAgain(t *testing.T) {
	const afterBlob = 1100
	whole := archiveOf("a", "a", admin.BackupReport{})
	for name, row := range map[string]struct {
		end                    error
		isCancelled, isRefused bool
		wantRequests           int
	}{
		"a broken stream":      {end: errInjected, wantRequests: 3},
		"one that ends early":  {end: io.EOF, wantRequests: 1},
		"an interruption":      {end: errInjected, isCancelled: true, wantRequests: 1},
		"a store that refuses": {end: errInjected, isRefused: true, wantRequests: 1},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			if row.isRefused {
				b.store.failAll("put", requestError{text: "refused"})
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			requests := 0
			open := 0
			fetch := func(context.Context, io.Reader) (io.ReadCloser, error) {
				requests++
				open++
				head := whole[:afterBlob]
				if row.isCancelled {
					cancel()
					head = whole[:100] // no upload notices the interruption
				}
				return countedBody{io.MultiReader(bytes.NewReader(head), iotest.ErrReader(row.end)), &open}, nil
			}

			_, err := b.writer.Add(ctx, fetch, time.Now())

			if err == nil || requests != row.wantRequests || open != 0 {
				t.Errorf("the backup gives %v after %d requests, of which %d are open; want an error after %d, and none", err, requests, open, row.wantRequests)
			}
		})
	}
}

func TestDamagedMetadataIsNotCommitted(t *testing.T) {
	runInMemory(t, "after its settings", func(t *testing.T, b *memoryBucket) {
		archive := bytes.Replace(archiveOf("a", "a", admin.BackupReport{}), []byte("lapp"), []byte("lapq"), 1)
		if _, err := b.writer.Add(t.Context(), fetching(archive), time.Now()); !errors.Is(err, ErrUnreadableMetadata) || b.describe() != "[a] []" {
			t.Errorf("the backup gives %v and leaves %s, want %v and no snapshot", err, b.describe(), ErrUnreadableMetadata)
		}
	})
}

func TestEmptyBlobIsBackedUpAndRestored(t *testing.T) {
	runInMemory(t, "with its size", func(t *testing.T, b *memoryBucket) {
		if _, err := newVerifyingReader(strings.NewReader(""), digest.FromString(""), 0); err != nil {
			t.Errorf("verifying gives %v, want no damage", err)
		}

		b.store.files[nameOf("")] = nil
		if _, size, err := openSized(t.Context(), b.store, nameOf("")); size != 0 || err != nil {
			t.Errorf("opening gives %d bytes, %v; want 0", size, err)
		}
	})
}

func TestBackupSaysWhatItHasAdded(t *testing.T) {
	runInMemory(t, "with and without blobs", func(t *testing.T, b *memoryBucket) {
		b.addOld(time.Hour, "old")
		if added := must(b.writer.Add(t.Context(), fetching(archiveOf("a bc", "old a bc", admin.BackupReport{})), time.Now())); added.NewBytes != 3 {
			t.Errorf("the backup has added %d bytes, want 3", added.NewBytes)
		}

		later := time.Now().Add(time.Hour)
		added := must(b.writer.AddMetadata(t.Context(), func(ctx context.Context, known io.Reader) (io.ReadCloser, error) {
			if known != nil {
				t.Error("a backup of the metadata sends a list of blobs, want none")
			}
			return fetching(archiveOf("", "", admin.BackupReport{}))(ctx, nil)
		}, later))
		if want := later.UTC().Format(snapshotNameLayout); added.Snapshot != want {
			t.Errorf("the snapshot is %s, want %s", added.Snapshot, want)
		}
	})
}
