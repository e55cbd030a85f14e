package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

// testMesh is an Archiver over a real catalog. It plays the members, which store blobs whose contents are single words.
type testMesh struct {
	*testing.T
	*metadata.Catalog
	archiver   *Archiver
	blobs      map[digest.Digest]string
	lost       digest.Digest // by the census
	origin     Origin        // of all blobs without a link
	isSilent   bool          // a member does not answer
	leaderErr  error
	diskErr    error
	renewErr   error
	onTransfer func()
	renewed    int
	mu         *lock.Mutex // guards the fields above during concurrent transfers
}

func newTestMesh(t *testing.T, linked ...string) *testMesh {
	m := &testMesh{T: t, blobs: map[digest.Digest]string{}, onTransfer: func() {}, mu: new(lock.Mutex)}
	m.Catalog = catalogtest.Found(t, func(mesh *catalogtest.Mesh) { mesh.Cluster.AllowSparse = true })
	m.archiver = New(Config{
		Catalog: m, Blobs: m, Disk: m, Census: testCensus{m}, Mirror: m, DefaultReplicas: 1, UnusedTTL: time.Second,
		IsOpen:   func() bool { return true },
		TimeFile: filepath.Join(t.TempDir(), "last"), Log: slog.New(slog.DiscardHandler),
	})
	for _, blob := range linked {
		m.link(blob)
	}
	return m
}

func (m *testMesh) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *testMesh) link(blob string) {
	m.blobs[digest.FromString(blob)] = blob
	m.must(m.LinkBlob(m.Context(), "app", digest.FromString(blob), int64(len(blob)), m.LogTime()))
}

func (m *testMesh) Full() error                                { return m.diskErr }
func (m *testMesh) Check(context.Context, digest.Digest) error { return nil }

func (m *testMesh) Sync(context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.leaderErr
}

func (m *testMesh) Backup(ctx context.Context) (*metadata.Backup, error) {
	if m.leaderErr != nil {
		return nil, m.leaderErr
	}
	return m.Catalog.Backup(ctx)
}

type blobReader struct{ *strings.Reader }

func (blobReader) Close() error { return nil }

func (m *testMesh) OpenUncached(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.onTransfer()
	if m.blobs[d] == "" {
		return nil, 0, oci.ErrBlobUnknown
	}
	return blobReader{strings.NewReader(m.blobs[d])}, int64(len(m.blobs[d])), nil
}

func (m *testMesh) Put(_ context.Context, d digest.Digest, size int64, r io.Reader) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.onTransfer()
	content, _ := io.ReadAll(io.LimitReader(r, size))
	if digest.FromBytes(content) != d {
		return oci.ErrDigestInvalid
	}
	m.blobs[d] = string(content)
	return m.diskErr
}

func (m *testMesh) Renew(_ context.Context, d digest.Digest) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.blobs[d] != "" {
		m.renewed++
	}
	return m.renewErr
}

func (m *testMesh) Origins(ds []digest.Digest) ([]Origin, error) {
	return slices.Repeat([]Origin{m.origin}, len(ds)), nil
}

func (m *testMesh) Locate(_ context.Context, ds []digest.Digest) (map[digest.Digest][]string, bool, error) {
	holders := map[digest.Digest][]string{}
	for _, d := range ds {
		if m.blobs[d] != "" {
			holders[d] = []string{catalogtest.NodeID}
		}
	}
	return holders, !m.isSilent, nil
}

type testCensus struct{ mesh *testMesh }

func (testCensus) Summarize(context.Context) (s census.Summary) {
	s.Lost = 1
	return s
}

func (c testCensus) Check(context.Context, []digest.Digest) (map[digest.Digest]census.Availability, error) {
	return map[digest.Digest]census.Availability{c.mesh.lost: census.Lost}, nil
}

// describeBackup returns the sorted blobs of an archive with what it says of itself, and whether it counts as the last backup.
func (m *testMesh) describeBackup(write func(io.Writer) error) string {
	var archive bytes.Buffer
	var words []string
	addIf := func(holds bool, word string) {
		if holds {
			words = append(words, word)
		}
	}
	m.archiver.last.Store(0)
	isWritten := write(&archive) == nil
	for entries := tar.NewReader(&archive); isWritten; {
		header, err := entries.Next()
		if err == io.EOF {
			break
		}
		m.must(err)
		content, err := io.ReadAll(entries)
		m.must(err)
		var report admin.BackupReport
		if header.Name == admin.BackupReportEntry {
			m.must(json.Unmarshal(content, &report))
		}
		addIf(strings.HasPrefix(header.Name, admin.BackupBlobsPrefix), string(content))
		addIf(header.Name == admin.BackupLastCopiesEntry && len(content) > 0, "last-copies")
		addIf(header.Name == admin.BackupIncompleteEntry, "incomplete")
		addIf(bytes.Contains(content, []byte("secret key")), "token-keys")
		addIf(report.Stale, "stale")
		addIf(report.Lost > 0, "lost")
	}
	addIf(!isWritten, "failed")
	addIf(m.archiver.last.Load() != 0, "recorded")
	slices.Sort(words)
	return strings.Join(words, " ")
}

