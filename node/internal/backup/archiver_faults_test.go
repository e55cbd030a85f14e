package backup

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

// oneSource is the Blobs and the Disk of a mesh that answers each read with content.
type oneSource struct {
	Blobs
	Disk
	content func(context.Context) io.Reader
	openErr error
	open    int
	checked []digest.Digest
}

type countedBody struct {
	io.Reader
	io.Seeker
	source *oneSource
}

func (b countedBody) Close() error {
	b.source.open--
	return nil
}

func (s *oneSource) OpenUncached(ctx context.Context, _ digest.Digest) (io.ReadSeekCloser, int64, error) {
	if s.openErr != nil {
		return nil, 0, s.openErr
	}
	s.open++
	return countedBody{Reader: s.content(ctx), source: s}, int64(len("blob")), nil
}

func (s *oneSource) Check(_ context.Context, d digest.Digest) error {
	s.checked = append(s.checked, d)
	return nil
}

// limitedClient is a client that goes after so many bytes.
type limitedClient struct {
	bytes.Buffer
	limit int
}

func (c *limitedClient) Write(p []byte) (int, error) {
	if c.Len()+len(p) > c.limit {
		return 0, io.ErrClosedPipe
	}
	return c.Buffer.Write(p)
}

func TestOnlyAFaultOfItsSourceMakesABlobMissing(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		const headerSize = 3 * 512
		m := newTestMesh(t)
		d := digest.FromString("blob")
		cut := io.MultiReader(strings.NewReader("bl"), iotest.ErrReader(io.ErrUnexpectedEOF))
		for _, row := range []struct {
			name                     string
			content                  io.Reader
			openErr                  error
			clientLimit              int
			want                     error
			wantEntry                string
			wantMissing, wantChecked bool
		}{
			{name: "a sound blob", content: strings.NewReader("blob"), wantEntry: "blob"},
			{name: "a damaged one", content: strings.NewReader("BLOB"), wantEntry: "BLOB", wantMissing: true, wantChecked: true},
			{name: "one that is cut", content: cut, wantEntry: "bl\x00\x00", wantMissing: true},
			{name: "a deleted one", openErr: oci.ErrBlobUnknown},
			{name: "a deleted one that may exist", openErr: oci.ErrUnavailable, wantMissing: true},
			{name: "a client that goes", content: strings.NewReader("blob"), clientLimit: headerSize, want: io.ErrClosedPipe},
		} {
			source := &oneSource{openErr: row.openErr, content: func(context.Context) io.Reader { return row.content }}
			client := &limitedClient{limit: cmp.Or(row.clientLimit, 1<<20)}
			w := archiveWriter{cfg: m.archiver.cfg, tar: tar.NewWriter(client), isBestEffort: true}
			w.cfg.Blobs = source
			w.cfg.Disk = source

			err := w.writeBlob(t.Context(), d)

			if entry := client.String()[min(headerSize, client.Len()):]; !errors.Is(err, row.want) || entry != row.wantEntry || source.open != 0 {
				t.Errorf("%s: %v and the entry %q, with %d open sources; want %v and %q", row.name, err, entry, source.open, row.want, row.wantEntry)
			}
			isMissing := len(w.report.Missing) == 1 && w.report.Missing[0].Digest == d
			if isMissing != row.wantMissing || slices.Contains(source.checked, d) != row.wantChecked {
				t.Errorf("%s: missing %+v, checked %v; want it missing: %t, and checked: %t", row.name, w.report.Missing, source.checked, row.wantMissing, row.wantChecked)
			}
		}
	})
}

// slowReader takes delay for each byte, unless its context ends.
type slowReader struct {
	ctx   context.Context
	delay time.Duration
}

func (r slowReader) Read([]byte) (int, error) {
	select {
	case <-time.After(r.delay):
		return 1, nil
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	}
}

func TestSourceMayTakeItsTimeoutForEachByte(t *testing.T) {
	for _, row := range []struct {
		timeout, delay time.Duration
		want           error
	}{{0, 29 * time.Second, nil}, {0, 31 * time.Second, oci.ErrUnavailable}, {time.Minute, 59 * time.Second, nil}} {
		synctest.Test(t, func(t *testing.T) {
			blobs := &oneSource{content: func(ctx context.Context) io.Reader { return slowReader{ctx, row.delay} }}
			source, _, err := openWithStallTimeout(t.Context(), New(Config{Blobs: blobs, StallTimeout: row.timeout}).cfg, "")
			if err != nil {
				t.Fatal(err)
			}
			defer source.Close()

			if _, err := io.ReadFull(source, make([]byte, 3)); !errors.Is(err, row.want) {
				t.Errorf("with the timeout %v, a byte each %v gives %v, want %v", row.timeout, row.delay, err, row.want)
			}
		})
	}
}

