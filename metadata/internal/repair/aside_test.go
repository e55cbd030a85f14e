package repair

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
)

func TestAsidesAreBounded(t *testing.T) {
	dir := t.TempDir()
	now := time.Now()
	for i := range 6 {
		aside, err := createAside(dir, Report{At: now.Add(time.Duration(i) * time.Hour), Problem: strconv.Itoa(i)})
		if err := errors.Join(err, os.Mkdir(filepath.Join(dir, stateDir), 0o700), aside.moveStore(stateDir)); err != nil {
			t.Fatal(err)
		}
	}
	if !FreeSpace(dir) || FreeSpace(dir) {
		t.Error("exactly the first call must find files")
	}
	var kept []string
	for _, r := range ListReports(dir, now) {
		kept = append(kept, r.Problem)
	}
	if !slices.Equal(kept, []string{"0", "4", "5"}) {
		t.Errorf("reports %v, want the first and the last two", kept)
	}
	if err := DeleteExpired(dir, now.Add(reportTTL)); err != nil || len(listAsides(dir)) != 2 {
		t.Errorf("after a week: %v, %v", listAsides(dir), err)
	}
}

func TestFilesStayWhileTheirReportCannotBeRead(t *testing.T) {
	dir := t.TempDir()
	want := map[string]bool{"000001": true, "000002": false, "000003": false, "saved-by-hand": true}
	for name := range want {
		must(t, os.MkdirAll(filepath.Join(dir, asideRoot, name, stateDir), 0o700))
	}
	must(t, os.Symlink(reportFile, filepath.Join(dir, asideRoot, "000001", reportFile)))
	malformed := `{"At": "2026-05-04T12:00:00Z", "IsKept": true, "Problem": 5}`
	must(t, os.WriteFile(filepath.Join(dir, asideRoot, "000003", reportFile), []byte(malformed), 0o600))
	if reports := ListReports(dir, noon); len(reports) > 0 {
		t.Errorf("the reports are %+v, want none that cannot be decoded", reports)
	}

	FreeSpace(dir)
	must(t, DeleteExpired(dir, noon))
	for name, stays := range want {
		if _, err := os.Stat(filepath.Join(dir, asideRoot, name, stateDir)); (err == nil) != stays {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestFilesThatCannotBeDeletedFreeNoSpace(t *testing.T) {
	dir := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(dir, asideRoot, "000001", stateDir), 0o700))
	must(t, os.WriteFile(filepath.Join(dir, asideRoot, "000001", stateDir, "file"), nil, 0o600))

	disktrace.ExpectFailure(t, dir, "remove damaged/000001/state/file", func() error {
		if FreeSpace(dir) {
			return nil
		}
		return syscall.EIO
	})
}