func TestBackupCountsOnlyIfItIsCurrentAndComplete(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		a, b, cached := digest.FromString("a"), digest.FromString("b"), digest.FromString("c")
		body := fmt.Appendf(nil, `{"schemaVersion":2,"config":{"mediaType":"a/b","digest":%q,"size":1},"layers":[{"mediaType":"a/b","digest":%q,"size":1}]}`, a, cached)
		image, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
		m.must(err)
		m.must(m.PutManifest(t.Context(), metadata.Put{Repo: "app", Manifest: image, Body: body}))
		_, err = m.Change(t.Context(), "", metadata.Change{Key: admin.TokenKeysSetting, Value: []byte("secret key")})
		m.must(err)
		unlinkMeanwhile := func(d digest.Digest, leaderErr error) {
			m.onTransfer = func() {
				_, _ = m.UnlinkBlob(t.Context(), "app", d) // succeeds only once
				m.leaderErr = leaderErr
			}
		}
		healthy := *m
		reset := func() {
			*m = healthy
			m.blobs = map[digest.Digest]string{cached: "c"}
			m.link("a")
			m.link("b")
		}
		for name, row := range map[string]struct {
			absent      digest.Digest
			origin      Origin
			change      func()
			want        string
			failsStrict bool
		}{
			"healthy":                    {want: "a b recorded"},
			"unreadable":                 {absent: b, want: "a incomplete", failsStrict: true},
			"damaged":                    {change: func() { m.blobs[b] = "B" }, want: "B a incomplete", failsStrict: true},
			"lost":                       {absent: b, change: func() { m.lost = b }, want: "a lost recorded", failsStrict: true},
			"marked as lost":             {absent: b, change: func() { m.must(m.RecordLost(t.Context(), b, m.LogTime().Add(time.Second))) }, want: "a lost recorded"},
			"no leader":                  {change: func() { m.leaderErr = oci.ErrUnavailable }, want: "a b stale", failsStrict: true},
			"deleted meanwhile":          {absent: b, change: func() { unlinkMeanwhile(b, nil) }, want: "a recorded"},
			"deleted without a proof":    {absent: b, change: func() { unlinkMeanwhile(b, oci.ErrUnavailable) }, want: "a incomplete", failsStrict: true},
			"unlinked, but in an image":  {absent: a, change: func() { unlinkMeanwhile(a, nil) }, want: "b incomplete", failsStrict: true},
			"last copy":                  {origin: OriginGone, want: "a b c last-copies recorded"},
			"never pulled":               {absent: cached, origin: OriginGone, want: "a b last-copies recorded"},
			"perhaps evicted":            {absent: cached, origin: OriginDeleted, change: func() { m.isSilent = true }, want: "a b last-copies recorded"},
			"perhaps on a silent member": {absent: cached, origin: OriginGone, change: func() { m.isSilent = true }, want: "a b incomplete last-copies", failsStrict: true},
		} {
			check := func(want string, write func(io.Writer) error) {
				t.Helper()
				reset()
				delete(m.blobs, row.absent)
				m.origin = row.origin
				if row.change != nil {
					row.change()
				}
				if got := m.describeBackup(write); got != want {
					t.Errorf("%s: got %q, want %q", name, got, want)
				}
			}
			check(row.want, func(w io.Writer) error {
				return m.archiver.BackupBestEffort(t.Context(), w, true, true, strings.NewReader(""))
			})
			check(strings.TrimSuffix(row.want, " recorded"), func(w io.Writer) error {
				return m.archiver.BackupUnconfirmed(t.Context(), w, true, true, strings.NewReader(""))
			})
			if row.failsStrict {
				row.want = "failed"
			}
			withoutReport := strings.Replace(row.want, " lost", "", 1)
			check(withoutReport, func(w io.Writer) error { return m.archiver.Backup(t.Context(), w, true) })
		}

		reset()
		m.origin = OriginGone
		for known, want := range map[digest.Digest]string{a: "b c last-copies", b: "a c last-copies", cached: "a b last-copies"} {
			list := strings.NewReader(known.String() + " 1\n")
			if got := m.describeBackup(func(w io.Writer) error { return m.archiver.BackupUnconfirmed(t.Context(), w, true, false, list) }); got != want {
				t.Errorf("the client has %s: got %q, want %q", m.blobs[known], got, want)
			}
		}
		if got := m.describeBackup(func(io.Writer) error { return m.archiver.Backup(t.Context(), brokenClient{}, false) }); got != "failed" {
			t.Errorf("the client has gone: got %q", got)
		}
	})
}

type brokenClient struct{}

func (brokenClient) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func (m *testMesh) makeArchive() string {
	var archive strings.Builder
	m.must(m.archiver.BackupBestEffort(m.Context(), &archive, true, false, strings.NewReader("")))
	return archive.String()
}

