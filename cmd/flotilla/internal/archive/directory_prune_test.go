package archive

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func (d *testDirectory) addMetadata(linked string) Added {
	return must(d.AddMetadata(d.t.Context(), fetching(archiveOf("", linked, admin.BackupReport{})), d.now))
}

func (d *testDirectory) wantSnapshots(want ...Added) {
	d.t.Helper()
	if got := must(listSnapshots(d.t.Context(), d.store)); !slices.EqualFunc(got, want, func(name string, a Added) bool { return name == a.Snapshot }) {
		d.t.Errorf("the directory has the snapshots %v, want %v", got, want)
	}
}

func TestMetadataAloneReplacesNoSnapshotWithBlobs(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	full := d.add("old", "old", admin.BackupReport{})
	var last Added
	for _, linked := range []string{"", "new", "new"} {
		last = d.addMetadata(linked)
		must(d.Prune(t.Context(), 1))
		d.wantSnapshots(full, last)
	}
	d.wantBlobs("old")
	if s := must(OpenSnapshot(t.Context(), d.store, "")); s.Summary.IsComplete() || s.FindOtherWhole(t.Context()) != full.Snapshot {
		t.Errorf("the newest snapshot: %+v; the newest whole one is %q", s.Summary, s.FindOtherWhole(t.Context()))
	}
	last = d.add("new", "new", admin.BackupReport{})
	must(d.Prune(t.Context(), 1))
	d.wantSnapshots(last)
	d.wantBlobs("new")
}

func TestPruneDirectoryWithoutBlobs(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	damaged := d.addMetadata("a")
	must(0, os.Truncate(filepath.Join(d.path, snapshotsDir, damaged.Snapshot, metadataFile), 20))
	second, third := d.addMetadata("a"), d.addMetadata("a")
	must(d.Prune(t.Context(), 2))
	d.wantSnapshots(second, third)
}

func TestPruneKeepsTheLastWholeSnapshot(t *testing.T) {
	t.Parallel()
	t.Run("the mesh has lost a blob", func(t *testing.T) {
		d := newTestDirectory(t)
		d.add("a", "a", admin.BackupReport{})
		whole := d.add("b", "b", admin.BackupReport{})
		for range 2 {
			last := d.add("", "lost", admin.BackupReport{Lost: 1})
			must(d.Prune(t.Context(), 1))
			d.wantSnapshots(whole, last)
		}
		d.wantBlobs("b")
	})
	t.Run("the directory has lost a blob", func(t *testing.T) {
		d := newTestDirectory(t)
		whole, last := d.add("a", "a", admin.BackupReport{}), d.add("b", "b", admin.BackupReport{})
		must(0, os.Remove(blobPath(d.path, digest.FromString("b"))))
		must(d.Prune(t.Context(), 1))
		d.wantSnapshots(whole, last)
	})
}

// withLastCopies returns the archive behind a list of these last copies.
func withLastCopies(archive []byte, blobs ...string) []byte {
	var list []byte
	for _, blob := range blobs {
		list = append(append(list, digest.FromString(blob)...), '\n')
	}
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	must(0, w.WriteHeader(&tar.Header{Name: admin.BackupLastCopiesEntry, Size: int64(len(list))}))
	must(w.Write(list))
	must(0, w.Flush())
	return append(out.Bytes(), archive...)
}

func TestDirectoryKeepsLastCopies(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	for _, sent := range []string{"a mirrored", ""} {
		added := must(d.Add(d.t.Context(), fetching(withLastCopies(archiveOf(sent, "a", admin.BackupReport{}), "mirrored", "never pulled")), d.now))
		must(d.Prune(t.Context(), 1))
		d.wantSnapshots(added)
		d.wantBlobs("a mirrored")
	}
	var out bytes.Buffer
	snapshot := must(OpenSnapshot(t.Context(), d.store, ""))
	must(0, snapshot.WriteArchive(t.Context(), &out))
	if s := must(Check(&out, func() {})); s.Blobs != 2 || !snapshot.Summary.IsComplete() {
		t.Errorf("the snapshot: %+v, as an archive %+v", snapshot.Summary, s)
	}
	must(0, os.Remove(blobPath(d.path, digest.FromString("mirrored"))))
	if must(OpenSnapshot(t.Context(), d.store, "")).Summary.IsComplete() {
		t.Error("the snapshot is complete without its last copy")
	}
}

