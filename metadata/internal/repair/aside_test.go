package repair

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"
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
	want := map[string]bool{"000001": true, "000002": false, "saved-by-hand": true}
	for name := range want {
		must(t, os.MkdirAll(filepath.Join(dir, asideRoot, name, stateDir), 0o700))
	}
	must(t, os.Symlink(reportFile, filepath.Join(dir, asideRoot, "000001", reportFile)))
	FreeSpace(dir)
	must(t, DeleteExpired(dir, noon))
	for name, stays := range want {
		if _, err := os.Stat(filepath.Join(dir, asideRoot, name, stateDir)); (err == nil) != stays {
			t.Errorf("%s: %v", name, err)
		}
	}
}
