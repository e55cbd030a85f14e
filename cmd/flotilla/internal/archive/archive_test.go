package archive

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// metadataOf returns a snapshot stream in the released format, which links these blobs. It marks the blob "marked" as lost.
func metadataOf(blobs []string) []byte {
	var keys []string
	for _, blob := range blobs {
		sum := sha256.Sum256([]byte(blob))
		keys = append(keys, "\x20\x01"+string(sum[:])+"lapp")
		if blob == "marked" {
			keys = append(keys, "\x20\x01"+string(sum[:])+"x")
		}
	}
	slices.Sort(keys)
	stream := []byte("flotilla\x01\x04\x00\x00\x00\x00")
	for _, key := range keys {
		stream = append(append(append(stream, byte(len(key))), key...), 0)
	}
	stream = binary.BigEndian.AppendUint64(append(stream, 0), uint64(len(keys)))
	sum := sha256.Sum256(stream)
	return append(stream, sum[:]...)
}

// archiveOf returns an archive with the blobs sent, whose metadata needs the blobs linked. Both are
// lists of words.
func archiveOf(sent, linked string, report admin.BackupReport) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	add := func(name string, content []byte) {
		must(0, w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))}))
		must(w.Write(content))
	}
	for blob := range strings.FieldsSeq(sent) {
		add("blobs/sha256/"+digest.FromString(blob).Encoded(), []byte(blob))
	}
	add(admin.BackupReportEntry, must(json.Marshal(report)))
	name := admin.BackupMetadataEntry
	if report.MissingTotal > 0 {
		name = admin.BackupIncompleteEntry
	}
	add(name, metadataOf(strings.Fields(linked)))
	must(0, w.Close())
	return out.Bytes()
}

func lacking(blob string) admin.BackupReport {
	return admin.BackupReport{MissingTotal: 1, Missing: []admin.MissingBlob{{Digest: digest.FromString(blob)}}}
}

// testDirectory is a locked backup directory whose clock runs backwards.
type testDirectory struct {
	*Directory
	t    *testing.T
	now  time.Time
	path string // empty for a bucket
}

func newTestDirectory(t *testing.T) *testDirectory {
	path := filepath.Join(t.TempDir(), "backups")
	d := lockTestDirectory(t, NewDiskStore(path))
	d.path = path
	return d
}

func lockTestDirectory(t *testing.T, store Store) *testDirectory {
	d := &testDirectory{Directory: must(LockDirectory(t.Context(), store, "mesh")), t: t, now: time.Now()}
	t.Cleanup(func() { d.Unlock(t.Context()) })
	return d
}

func blobPath(directory string, d digest.Digest) string { return filepath.Join(directory, blobName(d)) }

func fetching(archive []byte) Fetcher {
	return func(context.Context, io.Reader) (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(archive)), nil
	}
}

func (d *testDirectory) add(sent, linked string, report admin.BackupReport) Added {
	d.now = d.now.Add(-time.Hour)
	return must(d.Add(d.t.Context(), fetching(archiveOf(sent, linked, report)), d.now))
}

func (d *testDirectory) wantBlobs(want string) {
	d.t.Helper()
	var got []string
	for blob := range must(listBlobs(d.t.Context(), d.store)) {
		got = append(got, string(must(readFile(d.t.Context(), d.store, blobName(blob)))))
	}
	slices.Sort(got)
	if strings.Join(got, " ") != want {
		d.t.Errorf("the directory has the blobs %.40q, want %.40q", got, want)
	}
}

// TestTruncatedArchive: wherever a stream ends before its metadata does, no reader accepts it, and
// the directory gains only whole blobs.
func TestTruncatedArchive(t *testing.T) {
	whole := archiveOf("one", "one", admin.BackupReport{})
	end := bytes.Index(whole, []byte("flotilla")) + len(metadataOf([]string{"one"}))
	d, file := newTestDirectory(t), filepath.Join(t.TempDir(), "cut.tar")
	for _, n := range []int{0, 100, 512, 514, 1024, 2048, 2560, end - 1} {
		must(0, os.WriteFile(file, whole[:n], 0o600))
		f := must(os.Open(file))
		_, openErr := OpenFile(f)
		f.Close()
		_, checkErr := Check(bytes.NewReader(whole[:n]), func() {})
		_, addErr := d.Add(d.t.Context(), fetching(whole[:n]), d.now)
		if openErr == nil || checkErr == nil || addErr == nil {
			t.Errorf("after %d bytes: %v, %v, %v", n, openErr, checkErr, addErr)
		}
		if n <= 514 {
			d.wantBlobs("")
		}
	}
	d.wantBlobs("one")
	if _, err := OpenSnapshot(t.Context(), d.store, ""); err == nil {
		t.Error("an interrupted backup left a snapshot")
	}
}

