package archive

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestSnapshotNamesThoseOfAClone(t *testing.T) {
	runBucketMesh(t, "until they are adopted", func(t *testing.T, m *bucketMesh) {
		wantUnknown := func(want ...string) {
			t.Helper()
			newest := must(OpenSnapshot(t.Context(), openBucket("a", m.servers[oldServer].send), ""))
			if got := must(newest.ListUnknownOthers(t.Context())); !slices.Equal(got, want) {
				t.Errorf("the unknown snapshots are %v, want %v", got, want)
			}
		}
		m.mustSave()
		wantUnknown()

		m.addObject("snapshots/19990101T000000Z/" + infoFile)
		m.mustSave()
		wantUnknown("19990101T000000Z")

		setFormat := func(format int) {
			marker := must(json.Marshal(directoryMarker{Format: format, Mesh: m.readStatus().Mesh}))
			store := openBucket("a", m.servers[oldServer].send).(*bucketStore)
			m.check(store.putObject(t.Context(), markerFile, marker))
		}
		setFormat(directoryFormat) // a mesh keeps no list of its backups
		wantUnknown()
		setFormat(bucketFormat)

		m.mustSave(func(o *SaveOptions) { o.AdoptSnapshots = true })
		wantUnknown()
	})
}

func TestTakeOverKeepsTheKnownFaults(t *testing.T) {
	runBucketMesh(t, "of the last save", func(t *testing.T, old *bucketMesh) {
		old.evict("one")
		old.damageUntilWritten("one", endBodyInTheMiddle)
		_, err := old.save(withVerify)
		wantError(t, err, "neither read nor replaced")
		bucket := must(old.BucketStatus(t.Context())).Bucket

		m := startBucketMesh(t, "new", old.servers)
		m.damageUntilWritten("one", endBodyInTheMiddle)
		status := must(m.BucketStatus(t.Context()))
		store := m.openStore(bucket, time.Second)
		m.check(must(TakeDirectory(t.Context(), store, status.Mesh)).Unlock(t.Context()))
		var archive bytes.Buffer
		m.check(must(OpenSnapshot(t.Context(), store, "")).WriteTakeOver(t.Context(), &archive, bucket))
		must(m.Restore(t.Context(), &archive))
		m.wantProblem(admin.ShortDigest(digestOf("one")))
	})
}

func TestTakeOverLeavesLastCopiesInTheBucket(t *testing.T) {
	runInMemory(t, "and names only the absent blobs", func(t *testing.T, b *memoryBucket) {
		archive := withLastCopies(archiveOf("sound damaged", "returned", admin.BackupReport{}), "sound", "damaged")
		b.writer.unreadable = map[digest.Digest]string{digest.FromString("damaged"): errDamaged.Error()}
		must(b.writer.write(t.Context(), fetching(archive), time.Now()))
		b.store.files[nameOf("damaged")] = []byte("DAMAGED")
		b.store.files[nameOf("returned")] = []byte("returned")

		var out bytes.Buffer
		must(0, must(OpenSnapshot(t.Context(), b.store, "")).WriteTakeOver(t.Context(), &out, admin.Bucket{}))

		entries := tar.NewReader(&out)
		must(entries.Next())
		var got admin.BucketTakeOver
		must(0, json.NewDecoder(entries).Decode(&got))
		want := admin.BucketTakeOver{
			SavedAt:    got.SavedAt,
			Missing:    []digest.Digest{digest.FromString("damaged")},
			Unlinked:   []digest.Digest{digest.FromString("sound")},
			Unreadable: b.writer.unreadable,
		}
		if next := must(entries.Next()).Name; !reflect.DeepEqual(got, want) || next != admin.BackupMetadataEntry {
			t.Errorf("the archive has %+v and then %s, want %+v and the metadata", got, next, want)
		}
	})
}

func TestBackupsAreNotTakenForThoseOfAClone(t *testing.T) {
	runInMemory(t, "after their take-over", func(t *testing.T, b *memoryBucket) {
		b.addOld(time.Hour, "")
		b.addOld(0, "")
		if got := must(must(OpenSnapshot(t.Context(), b.store, "")).ListUnknownOthers(t.Context())); got != nil {
			t.Errorf("the unknown snapshots are %v, want none", got)
		}
	})
}

func TestTakeOverMarksNoLastCopyThatWasDeleted(t *testing.T) {
	runInMemory(t, "although its snapshot is complete without it", func(t *testing.T, b *memoryBucket) {
		b.addOld(0, "")
		snapshot := must(OpenSnapshot(t.Context(), b.store, ""))
		gone := []digest.Digest{digest.FromString("gone")}
		snapshot.info.LastCopies = gone
		snapshot.info.Deleted = gone

		var out bytes.Buffer
		must(0, snapshot.WriteTakeOver(t.Context(), &out, admin.Bucket{}))

		entries := tar.NewReader(&out)
		must(entries.Next())
		var got admin.BucketTakeOver
		must(0, json.NewDecoder(entries).Decode(&got))
		if len(got.Unlinked) > 0 || !slices.Equal(got.Missing, gone) {
			t.Errorf("the archive has %+v, want the blob only among the missing ones", got)
		}
	})
}