func TestFindDamagedSnapshots(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	d.add("a", "a b", lacking("b")) // was never complete
	d.addMetadata("a c")
	if damaged := must(d.FindDamagedSnapshots(t.Context(), nil)); len(damaged) > 0 {
		t.Errorf("without damage: %+v", damaged)
	}
	rotten, deleted, unreadable := d.add("x", "x", admin.BackupReport{}), d.add("y", "y", admin.BackupReport{}), d.add("", "a", admin.BackupReport{})
	must(0, os.WriteFile(blobPath(d.path, digest.FromString("x")), []byte("X"), 0o600))
	must(0, os.Remove(blobPath(d.path, digest.FromString("y"))))
	must(0, os.Truncate(filepath.Join(d.path, snapshotsDir, unreadable.Snapshot, metadataFile), 20))
	damaged := must(d.FindDamagedSnapshots(t.Context(), must(d.RemoveDamaged(t.Context(), func(_, _ int64) {}))))
	if !slices.EqualFunc(damaged, []Added{rotten, deleted, unreadable}, func(s DamagedSnapshot, a Added) bool { return s.Snapshot == a.Snapshot }) {
		t.Fatalf("damaged: %+v", damaged)
	}
	if got := damaged[1].Missing; len(got) != 1 || got[0].Digest != digest.FromString("y") || damaged[2].Unreadable == "" {
		t.Errorf("the snapshots miss %+v and are unreadable because %q, want the deleted blob once, and a reason", got, damaged[2].Unreadable)
	}
	whole, broken := d.add("z", "z", admin.BackupReport{}), d.add("", "z", admin.BackupReport{})
	must(0, os.Truncate(filepath.Join(d.path, snapshotsDir, broken.Snapshot, metadataFile), 0))
	if _, err := OpenSnapshot(t.Context(), d.store, ""); err == nil || !strings.Contains(err.Error(), "every image is "+whole.Snapshot) {
		t.Errorf("the newest snapshot is damaged: %v", err)
	}
}

func TestInspectVerifiesTheMetadata(t *testing.T) {
	t.Parallel()
	whole := archiveOf("one", "one", admin.BackupReport{})
	must(Inspect(bytes.NewReader(whole)))
	if _, err := Inspect(bytes.NewReader(bytes.Replace(whole, []byte("lapp"), []byte("lapq"), 1))); !errors.Is(err, ErrUnreadableMetadata) {
		t.Errorf("with a changed byte: %v", err)
	}
}

func TestWholeSnapshotReplacesOneBeforeALoss(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	d.add("a", "a", admin.BackupReport{})
	withLoss, whole := d.add("", "lost", admin.BackupReport{Lost: 1}), d.add("b", "b", admin.BackupReport{})
	must(d.Prune(t.Context(), 2))
	d.wantSnapshots(withLoss, whole)
}

func TestFileOfAnotherSizeCountsOnlyIfItsDigestMatches(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	added := d.add("", "", admin.BackupReport{})
	id := sha256.Sum256([]byte("blob"))
	link := "\x27\x10app\x00l\x01" + string(id[:]) + "\x02\x09\x00" // claims 9 bytes
	index := "\x26\x20\x01" + string(id[:]) + "lapp\x00"
	stream := binary.BigEndian.AppendUint64([]byte("flotilla\x01\x04\x00\x00\x00\x00"+link+index+"\x00"), 2)
	sum := sha256.Sum256(stream)
	must(0, os.WriteFile(filepath.Join(d.path, snapshotsDir, added.Snapshot, metadataFile), append(stream, sum[:]...), 0o600))
	for _, row := range []struct {
		content string
		info    snapshotInfo
		want    bool
	}{
		{content: "blob", want: true},
		{content: "blo"},
		{content: "blo", info: snapshotInfo{Summary: Summary{Bytes: 4}}},
		{content: "blo", info: snapshotInfo{Summary: Summary{Bytes: 3}, MetadataOnly: true}},
	} {
		must(0, d.store.put(t.Context(), nameOf("blob"), int64(len(row.content)), strings.NewReader(row.content)))
		must(0, writeJSONFile(t.Context(), d.store, snapshotFileName(added.Snapshot, infoFile), row.info))
		if got := must(OpenSnapshot(t.Context(), d.store, "")).isWhole(); got != row.want {
			t.Errorf("with the content %q and the record %+v, the snapshot is whole: %t, want %t", row.content, row.info, got, row.want)
		}
	}
}