func TestWhichEntriesMakeAnArchive(t *testing.T) {
	type entry struct{ name, content string }
	metadata := entry{admin.BackupMetadataEntry, "m"}
	incomplete := entry{admin.BackupIncompleteEntry, "m"}
	sound, damaged := entry{nameOf("ab"), "ab"}, entry{nameOf("c"), "C"}
	report := entry{admin.BackupReportEntry, string(must(json.Marshal(lacking("c"))))}
	for name, row := range map[string]struct {
		entries []entry
		want    string // the blobs, their bytes and the missing blobs, or a part of the error
	}{
		"blobs and metadata":       {[]entry{sound, sound, metadata}, "2 4 0"},
		"an unknown entry":         {[]entry{{"later", "x"}, metadata}, "0 0 0"},
		"a damaged blob":           {[]entry{damaged, sound, metadata}, "1 2 1"},
		"one that the node names":  {[]entry{damaged, report, incomplete}, "0 0 1"},
		"no metadata":              {[]entry{sound}, "the metadata, is missing"},
		"a blob after it":          {[]entry{metadata, sound}, "entries follow"},
		"gaps without a report":    {[]entry{incomplete}, "the report that names them"},
		"a malformed report":       {[]entry{{report.name, "x"}, metadata}, "invalid character"},
		"a malformed blob's name":  {[]entry{{"blobs/sha256/x", "x"}, metadata}, "is not a blob"},
		"malformed last copies":    {[]entry{{admin.BackupLastCopiesEntry, "x\n"}, metadata}, "is not a digest"},
		"a report that ends early": {[]entry{{report.name, "{"}, metadata}, "ends early"},
	} {
		var archive bytes.Buffer
		w := entryWriter{tar: tar.NewWriter(&archive)}
		for _, e := range row.entries {
			must(0, w.write(e.name, int64(len(e.content)), strings.NewReader(e.content)))
		}
		must(0, w.tar.Close())

		s, err := Check(&archive, func() {})

		got := fmt.Sprint(s.Blobs, s.Bytes, s.MissingTotal)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, row.want) {
			t.Errorf("checking an archive with %s gives %q, want %q", name, got, row.want)
		}
	}
}

func TestEveryMissingBlobIsCountedAndTheFirstAreNamed(t *testing.T) {
	var s Summary
	s.addDamagedAsMissing(slices.Repeat([]digest.Digest{"d"}, admin.MaxMissingBlobs+1))

	first := admin.MissingBlob{Digest: "d", Reason: errDamaged.Error()}
	if s.MissingTotal != admin.MaxMissingBlobs+1 || len(s.Missing) != admin.MaxMissingBlobs || s.Missing[0] != first {
		t.Errorf("%d blobs are counted and %d named, the first as %+v; want all, the limit and %+v", s.MissingTotal, len(s.Missing), s.Missing[0], first)
	}
}

func TestDamagedBlobs(t *testing.T) {
	damaged := bytes.Replace(archiveOf("first second", "first second", admin.BackupReport{}), []byte("second"), []byte("SECOND"), 1)
	if s := must(Check(bytes.NewReader(damaged), func() {})); s.Blobs != 1 || s.MissingTotal != 1 {
		t.Errorf("checked: %+v", s)
	}
	d := newTestDirectory(t)
	incomplete := must(d.Add(d.t.Context(), fetching(damaged), d.now))
	if incomplete.IsComplete() || must(OpenSnapshot(t.Context(), d.store, "")).Summary.IsComplete() {
		t.Error("a snapshot with a damaged blob counts as complete")
	}
	d.wantBlobs("first")
	d.add("second", "first second", admin.BackupReport{})
	if !must(OpenSnapshot(t.Context(), d.store, incomplete.Snapshot)).Summary.IsComplete() {
		t.Error("a later backup did not complete the snapshot")
	}

	must(0, os.WriteFile(blobPath(d.path, digest.FromString("first")), []byte("FIRST"), 0o600))
	if removed := must(d.RemoveDamaged(t.Context(), func(_, _ int64) {})); len(removed) != 1 || must(OpenSnapshot(t.Context(), d.store, "")).Summary.IsComplete() {
		t.Errorf("removed %v", removed)
	}
	d.wantBlobs("second")
}

