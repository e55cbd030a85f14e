package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// uniformBucket is a Bucket that says the same of every blob.
type uniformBucket struct{ isAbsent, isMarked, mayHave, isLost bool }

func (b uniformBucket) IsConfigured() bool       { return !b.isAbsent }
func (b uniformBucket) Has(d digest.Digest) bool { return b.isMarked && d != "" }

func (b uniformBucket) FindUnlinked(_ context.Context, ds []digest.Digest) (mayHave, isLost []bool) {
	return slices.Repeat([]bool{b.mayHave}, len(ds)), slices.Repeat([]bool{b.isLost}, len(ds))
}

func TestWhichUnlinkedBlobsAreReadFromTheBucket(t *testing.T) {
	saved, unmarked := uniformBucket{isMarked: true, mayHave: true}, uniformBucket{mayHave: true}
	for _, row := range []struct {
		name     string
		blob     lastCopy
		bucket   uniformBucket
		isSilent bool
		wantRead bool
		wantWhy  error
	}{
		{name: "a saved last copy", blob: newLastCopy("evicted", OriginGone), bucket: saved, isSilent: true, wantRead: true},
		{name: "one without a mark", blob: newLastCopy("evicted", OriginGone), bucket: unmarked, wantRead: true},
		{name: "one without an object", blob: newLastCopy("evicted", OriginGone), isSilent: true, wantWhy: errHolderSilent},
		{name: "a lost one", blob: newLastCopy("evicted", OriginGone), bucket: uniformBucket{mayHave: true, isLost: true}, wantWhy: errLostInBucket},
		{name: "a lost one that a disk has", blob: newLastCopy("held", OriginGone), bucket: uniformBucket{isLost: true}, wantRead: true},
		{name: "one of a mesh without a bucket", blob: newLastCopy("evicted", OriginGone), bucket: uniformBucket{isAbsent: true, mayHave: true}},
		{name: "a saved blob of a deleted tag", blob: newLastCopy("evicted", OriginDeleted), bucket: saved, wantRead: true},
		{name: "an unmarked one", blob: newLastCopy("evicted", OriginDeleted), bucket: unmarked},
		{name: "a saved blob with an upstream", blob: newLastCopy("evicted", OriginIrrelevant), bucket: saved},
		{name: "one that a disk can replace", blob: newLastCopy("held", OriginIrrelevant), bucket: saved, wantRead: true},
		{name: "a cached blob", blob: newLastCopy("held", OriginIrrelevant), bucket: unmarked},
	} {
		w := archiveWriter{cfg: Config{Mirror: oneHolder{isProven: !row.isSilent}, Bucket: row.bucket}, lastCopies: []lastCopy{row.blob}}
		want := map[digest.Digest]error{}
		if !row.wantRead {
			want[row.blob.Digest] = row.wantWhy
		}
		if got, err := w.findUnheldLastCopies(t.Context()); !maps.Equal(got, want) || err != nil {
			t.Errorf("%s: the archive omits %v, %v; want %v", row.name, got, err, want)
		}
	}
}

// countingMirror is a Mirror whose blobs have the given origin. It records the size of each lookup.
type countingMirror struct {
	Mirror
	origin  Origin
	batches []int
}

func (m *countingMirror) Origins(ds []digest.Digest) ([]Origin, error) {
	m.batches = append(m.batches, len(ds))
	return slices.Repeat([]Origin{m.origin}, len(ds)), nil
}