// Each letter is a snapshot, oldest first: whole, with a lost blob, incomplete, stale, or metadata alone.
// The capitals must stay if two are kept.
func TestWhichSnapshotsReplaceOlderOnes(t *testing.T) {
	t.Parallel()
	reports := map[string]admin.BackupReport{"l": {Lost: 1}, "i": lacking("absent"), "s": {Stale: true}}
	for _, history := range []string{"WISW", "WmMW", "WlLL", "MIM", "wLW", "wWL"} {
		d := newTestDirectory(t)
		var kept []Added
		for letter := range strings.SplitSeq(history, "") {
			var added Added
			kind := strings.ToLower(letter)
			switch kind {
			case "m":
				added = d.addMetadata("")
			case "l", "i":
				added = d.add("", "absent", reports[kind])
			default:
				added = d.add("", "", reports[kind])
			}
			if letter != kind {
				kept = append(kept, added)
			}
		}
		if got := must(d.Prune(t.Context(), 2)); got.Snapshots != len(history)-len(kept) {
			t.Errorf("%s: pruned %+v", history, got)
		}
		d.wantSnapshots(kept...)
	}
}

func TestOnePruneFreesTheBlobsOfASnapshotWithALoss(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	d.add("a", "a lost", admin.BackupReport{Lost: 1})
	d.add("b", "b lost", admin.BackupReport{Lost: 1})
	must(d.Prune(t.Context(), 1))
	d.wantBlobs("b")
}

func TestBlobThatIsDamagedOnlyInTransitStays(t *testing.T) {
	runInMemory(t, "beside two damaged ones", func(t *testing.T, b *memoryBucket) {
		for _, blob := range []string{"a", "b", "c"} {
			b.store.files[nameOf(blob)] = []byte("x")
		}
		b.store.before = func(operation, name string) error {
			if operation == "read" && name == nameOf("c") {
				return b.store.put(t.Context(), name, 1, strings.NewReader("c"))
			}
			return nil
		}

		removed := must(b.writer.RemoveDamaged(t.Context(), func(_, _ int64) {}))

		if want := []digest.Digest{digest.FromString("b"), digest.FromString("a")}; !slices.Equal(removed, want) {
			t.Errorf("%v are removed, want %v", removed, want)
		}
	})
}

func TestSnapshotIsDamagedByTheLossOfABlobThatCameLater(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	d.addMetadata("a")
	damaged := must(d.FindDamagedSnapshots(t.Context(), []digest.Digest{digest.FromString("a")}))
	if len(damaged) != 1 || damaged[0].MissingTotal != 1 || damaged[0].Missing[0].Digest != digest.FromString("a") {
		t.Errorf("damaged: %+v", damaged)
	}
}

func TestDamagedSnapshotNamesItsBrokenImages(t *testing.T) {
	runQuickBucketMesh(t, "after the loss of a blob", func(t *testing.T, m *bucketMesh) {
		d := must(TakeDirectory(t.Context(), openBucket("a", m.servers[oldServer].send), "mesh"))
		defer d.Unlock(t.Context())
		m.check(d.store.delete(t.Context(), blobName(digestOf("one"))))

		damaged := must(d.FindDamagedSnapshots(t.Context(), nil))

		if len(damaged) != 1 || !slices.Equal(damaged[0].Images, []string{"one:v"}) {
			t.Errorf("the damaged snapshots are %+v, want one that names one:v", damaged)
		}
	})
}

func TestDamagedRecordIsNotTakenForThatOfASnapshotWithoutBlobs(t *testing.T) {
	runInMemory(t, "although a part of it can be decoded", func(t *testing.T, b *memoryBucket) {
		damaged := must(b.writer.Add(t.Context(), fetching(archiveOf("a", "a", admin.BackupReport{})), time.Now()))
		must(b.writer.AddMetadata(t.Context(), fetching(archiveOf("", "", admin.BackupReport{})), time.Now()))
		b.store.files[snapshotFileName(damaged.Snapshot, infoFile)] = []byte(`{"metadataOnly": true, "blobs": "many"}`)

		_, err := b.writer.Prune(t.Context(), 1)

		wantError(t, err, "nothing was pruned")
	})
}

func TestSnapshotThatCannotBeCheckedIsListedOnce(t *testing.T) {
	runInMemory(t, "if its metadata fails at the second reading", func(t *testing.T, b *memoryBucket) {
		b.addOld(0, "a")
		delete(b.store.files, nameOf("a"))
		readings := 0
		b.store.before = func(operation, name string) error {
			if operation == "open" && strings.HasSuffix(name, metadataFile) {
				readings++
				if readings == 2 {
					return errInjected
				}
			}
			return nil
		}

		damaged, err := b.writer.FindDamagedSnapshots(t.Context(), nil)

		if err != nil || len(damaged) != 1 || damaged[0].Unreadable == "" {
			t.Errorf("the damaged snapshots are %+v, %v; want one that is unreadable", damaged, err)
		}
	})
}