func TestPrune(t *testing.T) {
	d := newTestDirectory(t)
	d.add("a b", "a b", admin.BackupReport{})
	good := d.add("c", "b c deleted", admin.BackupReport{})
	d.add("d", "d", admin.BackupReport{Stale: true})
	newest := d.add("e", "e f", lacking("f"))
	if pruned := must(d.Prune(t.Context(), 1)); pruned != (Pruned{Snapshots: 1, Blobs: 1, Bytes: 1}) {
		t.Errorf("pruned %+v", pruned)
	}
	d.wantBlobs("b c d e")
	if name := must(OpenSnapshot(t.Context(), d.store, "")).Name; name != newest.Snapshot {
		t.Errorf("the newest snapshot is %s, want %s", name, newest.Snapshot)
	}
	var out bytes.Buffer
	snapshot := must(OpenSnapshot(t.Context(), d.store, good.Snapshot))
	must(0, snapshot.WriteArchive(t.Context(), &out))
	if s := must(Check(&out, func() {})); s.Blobs != 2 || !snapshot.Summary.IsComplete() {
		t.Errorf("the last good snapshot: %+v, as an archive %+v", snapshot.Summary, s)
	}

	last := d.add("g", "g", admin.BackupReport{})
	must(0, os.Truncate(filepath.Join(d.path, snapshotsDir, last.Snapshot, metadataFile), 20))
	if _, err := d.Prune(t.Context(), 1); err == nil {
		t.Error("pruned although the kept snapshot is damaged")
	}
	d.wantBlobs("b c d e g")
}

func TestLockDirectory(t *testing.T) {
	d := newTestDirectory(t)
	wantRefusal := func(path, mesh, want string) {
		t.Helper()
		if _, err := LockDirectory(t.Context(), NewDiskStore(path), mesh); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	wantRefusal(d.path, "mesh", "another backup is writing")
	leftover := filepath.Join(d.path, tempDir, "file1")
	must(0, os.WriteFile(leftover, nil, 0o600))
	d.Unlock(t.Context())
	wantRefusal(d.path, "replacement", "holds backups of the mesh mesh")
	d.Directory = must(LockDirectory(t.Context(), NewDiskStore(d.path), "mesh"))
	if _, err := os.Stat(leftover); err == nil {
		t.Error("the file of an interrupted run is still there")
	}

	dataDir := t.TempDir()
	must(0, os.Mkdir(filepath.Join(dataDir, "blobs"), 0o700))
	wantRefusal(dataDir, "mesh", "is not a backup directory")
	if entries := must(os.ReadDir(dataDir)); len(entries) != 1 {
		t.Errorf("the refused directory has %v", entries)
	}
}

func TestPlanTags(t *testing.T) {
	backup := map[string]digest.Digest{"deleted": "old", "fixed": "old", "moved": "old", "same": "old"}
	existing := []admin.ExistingTag{
		{Tag: "fixed", Digest: "new", Immutable: true}, {Tag: "moved", Digest: "new"}, {Tag: "newer", Digest: "new"}, {Tag: "same", Digest: "old", Immutable: true},
	}
	for overwrite, want := range map[bool][]TagAction{
		false: {TagCreate, TagImmutable, TagKeep, TagUnchanged},
		true:  {TagCreate, TagImmutable, TagMove, TagUnchanged},
	} {
		hasAction := func(tag TagRestore, a TagAction) bool { return tag.Action == a && tag.Digest == backup[tag.Tag] }
		if plan := planTags(backup, existing, overwrite); !slices.EqualFunc(plan, want, hasAction) {
			t.Errorf("overwrite %t: %v", overwrite, plan)
		}
	}
}

func TestTagsAreRestoredOldestFirst(t *testing.T) {
	r := RepositoryRestore{Tags: []TagRestore{{Tag: "1.10"}, {Tag: "1.9"}, {Tag: "a"}, {Tag: "b"}}}
	r.backup.TagTimes = map[string]int64{"1.9": 1, "1.10": 2}
	if got := r.listTagsOldestFirst(); !slices.EqualFunc(got, []string{"a", "b", "1.9", "1.10"}, func(tag *TagRestore, name string) bool { return tag.Tag == name }) {
		t.Errorf("the order is %v %v %v %v", got[0], got[1], got[2], got[3])
	}
}

// TestLostWithoutMark: a snapshot keeps the warning of a loss that its metadata does not record.
func TestLostWithoutMark(t *testing.T) {
	d := newTestDirectory(t)
	d.add("a", "a b", admin.BackupReport{Lost: 1})
	if s := must(OpenSnapshot(t.Context(), d.store, "")).Summary; !s.IsComplete() || s.Lost != 1 {
		t.Errorf("%+v", s)
	}
}

func TestSnapshotKeepsWhatItsBackupHasSaid(t *testing.T) {
	runInMemory(t, "of a loss and of its age", func(t *testing.T, b *memoryBucket) {
		report := admin.BackupReport{Lost: 1, Stale: true, CurrentAsOf: time.Unix(1, 0).UTC()}
		added := must(b.writer.Add(t.Context(), fetching(archiveOf("", "marked", report)), time.Now()))

		s := must(OpenSnapshot(t.Context(), b.store, ""))

		if want := (Summary{Metadata: added.Metadata, BackupReport: report}); !reflect.DeepEqual(s.Summary, want) || s.isWhole() {
			t.Errorf("the snapshot is %+v, and whole: %t; want %+v, and not whole", s.Summary, s.isWhole(), want)
		}
	})
}