func TestPaddingRevealsNoEarlierBytes(t *testing.T) {
	buffer := []byte("used")
	if n, err := (zeroReader{}).Read(buffer); string(buffer[:n]) != "\x00\x00\x00\x00" || err != nil {
		t.Errorf("padding into a used buffer gives %q, %v; want zeros", buffer[:n], err)
	}
}

func TestKnownBlobsNeedAWholeListWithDecimalSizes(t *testing.T) {
	blobs := blobList{{Digest: "a", Size: 12}}
	if got, err := matchKnownBlobs(blobs, strings.NewReader("a 12\n")); !slices.Equal(got, []bool{true}) || err != nil {
		t.Errorf("a listed blob is known: %v, %v; want true", got, err)
	}
	cut := io.MultiReader(strings.NewReader("a 12\n"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if _, err := matchKnownBlobs(blobs, cut); !errors.Is(err, oci.ErrUnsupported) {
		t.Errorf("a list that is cut gives %v, want ErrUnsupported", err)
	}
}

// pessimisticCensus calls each blob lost that it is asked about.
type pessimisticCensus struct{ testCensus }

func (pessimisticCensus) Check(_ context.Context, ds []digest.Digest) (map[digest.Digest]census.Availability, error) {
	found := map[digest.Digest]census.Availability{}
	for _, d := range ds {
		found[d] = census.Lost
	}
	return found, nil
}

func TestCensusExcusesBlobsOnlyWithCurrentMembers(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a")
		m.archiver.cfg.Census = pessimisticCensus{}
		write := func(w io.Writer) error {
			return m.archiver.BackupUnconfirmed(t.Context(), w, true, true, strings.NewReader(""))
		}
		for leaderErr, want := range map[error]string{nil: "lost", oci.ErrUnavailable: "a stale"} {
			m.leaderErr = leaderErr
			if got := m.describeBackup(write); got != want {
				t.Errorf("if the leader gives %v, the backup has %q, want %q", leaderErr, got, want)
			}
		}

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		m.leaderErr = ended.Err()
		m.archiver.cfg.Mirror = nil
		var archive bytes.Buffer
		if err := m.archiver.BackupBestEffort(ended, &archive, false, true, strings.NewReader("")); err == nil || archive.Len() > 0 {
			t.Errorf("without a client the backup has %d bytes, %v; want no stale one", archive.Len(), err)
		}
	})
}

func TestOnlyABackupWithBlobsRenewsTheTime(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a")
		for _, withBlobs := range []bool{false, true} {
			m.archiver.last.Store(1)
			var archive bytes.Buffer
			m.must(m.archiver.Backup(t.Context(), &archive, withBlobs))

			if isRenewed := m.archiver.LastTime() != 1; isRenewed != withBlobs {
				t.Errorf("a backup with blobs: %t renews the time: %t, want the same", withBlobs, isRenewed)
			}
			if !bytes.HasSuffix(archive.Bytes(), make([]byte, 1024)) || strings.Contains(archive.String(), admin.BackupLastCopiesEntry) {
				t.Error("the archive lacks its end mark or lists last copies, want the mark and no empty list")
			}
		}
	})
}

// namingMirror is a Mirror in which only the blob "gone" has lost its upstream.
type namingMirror struct{ Mirror }

func (namingMirror) Origins(ds []digest.Digest) ([]Origin, error) {
	origins := make([]Origin, len(ds))
	if i := slices.Index(ds, "gone"); i >= 0 {
		origins[i] = OriginGone
	}
	return origins, nil
}

func TestArchiveNamesItsLastCopies(t *testing.T) {
	visitAll := func(visit func(metadata.Want) error) error {
		return errors.Join(visit(metadata.Want{Digest: "cached"}), visit(metadata.Want{Digest: "gone"}))
	}
	lastCopies, listErr := listLastCopies(t.Context(), visitAll, namingMirror{}, false)

	var archive bytes.Buffer
	w := archiveWriter{tar: tar.NewWriter(&archive), lastCopies: lastCopies}
	if err := errors.Join(listErr, w.writeLastCopyList()); err != nil || !strings.HasSuffix(archive.String(), "\x00gone\n") {
		t.Errorf("the list of %v ends with %q, %v; want only the blob without an upstream", lastCopies, archive.Bytes()[max(0, archive.Len()-20):], err)
	}
}

