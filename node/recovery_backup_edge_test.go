package node

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/backup"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// TestBackupWhileNamesGo: a blob that nothing names any more is left out of a
// backup that began before; one that is named and missing fails it.
func TestBackupWhileNamesGo(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n, img := c.nodes[0], newImage(1000)
		c.push(0, "app", "v1", img)
		d := img.layer()
		if err := os.Remove(c.blobFile(0, d)); err != nil {
			t.Fatal(err)
		}
		if err := n.archiver.Backup(t.Context(), io.Discard, true); err == nil {
			t.Error("a blob is missing and the backup is none the wiser")
		}
		deleteAfterSnapshot := hookedCatalog{Catalog: n.catalog, afterBackup: func() {
			if _, err := n.catalog.DeleteManifest(t.Context(), "app", img.digest); err != nil {
				t.Fatal(err)
			}
			c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/blobs/"+d.String(), nil)
		}}
		if err := newArchiver(t, n, deleteAfterSnapshot).Backup(t.Context(), io.Discard, true); err != nil {
			t.Errorf("nothing names the missing blob any more: %v", err)
		}
	})
}

// hookedCatalog lets a test act in the middle of a backup or restore.
type hookedCatalog struct {
	*metadata.Catalog
	afterBackup func()
	logTime     func() time.Time
}

func (c hookedCatalog) Backup(ctx context.Context) (*metadata.Backup, error) {
	defer c.afterBackup()
	return c.Catalog.Backup(ctx)
}

func (c hookedCatalog) LogTime() time.Time { return c.logTime() }

func newArchiver(t *testing.T, n *Node, catalog backup.Catalog) *backup.Archiver {
	return backup.New(backup.Config{
		Catalog: catalog, Blobs: n.blobs, Disk: n.disk, Census: n.census, UnusedTTL: 24 * time.Hour,
		IsOpen:   func() bool { return !n.auth.HasAccounts() },
		TimeFile: filepath.Join(t.TempDir(), "last-backup"), Log: n.log,
	})
}

// TestRestoreOrder: an archive whose metadata is not its last entry is refused
// before anything is named.
func TestRestoreOrder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.push(0, "app", "v1", newImage(1000))
		var backup bytes.Buffer
		if err := c.nodes[0].archiver.Backup(t.Context(), &backup, true); err != nil {
			t.Fatal(err)
		}
		var catalogue []byte
		archive := tar.NewReader(&backup)
		for header, err := archive.Next(); err != io.EOF; header, err = archive.Next() {
			if err != nil {
				t.Fatal(err)
			}
			if header.Name == admin.BackupMetadataEntry {
				if catalogue, err = io.ReadAll(archive); err != nil {
					t.Fatal(err)
				}
			}
		}
		to := newCluster(t, 1)
		content, d := random(100)
		for _, row := range []struct {
			name string
			late bool
			want bool
		}{
			{"a blob follows", true, false},
			{"the archive ends", false, true},
		} {
			simnet.RunRow(t, row.name, func(t *testing.T) {
				var made bytes.Buffer
				w := tar.NewWriter(&made)
				add := func(name string, b []byte) {
					if err := w.WriteHeader(&tar.Header{Name: name, Size: int64(len(b))}); err != nil {
						t.Fatal(err)
					}
					if _, err := w.Write(b); err != nil {
						t.Fatal(err)
					}
				}
				add(admin.BackupMetadataEntry, catalogue)
				if row.late {
					add(admin.BackupBlobsPrefix+"sha256/"+d.Encoded(), content)
				}
				if err := w.Close(); err != nil {
					t.Fatal(err)
				}
				if _, err := to.nodes[0].archiver.RestoreBestEffort(t.Context(), &made); (err == nil) != row.want {
					t.Errorf("error %v", err)
				}
			})
		}
	})
}

// TestRestoreRenews: what a slow restore placed first stays.
func TestRestoreRenews(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := c.nodes[0]
		content, d := random(100)
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		if err := w.WriteHeader(&tar.Header{Name: admin.BackupBlobsPrefix + "sha256/" + d.Encoded(), Size: 100}); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(content); err != nil {
			t.Fatal(err)
		}
		if err := w.WriteHeader(&tar.Header{Name: admin.BackupMetadataEntry}); err != nil {
			t.Fatal(err)
		}
		// A day passes between the start of the restore and the moment after it has stored the blob.
		var before time.Time
		slow := hookedCatalog{Catalog: n.catalog, logTime: func() time.Time {
			if !n.disk.Has(d) {
				return time.Now().Add(-24 * time.Hour)
			}
			before = time.Now()
			return before
		}}
		if _, err := newArchiver(t, n, slow).Restore(t.Context(), &archive); err == nil || before.IsZero() {
			t.Fatalf("an archive with one blob and empty metadata: %v", err)
		}
		if removed, err := n.disk.Remove(d, before); removed || err != nil {
			t.Errorf("removed %v, %v: it was not marked used", removed, err)
		}
	})
}

// TestOneLookForAll: however many ask for the status, the members are asked
// once a second.
func TestOneLookForAll(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := c.nodes[0]
		n.snapshots.Store(cached.Entry[meshSnapshot]{Value: meshSnapshot{copies: admin.CopiesStatus{Blobs: 77}}, Expiry: time.Now().Add(time.Hour)})
		if got := n.Status(t.Context()).Copies.Blobs; got != 77 {
			t.Errorf("%d blobs: the last look is not used", got)
		}
		n.snapshots.SetExpiry(time.Now())
		if got := n.Status(t.Context()).Copies.Blobs; got == 77 {
			t.Error("the last look is used without end")
		}
	})
}

// TestBackupOfDamagedCopy: a backup that could not be restored fails, and the next one has a
// good copy.
func TestBackupOfDamagedCopy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		img := newImage(100_000)
		layer := img.largest()
		c.push(0, "app", "v1", img)
		c.awaitCopies(layer, 2)
		if err := os.WriteFile(c.blobFile(0, layer), make([]byte, 100_000), 0o600); err != nil {
			t.Fatal(err)
		}
		var backup bytes.Buffer
		err := c.nodes[0].archiver.Backup(t.Context(), &backup, true)
		if err != nil {
			backup.Reset()
			err = c.nodes[0].archiver.Backup(t.Context(), &backup, true)
		}
		if err != nil || !bytes.Contains(backup.Bytes(), img.blobs[layer]) {
			t.Errorf("the backup lacks the layer: %v", err)
		}
	})
}
