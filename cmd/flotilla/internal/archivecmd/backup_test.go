package archivecmd

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
)

func TestBackupCountsOnlyWhenCurrentAndComplete(t *testing.T) {
	const confirmation = "POST /backup/confirm?blobs="
	metadata := linking("layer").encode()
	whole := archiveOf(metadata, admin.BackupReport{}, "layer")
	incomplete := archiveOf(metadata, lacking("layer"))
	stale := archiveOf(metadata, admin.BackupReport{Stale: true}, "layer")

	for name, row := range map[string]struct {
		archive, refused string
		before, after    files // after has only the new files
		want             expectation
	}{
		"whole": {
			archive: whole,
			after:   files{"b": whole},
			want:    expectation{change: confirmation, says: "b holds", omits: "warning|note"},
		},
		"after an interrupted one": {
			archive: whole,
			before:  files{"b.partial": whole + "rest"},
			after:   files{"b": whole},
			want:    expectation{change: confirmation},
		},
		"not recorded": {
			archive: whole,
			refused: confirmation,
			after:   files{"b": whole},
			want:    expectation{change: confirmation, says: "has not recorded"},
		},
		"stale": {
			archive: stale,
			after:   files{"b": stale},
			want:    expectation{says: "may be behind"},
		},
		"incomplete": {
			archive: incomplete,
			after:   files{"b.incomplete": incomplete},
			want:    expectation{err: "it lacks 1 blob", says: "missing: sha256:"},
		},
		"incomplete twice": {
			archive: incomplete,
			before:  files{"b.incomplete": "first"},
			after:   files{"b.incomplete.2": incomplete},
			want:    expectation{err: "it lacks 1 blob"},
		},
		"incomplete three times": {
			archive: incomplete,
			before:  files{"b.incomplete": "first", "b.incomplete.2": "second"},
			after:   files{"b.incomplete.3": incomplete},
			want:    expectation{err: "it lacks 1 blob"},
		},
		"truncated": {
			archive: whole[:1024],
			want:    expectation{err: "the backup is incomplete"},
		},
		"over a file": {
			archive: whole,
			before:  files{"b": "earlier"},
			want:    expectation{err: "already exists", omits: "add --incremental"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			folder := row.before.write(t)
			node := startNode(t, map[string]string{"POST /backup?best-effort=&blobs=true&unconfirmed=": row.archive}, row.refused)

			got := node.execute(t, BackupCommand(), filepath.Join(folder, "b"))

			row.want.check(t, got, node)
			want := files{}
			maps.Copy(want, row.before)
			maps.Copy(want, row.after)
			delete(want, "b.partial")
			if stored := readPrivateFiles(t, folder); !maps.Equal(stored, want) {
				t.Errorf("the backup left the files %.30q, want %.30q", stored, want)
			}
		})
	}
}

func readPrivateFiles(t *testing.T, folder string) files {
	found := files{}
	for _, entry := range must(os.ReadDir(folder)) {
		found[entry.Name()] = string(must(os.ReadFile(filepath.Join(folder, entry.Name()))))
		if mode := must(entry.Info()).Mode(); mode != 0o600 {
			t.Errorf("%s has the mode %s, want 0600", entry.Name(), mode)
		}
	}
	return found
}

func TestBackupToAFileRefusesAFolder(t *testing.T) {
	node := startNode(t, nil, "")

	got := node.execute(t, BackupCommand(), t.TempDir())

	expectation{err: "add --incremental"}.check(t, got, node)
}

func TestBackupOfBlobsSaysThatItOmitsCachedLayers(t *testing.T) {
	for flag, want := range map[string]expectation{
		"--with-blobs":       {change: "POST /backup/confirm?blobs=", says: "only cached"},
		"--with-blobs=false": {change: "POST /backup/confirm", omits: "only cached"},
	} {
		empty := archiveOf(linking().encode(), admin.BackupReport{})
		node := startNode(t, map[string]string{
			"POST /backup?best-effort=&blobs=true&unconfirmed=":  empty,
			"POST /backup?best-effort=&blobs=false&unconfirmed=": empty,
			"GET /upstreams": `{"upstreams": [{}]}`,
		}, "")

		got := node.execute(t, BackupCommand(), filepath.Join(t.TempDir(), "b"), flag)

		want.check(t, got, node)
	}
}

func TestVerifyFailsForEachSnapshotThatStaysDamaged(t *testing.T) {
	unreadable := archive.DamagedSnapshot{Snapshot: older, Unreadable: "bad checksum"}
	incomplete := archive.DamagedSnapshot{Snapshot: newest}
	incomplete.Missing = []admin.MissingBlob{{Digest: "sha256:1", Reason: "gone"}}
	incomplete.MissingTotal = 2
	incomplete.Images = []string{"app:v1"}

	for _, row := range []struct {
		damaged             []archive.DamagedSnapshot
		wantErr, wantOutput string
	}{
		{},
		{
			damaged:    []archive.DamagedSnapshot{unreadable},
			wantErr:    "not repaired: " + older,
			wantOutput: "snapshot " + older + " cannot be restored: bad checksum\n",
		},
		{
			damaged:    []archive.DamagedSnapshot{incomplete},
			wantErr:    "not repaired: " + newest,
			wantOutput: "snapshot " + newest + " lacks 2 blobs:\nmissing: sha256:1: gone\nmissing: 1 more; see --json\nlacks blobs: app:v1\n",
		},
	} {
		var out strings.Builder

		err := reportDamage(&out, row.damaged)

		if !matchesError(err, row.wantErr) || out.String() != row.wantOutput {
			t.Errorf("the report of %+v is %q, %v; want %q, %q", row.damaged, &out, err, row.wantOutput, row.wantErr)
		}
	}
}