func TestLastEntryIsWholeOnlyAtTheEndOfItsArchive(t *testing.T) {
	for _, row := range []struct {
		name    string
		entries []string
		want    string
	}{
		{"the last entry", []string{"abc"}, "abc"},
		{"one before another", []string{"abc", "d"}, "ab"},
	} {
		var archive bytes.Buffer
		w := archiveWriter{tar: tar.NewWriter(&archive)}
		for _, entry := range row.entries {
			if err := w.writeEntry("name", int64(len(entry)), strings.NewReader(entry)); err != nil {
				t.Fatal(err)
			}
		}
		closeErr := w.tar.Close()
		archive.WriteString("padding")
		entries := tar.NewReader(&archive)
		if _, err := entries.Next(); err != nil || closeErr != nil {
			t.Fatal(err, closeErr)
		}

		entry := &lastEntryReader{archive: entries, source: &archive, remaining: 3}
		got, err := io.ReadAll(iotest.OneByteReader(entry))

		isWhole := row.want == "abc"
		if string(got) != row.want || (err == nil) != isWhole || entry.hasFailed.Load() == isWhole || (archive.Len() == 0) != isWhole {
			t.Errorf("%s yields %q, %v, and leaves %d bytes; want %q, and the padding read only after a whole one", row.name, got, err, archive.Len(), row.want)
		}
	}
}

func TestRestoreStoresNoBlobInVainAndNamesOtherSettings(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		original := newTestMesh(t, "first")
		original.must(original.SetReplicas(t.Context(), "", 2))
		archive := original.makeArchive()

		used := newTestMesh(t, "own")
		if _, err := used.archiver.Restore(t.Context(), strings.NewReader(archive)); err == nil || len(used.blobs) != 1 {
			t.Errorf("a mesh with a repository has %v after %v, want a refusal before any blob", used.blobs, err)
		}

		m := newTestMesh(t)
		m.archiver.cfg.DefaultReplicas = 3
		m.archiver.cfg.UnusedTTL = time.Hour
		m.archiver.cfg.IsOpen = func() bool { return false }
		got, err := m.archiver.Restore(t.Context(), strings.NewReader(archive))
		m.must(err)
		if restored := got.(admin.Restored); !strings.Contains(restored.Warning, "copies") || restored.Opened || m.renewed != 0 {
			t.Errorf("restored %+v after %d renewals, want a warning of the copies, a closed mesh and no renewal", restored, m.renewed)
		}
	})
}

// failingCensus cannot ask the members.
type failingCensus struct{ testCensus }

func (failingCensus) Check(context.Context, []digest.Digest) (map[digest.Digest]census.Availability, error) {
	return nil, io.ErrUnexpectedEOF
}

func TestBackupFailsIfItsListOfBlobsDoes(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a")
		m.archiver.cfg.Census = failingCensus{}
		err := m.archiver.BackupBestEffort(t.Context(), io.Discard, true, false, strings.NewReader(""))
		if !errors.Is(err, io.ErrUnexpectedEOF) || m.archiver.LastTime() != 0 {
			t.Errorf("the backup ends with %v, and counts at %d; want the list's error, and no time", err, m.archiver.LastTime())
		}
	})
}

func TestCensusIsAskedOnlyIfItKnowsOfALoss(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a")
		m.archiver.cfg.Census = healthyCensus{}
		if err := m.archiver.BackupBestEffort(t.Context(), io.Discard, true, false, strings.NewReader("")); err != nil {
			t.Errorf("the backup ends with %v, want no question to the members", err)
		}
	})
}

// healthyCensus knows of no loss, and cannot ask the members.
type healthyCensus struct{ failingCensus }

func (healthyCensus) Summarize(context.Context) census.Summary { return census.Summary{} }

// unreadableCatalog is a testMesh that cannot read its links or its manifests.
type unreadableCatalog struct {
	*testMesh
	linksErr, manifestsErr error
}

func (c unreadableCatalog) Linking(digest.Digest, string, int) ([]string, error) {
	return nil, c.linksErr
}
func (c unreadableCatalog) ViewTags(func(*metadata.TagView) error) error { return c.manifestsErr }

