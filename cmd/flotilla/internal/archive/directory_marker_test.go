package archive

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// metadataOfMesh returns a snapshot stream in the released format, whose only record is that of the cluster.
func metadataOfMesh(id string) []byte {
	const keyCluster = 0x02
	cluster := append([]byte{byte(len(id))}, id...)
	cluster = append(cluster, 1, 1, 0) // the epoch, the replicas, and no sparse images

	stream := []byte("flotilla\x01\x04\x00\x00\x00\x00")
	stream = append(stream, 1, keyCluster, byte(len(cluster)))
	stream = append(stream, cluster...)
	stream = binary.BigEndian.AppendUint64(append(stream, 0), 1)
	sum := sha256.Sum256(stream)
	return append(stream, sum[:]...)
}

func TestOnlyItsOwnerRegainsADirectoryWithoutAMarker(t *testing.T) {
	t.Parallel()
	own, other, damaged := metadataOfMesh("mesh"), metadataOfMesh("other"), []byte("damaged")
	halfDecoded := bytes.Replace(own, []byte("mesh\x01\x01\x00"), []byte("mesh\x80\x80\x80"), 1)
	for name, row := range map[string]struct {
		snapshots        [][]byte // the metadata of each, or nil if that is gone
		isLastUnreadable bool
		want             bool
	}{
		"its own snapshot":             {snapshots: [][]byte{own}, want: true},
		"between useless ones":         {snapshots: [][]byte{nil, own, damaged}, want: true},
		"only useless ones":            {snapshots: [][]byte{nil, damaged}},
		"a damaged record with its ID": {snapshots: [][]byte{halfDecoded}},
		"that of another mesh":         {snapshots: [][]byte{other}},
		"another mesh's is older":      {snapshots: [][]byte{other, own}},
		"another mesh's is newer":      {snapshots: [][]byte{own, other}},
		"one that may be another's":    {snapshots: [][]byte{own, own}, isLastUnreadable: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := newTestDirectory(t)
			store := &faultyStore{Store: NewDiskStore(d.path)}
			var files []string
			for range row.snapshots {
				files = append(files, snapshotFileName(d.add("a", "a", admin.BackupReport{}).Snapshot, metadataFile))
			}
			must(0, d.Unlock(t.Context()))
			for i, metadata := range row.snapshots {
				path := filepath.Join(d.path, files[i])
				must(0, os.Remove(path))
				if metadata != nil {
					must(0, os.WriteFile(path, metadata, 0o600))
				}
			}
			if row.isLastUnreadable {
				store.unreadable = files[len(files)-1]
			}

			marker := filepath.Join(d.path, markerFile)
			for _, mustExist := range []bool{false, true} {
				must(0, os.RemoveAll(marker))

				claim := directoryClaim{marker: directoryMarker{Format: directoryFormat, Mesh: "mesh"}, mustExist: mustExist}
				locked, err := lockDirectory(t.Context(), store, claim)

				_, statErr := os.Stat(marker)
				if (err == nil) != row.want || errors.Is(statErr, fs.ErrNotExist) == row.want {
					t.Fatalf("locking with %+v gives %v, and the marker %v; want a lock and a new marker: %t", claim, err, statErr, row.want)
				}
				if err == nil {
					if !locked.HadLostMarker {
						t.Errorf("locking with %+v reports no lost marker, want it reported", claim)
					}
					must(0, locked.Unlock(t.Context()))
				}
			}
		})
	}
}

func TestWhatIsSaidOfADirectoryWithoutAMarker(t *testing.T) {
	const remedy = "--rewrite-marker"
	for name, row := range map[string]struct {
		owner, failing string
		rewrites       bool
		wantErr        string
		wantWarning    string
	}{
		"its own":               {owner: "mesh", wantWarning: "had lost its file"},
		"another mesh's":        {owner: "other", wantErr: remedy},
		"an outage":             {owner: "mesh", failing: "list", wantErr: "outage"},
		"one that is asked for": {owner: "other", rewrites: true},
		"a lock that stays":     {owner: "other", rewrites: true, failing: "release", wantWarning: "not released"},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.addOld(0, "")
			b.store.files[snapshotFileName(must(listSnapshots(t.Context(), b.store))[0], metadataFile)] = metadataOfMesh(row.owner)
			delete(b.store.files, markerFile)
			b.Status.SavedBlobs = 1
			b.RewriteMarker = row.rewrites
			b.Fetch = fetching(archiveOf("", "", admin.BackupReport{}))
			b.store.failAll(row.failing, requestError{text: "outage"})

			_, err := Save(t.Context(), b.store, b.SaveOptions)

			if (err == nil) != (row.wantErr == "") || !strings.Contains(fmt.Sprint(err), row.wantErr) || b.store.openFiles.Load() != 0 {
				t.Errorf("the save gives %v with %d open files, want %q and none", err, b.store.openFiles.Load(), row.wantErr)
			}
			wantOnlyWarning(t, b.warnings, row.wantWarning)
		})
	}
}

func TestLockingFailsIfLeftoversCannotBeDeleted(t *testing.T) {
	store := newMemoryStore()
	must(LockDirectory(t.Context(), store, "mesh"))
	store.files[snapshotFileName("19990101T000000Z", metadataFile)] = nil
	store.failAll("delete", errInjected)

	if _, err := LockDirectory(t.Context(), store, "mesh"); !errors.Is(err, errInjected) {
		t.Errorf("locking gives %v, want %v", err, errInjected)
	}
}

func TestEmptyDirectoryHasLostNoMarker(t *testing.T) {
	t.Parallel()
	if newTestDirectory(t).HadLostMarker {
		t.Error("locking an empty directory reports a lost marker, want no loss")
	}
}

func TestOnlyAnEmptyOrOwnDirectoryIsLocked(t *testing.T) {
	for _, row := range []struct {
		file, content string
		want          bool
	}{
		{file: ".hidden", want: true},
		{file: "lost+found/a", want: true},
		{file: lockFile, want: true},
		{file: locksDir + "/a.1", want: true},
		{file: markerFile + ".123", want: true},
		{file: "photos/.hidden"},
		{file: markerFile, content: `{"format":1,"mesh":"mesh"}`, want: true},
		{file: markerFile, content: `{"format":1,"mesh":"mesh"`},
		{file: markerFile, content: `{"format":3,"mesh":"mesh"}`},
		{file: markerFile, content: `{"format":1,"mesh":"other"}`},
	} {
		store := newMemoryStore()
		store.files[row.file] = []byte(row.content)
		locks := 0
		store.before = func(operation, _ string) error {
			locks += map[string]int{"lock": 1, "release": -1}[operation]
			return nil
		}

		_, err := LockDirectory(t.Context(), store, "mesh")

		if (err == nil) != row.want || (locks == 1) != row.want || (!row.want && len(store.files) > 1) {
			t.Errorf("with %s %s, locking gives %v, holds %d locks and leaves %d files; want it locked: %t, or else untouched",
				row.file, row.content, err, locks, len(store.files), row.want)
		}
	}
}