func TestLastCopiesAreListedOnceAcrossBatches(t *testing.T) {
	var want []lastCopy
	for i := range batchSize + 1 {
		want = append(want, newLastCopy(digest.Digest(fmt.Sprint(i)), OriginGone))
	}
	visitAll := func(visit func(metadata.Want) error) (err error) {
		for i := 0; i < len(want) && err == nil; i++ {
			err = visit(want[i].Want)
		}
		return err
	}

	mirror := &countingMirror{origin: OriginGone}
	got, err := listLastCopies(t.Context(), visitAll, mirror, false)
	if !slices.Equal(got, want) || !slices.Equal(mirror.batches, []int{batchSize, 1}) || err != nil {
		t.Errorf("listed %d blobs in batches of %v, %v; want all %d in two", len(got), mirror.batches, err, len(want))
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	mirror.batches = nil
	if _, err := listLastCopies(ended, visitAll, mirror, false); !errors.Is(err, context.Canceled) || len(mirror.batches) != 1 {
		t.Errorf("without a caller the list ends with %v after %v, want its error after one batch", err, mirror.batches)
	}
}

func TestMeshWithABucketListsAllUnlinkedBlobs(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a")
		body := fmt.Appendf(nil, `{"schemaVersion":2,"config":{"mediaType":"a/b","digest":%q,"size":1},"layers":[]}`, digest.FromString("c"))
		image, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
		m.must(err)
		m.must(m.PutManifest(t.Context(), metadata.Put{Repo: "app", Manifest: image, Body: body}))

		for _, row := range []struct {
			name      string
			bucket    uniformBucket
			origin    Origin
			withBlobs bool
			want      string
		}{
			{"no bucket", uniformBucket{isAbsent: true}, OriginIrrelevant, true, "a recorded"},
			{"a bucket", uniformBucket{}, OriginIrrelevant, true, "a last-copies recorded"},
			{"a lost object", uniformBucket{isLost: true}, OriginGone, true, "a last-copies lost recorded"},
			{"an object that cannot be read", uniformBucket{mayHave: true}, OriginGone, true, "a incomplete last-copies"},
			{"only the metadata", uniformBucket{mayHave: true}, OriginGone, false, "last-copies recorded"},
		} {
			m.archiver.cfg.Bucket = row.bucket
			m.origin = row.origin
			got := m.describeBackup(func(w io.Writer) error {
				return m.archiver.BackupBestEffort(t.Context(), w, row.withBlobs, false, strings.NewReader(""))
			})
			if got != row.want {
				t.Errorf("with %s the backup has %q, want %q", row.name, got, row.want)
			}
		}

		m.archiver.cfg.Mirror = nil
		if got := m.describeBackup(func(w io.Writer) error { return m.archiver.Backup(t.Context(), w, false) }); got != "recorded" {
			t.Errorf("the metadata of a mesh without a mirror gives %q, want no blob and no list", got)
		}
		if got, want := New(m.archiver.cfg).LastTime(), m.archiver.LastTime(); got != want {
			t.Errorf("after a restart the last backup is at %d, want %d", got, want)
		}
	})
}

func TestTakeOverReplacesThePlainRestore(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		var got admin.BucketTakeOver
		var loaded []byte
		var placedAt time.Time
		m.archiver.cfg.TakeOverBucket = func(_ context.Context, r io.Reader, placed time.Time, req admin.BucketTakeOver) error {
			got = req
			placedAt = placed
			loaded, _ = io.ReadAll(r)
			return oci.ErrDenied
		}
		restore := func(request string) error {
			var archive bytes.Buffer
			w := archiveWriter{tar: tar.NewWriter(&archive)}
			m.must(w.writeEntry(admin.BackupTakeOverEntry, int64(len(request)), strings.NewReader(request)))
			m.must(w.writeEntry(admin.BackupMetadataEntry, 8, strings.NewReader("metadata")))
			m.must(w.tar.Close())
			_, err := m.archiver.Restore(t.Context(), &archive)
			return err
		}

		if err := restore("{"); !errors.Is(err, oci.ErrUnsupported) || loaded != nil {
			t.Errorf("a malformed request gives %v, and loads %q; want ErrUnsupported and nothing", err, loaded)
		}
		err := restore(`{"bucket":{"url":"s3://one"}}`)
		if !errors.Is(err, oci.ErrDenied) || errors.Is(err, errNotArchive) || got.Bucket.URL != "s3://one" || string(loaded) != "metadata" || placedAt.IsZero() {
			t.Errorf("the take-over gets %+v and %q as of %v, and ends with %v; want the archive's entries, a time, and its own error", got, loaded, placedAt, err)
		}
	})
}

func TestEveryMissingBlobIsCountedAndTheFirstAreNamed(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a")
		linked, deleted := digest.FromString("a"), digest.FromString("b")
		w := archiveWriter{cfg: Config{Catalog: m, Log: slog.New(slog.DiscardHandler)}, isBestEffort: true}
		causes := []error{oci.ErrBlobUnknown, errHolderSilent, errors.New("open /secret/path")}
		for i := range admin.MaxMissingBlobs + 1 {
			m.must(w.reportMissing(t.Context(), linked, causes[min(i, 2)]))
		}

		named := w.report.Missing
		if w.report.MissingTotal != admin.MaxMissingBlobs+1 || len(named) != admin.MaxMissingBlobs {
			t.Fatalf("%d blobs are counted and %d named, want all and the limit", w.report.MissingTotal, len(named))
		}
		want := admin.MissingBlob{Digest: linked, Repository: "app", Reason: errHolderSilent.Message}
		if named[1] != want || named[0].Reason == named[2].Reason || named[2].Reason == "" || strings.Contains(named[2].Reason, "secret") {
			t.Errorf("the report names %+v, want %+v between two other reasons without a path", named[:3], want)
		}

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if err := w.reportMissing(ended, linked, errHolderSilent); !errors.Is(err, errHolderSilent) {
			t.Errorf("without a client the backup goes on with %v, want it to end", err)
		}

		if w.isUnreferenced(t.Context(), linked) || !w.isUnreferenced(t.Context(), deleted) {
			t.Error("want only the blob without a link to be unreferenced")
		}
		w.report.Stale = true
		if w.isUnreferenced(t.Context(), deleted) {
			t.Error("a stale backup excuses a blob, want no proof from its metadata")
		}
	})
}