func TestRestoreNamesNothingUnlessAllBlobsAreStored(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		original := newTestMesh(t, "first", "second")
		original.must(original.SetPolicy(t.Context(), metadata.Policy{UntaggedAfter: 100 * time.Hour}))
		whole := original.makeArchive()
		original.blobs[digest.FromString("second")] = "SECOND"
		damaged := original.makeArchive()
		delete(original.blobs, digest.FromString("second"))
		const endMarkSize = 1024
		m := newTestMesh(t)
		wantRefusal := func(archive, want string) {
			t.Helper()
			if _, err := m.archiver.Restore(t.Context(), strings.NewReader(archive)); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			m.must(m.CheckRestorable())
		}
		_, err := m.archiver.Restore(oci.WithDryRun(t.Context(), true), strings.NewReader(whole))
		if err != nil || len(m.blobs) > 0 {
			t.Errorf("a dry run stored %v: %v", m.blobs, err)
		}
		wantRefusal("", "has no metadata")
		wantRefusal(damaged, "is damaged")
		wantRefusal(original.makeArchive(), "backup is incomplete")
		wantRefusal(whole[:len(whole)-endMarkSize]+whole, "not a tar archive")
		m.onTransfer = func() { m.diskErr = errors.New("disk full") }
		wantRefusal(whole, "disk full")
		wantRefusal("", "disk full")
		m.diskErr = nil
		m.onTransfer = func() {
			time.Sleep(m.archiver.cfg.UnusedTTL / 2)
			m.must(m.RecordPulls(t.Context(), nil, true)) // an entry advances log time
		}
		m.renewErr = errors.New("collected")
		wantRefusal(whole, "collected")

		m.renewErr = nil
		m.renewed = 0
		got, err := m.archiver.Restore(t.Context(), strings.NewReader(whole))
		if err != nil || got != (admin.Restored{Blobs: 2, Bytes: 11}) || m.renewed != 2 || m.Cluster().UntaggedAfter != 100*time.Hour {
			t.Errorf("got %+v, %v after %d renewals, in the mesh %+v", got, err, m.renewed, m.Cluster())
		}
		_, err = m.BlobHere("app", digest.FromString("second"))
		m.must(err)
		if _, err := m.archiver.Restore(t.Context(), strings.NewReader(whole)); err == nil {
			t.Error("a restore has replaced a repository")
		}

		m = newTestMesh(t)
		m.archiver.cfg.IsOpen = func() bool { return m.CheckRestorable() != nil } // the backup has no accounts
		m.archiver.cfg.CountSites = func() int { return 2 }
		m.archiver.cfg.AfterRestore = func(context.Context) []string { return []string{"held"} }
		got, err = m.archiver.RestoreBestEffort(t.Context(), strings.NewReader(damaged))
		if err != nil || got != (admin.Restored{Blobs: 1, Bytes: 5, Damaged: 1, Opened: true, Sites: 2, Warning: "held"}) {
			t.Errorf("at best effort: %+v, %v", got, err)
		}
	})
}

func TestRestoreWeakensNoSetting(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		const week = 7 * 24 * time.Hour
		type setting struct {
			copies int
			keep   time.Duration
		}
		m := newTestMesh(t)
		m.archiver.cfg.DefaultReplicas = 3
		for name, row := range map[string]struct {
			mesh, backup, want setting
		}{
			"defaults":     {setting{3, 0}, setting{4, week}, setting{4, week}},
			"chosen":       {setting{2, 2 * week}, setting{4, week}, setting{2, 2 * week}},
			"fewer copies": {setting{3, 0}, setting{2, 0}, setting{3, 0}},
		} {
			m.must(m.SetReplicas(t.Context(), "", row.mesh.copies))
			m.must(m.SetPolicy(t.Context(), metadata.Policy{UntaggedAfter: row.mesh.keep}))
			m.must(m.archiver.adoptSettings(t.Context(), metadata.Cluster{Replicas: row.backup.copies, UntaggedAfter: row.backup.keep}))
			if got := (setting{m.Cluster().Replicas, m.Cluster().UntaggedAfter}); got != row.want {
				t.Errorf("%s: got %v, want %v", name, got, row.want)
			}
		}
	})
}

type unreadableList struct{ Mirror }

func (unreadableList) Wanted(digest.Digest, int) ([]metadata.Want, error) {
	return nil, io.ErrUnexpectedEOF
}

func (unreadableList) Origins([]digest.Digest) ([]Origin, error) { return nil, io.ErrUnexpectedEOF }

func TestUnreadableListOfBlobsIsNotAnEmptyOne(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.archiver.cfg.Mirror = unreadableList{}
		_, listErr := matchKnownBlobs(withLastCopies{blobLister: lossChecker{blobLister: unreadableList{}}}, strings.NewReader(""))
		for i, err := range []error{listErr, m.archiver.Backup(t.Context(), io.Discard, true), m.archiver.BackupBestEffort(t.Context(), io.Discard, true, true, strings.NewReader(""))} {
			if !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("call %d: got %v", i, err)
			}
		}
	})
}