func TestUnreadableMetadataExcusesNoBlob(t *testing.T) {
	for name, row := range map[string]struct {
		catalog unreadableCatalog
		want    bool
	}{
		"no error":             {want: true},
		"unreadable links":     {catalog: unreadableCatalog{linksErr: io.ErrUnexpectedEOF}},
		"unreadable manifests": {catalog: unreadableCatalog{manifestsErr: io.ErrUnexpectedEOF}},
	} {
		row.catalog.testMesh = &testMesh{mu: new(lock.Mutex)}
		w := archiveWriter{cfg: Config{Catalog: row.catalog}}
		if got := w.isUnreferenced(t.Context(), digest.FromString("a")); got != row.want {
			t.Errorf("with %s, the blob counts as deleted: %t, want %t", name, got, row.want)
		}
	}
}

func TestReportNamesALastCopyOnASilentMember(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.isSilent = true
		snapshot, err := m.Backup(t.Context())
		m.must(err)
		defer snapshot.Close()
		d := digest.FromString("mirrored")
		w := archiveWriter{cfg: m.archiver.cfg, snapshot: snapshot, isBestEffort: true, lastCopies: []lastCopy{newLastCopy(d, OriginGone)}}

		m.must(w.writeBlobs(t.Context()))

		if want := []admin.MissingBlob{{Digest: d, Reason: errHolderSilent.Message}}; !slices.Equal(w.report.Missing, want) {
			t.Errorf("the report names %+v, want %+v", w.report.Missing, want)
		}
	})
}

// delayedReader calls wait before it ends.
type delayedReader struct{ wait func() }

func (r delayedReader) Read([]byte) (int, error) {
	r.wait()
	return 0, io.EOF
}

// slowRenewals is a mesh in which each renewal takes an hour of log time.
type slowRenewals struct {
	Catalog
	Blobs
	mu  sync.Mutex
	now time.Time
}

func (m *slowRenewals) LogTime() time.Time { return m.now }

func (m *slowRenewals) Renew(context.Context, digest.Digest) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.now = m.now.Add(time.Hour)
	return nil
}

func TestBlobsCountAsUsedSinceTheFirstOfThemWasRenewed(t *testing.T) {
	began := time.Now()
	m := &slowRenewals{now: began}
	a := &Archiver{cfg: Config{Catalog: m, Blobs: m, UnusedTTL: time.Hour}}
	pending := a.newBlobRestore(t.Context(), false)
	pending.stored = []digest.Digest{"first", "second"}
	pending.usedSince = began.Add(-time.Hour)

	err := cmp.Or(pending.renewIfDue(t.Context()), pending.storing.Wait())

	if !pending.usedSince.Equal(began) || err != nil {
		t.Errorf("after slow renewals, the blobs count as used since %v, %v; want %v", pending.usedSince, err, began)
	}
}

func TestBlobsAreRenewedBeforeMetadataThatComesLate(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		archive := newTestMesh(t, "first").makeArchive()
		afterBlob := strings.Index(archive, "first") + 512
		m := newTestMesh(t)
		m.renewErr = errors.New("collected")
		pause := delayedReader{func() {
			time.Sleep(m.archiver.cfg.UnusedTTL / 2)
			m.must(m.RecordPulls(t.Context(), nil, true)) // an entry advances log time
		}}

		_, err := m.archiver.Restore(t.Context(), io.MultiReader(strings.NewReader(archive[:afterBlob]), pause, strings.NewReader(archive[afterBlob:])))

		if !errors.Is(err, m.renewErr) || m.CheckRestorable() != nil {
			t.Errorf("restoring gives %v, want %v and a mesh that is still empty", err, m.renewErr)
		}
	})
}

func TestStallAfterTheArchiveFailsNoRestore(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		archive := strings.NewReader(newTestMesh(t, "first").makeArchive())
		source := io.MultiReader(archive, iotest.ErrReader(os.ErrDeadlineExceeded))
		if _, err := newTestMesh(t).archiver.Restore(t.Context(), source); err != nil {
			t.Errorf("restoring gives %v, want success", err)
		}
	})
}

func TestEntriesArePrivateFiles(t *testing.T) {
	if mode := newHeader("name", 1).FileInfo().Mode(); mode != 0o600 || newHeader("name", 1).Typeflag != tar.TypeReg {
		t.Errorf("an entry has the mode %v, want a regular file that only its owner can read", mode)
	}
}

