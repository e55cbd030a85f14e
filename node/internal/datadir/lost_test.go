package datadir

import (
	"archive/tar"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestRejoinKeepsTheListAndABackup(t *testing.T) {
	member := foundMesh(t)
	push := metadata.LoggedChange{Action: metadata.ActionPush, Repo: "app", Tag: "v2"}
	ahead := compared(Comparison{Ahead: metadata.Changes{Images: 1, Logged: []metadata.LoggedChange{push}}})

	for name, row := range map[string]struct {
		events    []event
		isManaged bool
		hasBackup bool
		want      string
	}{
		"by the command":      {events: []event{fence, ahead}, hasBackup: true, want: "raft.aside-1.tar --repo app --tag v2"},
		"by a managed start":  {events: []event{fence, ahead}, isManaged: true, hasBackup: true, want: "push of app:v2"},
		"compared by 0.10.0":  {events: []event{fence, compared(Comparison{Ahead: newerPush})}, hasBackup: true, want: "incomplete"},
		"unreadable metadata": {events: []event{fence, removeFile("raft/state")}, want: "incomplete"},
	} {
		f := copyAfter(t, member, row.events...)
		plan, err := f.PlanRejoin(discard)
		requireSuccess(t, err)
		if row.isManaged {
			_, err = f.PrepareToStart(true, false, discard)
		} else {
			_, err = f.Rejoin(plan, discard)
		}
		requireSuccess(t, err)

		report := plan.ReportLost()
		list, err := os.ReadFile(report.File)
		if report.File != f.Path("raft.aside-1.txt") || !strings.Contains(string(list), row.want) {
			t.Errorf("%s: %s has %q (%v), want it beside the metadata, with %q", name, report.File, list, err, row.want)
		}
		if got := hasMetadataEntry(report.Backup); got != row.hasBackup || (report.Backup != "") != row.hasBackup {
			t.Errorf("%s: the backup %q has the metadata: %t, want %t", name, report.Backup, got, row.hasBackup)
		}
	}
}

func hasMetadataEntry(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()

	for archive := tar.NewReader(file); ; {
		header, err := archive.Next()
		if err != nil {
			return false
		}
		if header.Name == admin.BackupMetadataEntry {
			_, err := metadata.ReadBackupBlobs(archive)
			return err == nil
		}
	}
}

func TestFenceNamesEveryRevocation(t *testing.T) {
	names := strings.Fields("r1 r2 r3 r4 r5 r6 r7 p1 p2 p3 p4 p5 p6")
	got := nameChanges(metadata.Changes{Settings: 7, Images: 6, Names: names, Revocations: 7})
	if !strings.HasSuffix(got, "r7, p1, p2, p3, p4, p5, ...)") {
		t.Errorf("the message is %q, want all revocations, and the first other changes", got)
	}
}