func TestBlobThatEndsBeforeItsAnnouncedSizeIsPadded(t *testing.T) {
	short := io.MultiReader(strings.NewReader("bl"), iotest.ErrReader(io.ErrUnexpectedEOF))
	source := &oneSource{content: func(context.Context) io.Reader { return short }}
	cfg := Config{Catalog: unlinkedCatalog{}, Blobs: source, StallTimeout: time.Minute, Log: slog.New(slog.DiscardHandler)}
	w := archiveWriter{cfg: cfg, tar: tar.NewWriter(io.Discard), isBestEffort: true}

	err := w.writeBlob(t.Context(), digest.FromString("bl")) // the bytes that have arrived match the digest

	if err := errors.Join(err, w.tar.Close()); err != nil || w.report.MissingTotal != 1 {
		t.Errorf("the archive ends with %v and %d missing blobs, want a sound archive that reports the blob", err, w.report.MissingTotal)
	}
}

func TestSourceIsAlwaysClosedAndCancelled(t *testing.T) {
	for _, hasClientGone := range []bool{false, true} {
		ctx, cancel := context.WithCancel(t.Context())
		var transfer context.Context
		blobs := &oneSource{content: func(ctx context.Context) io.Reader {
			transfer = ctx
			if hasClientGone {
				cancel()
			}
			return strings.NewReader("blob")
		}}

		if source, _, err := openWithStallTimeout(ctx, Config{Blobs: blobs, StallTimeout: time.Minute}, ""); err == nil {
			_ = source.Close()
		}

		if blobs.open != 0 || transfer.Err() == nil {
			t.Errorf("with a client that has gone: %t, %d sources are open and the transfer has ended with %v; want none, and its end", hasClientGone, blobs.open, transfer.Err())
		}
		cancel()
	}
}

// partialList returns its page together with an error.
type partialList struct{ blobList }

func (l partialList) Wanted(after digest.Digest, n int) ([]metadata.Want, error) {
	page, _ := l.blobList.Wanted(after, n)
	return page, io.ErrUnexpectedEOF
}

func TestListOfBlobsEndsAtItsFirstError(t *testing.T) {
	var errs []error
	for _, err := range allBlobs(partialList{blobList{{Digest: "a"}}}) {
		errs = append(errs, err)
	}

	if len(errs) != 1 || errs[0] == nil {
		t.Errorf("a page with an error yields %v, want only the error", errs)
	}
}

// laggingMesh is an emptyMesh whose replica learns of a repository only when it catches up.
type laggingMesh struct {
	emptyMesh
	refusal error
}

func (m *laggingMesh) CheckRestorable() error { return m.refusal }

func (m *laggingMesh) Sync(context.Context) error {
	m.refusal = oci.ErrDenied
	return nil
}

func TestDryRunOfARestoreJudgesTheCurrentMesh(t *testing.T) {
	a := &Archiver{cfg: Config{Catalog: &laggingMesh{}, Disk: emptyMesh{}}}

	if _, err := a.Restore(oci.WithDryRun(t.Context(), true), strings.NewReader("")); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("a dry run at a replica that is behind gives %v, want the refusal of the current mesh", err)
	}
}

func TestHeadOfTheMetadataIsUsedOnlyIfItCanBeRead(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		const content = "no known format"
		var archive bytes.Buffer
		w := archiveWriter{tar: tar.NewWriter(&archive)}
		m.must(w.writeEntry("name", int64(len(content)), strings.NewReader(content)))
		m.must(w.tar.Close())

		for size, isWhole := range map[int]bool{archive.Len(): true, bytes.Index(archive.Bytes(), []byte(content)) + 1: false} {
			source := bytes.NewReader(archive.Bytes()[:size])
			entry := &lastEntryReader{archive: tar.NewReader(source), source: source, remaining: int64(len(content))}
			_, err := entry.archive.Next()
			m.must(err)
			isLoaded := false
			load := func(context.Context, io.Reader, time.Time) error {
				isLoaded = true
				return nil
			}

			var restored admin.Restored
			err = m.archiver.restoreMetadata(t.Context(), load, entry, time.Time{}, &restored)

			if isLoaded != isWhole || (err == nil) != isWhole || restored.Warning != "" {
				t.Errorf("an entry that is whole: %t is loaded: %t, with %v and the warning %q; want only a whole one loaded, and no warning", isWhole, isLoaded, err, restored.Warning)
			}
		}
	})
}
