package scan

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRemovesOnlyDirectoriesOfDeadRuns(t *testing.T) {
	for _, state := range []string{"dead", "live", "starting", "foreign"} {
		parent := t.TempDir()
		dir, err := createWorkDir(parent)
		wantError(t, err, "<nil>")
		t.Cleanup(dir.remove)
		if state != "starting" {
			wantError(t, os.WriteFile(filepath.Join(dir.path, loginFile), nil, 0o600), "<nil>")
		}
		if state != "live" {
			wantError(t, dir.lock.Unlock(), "<nil>")
		}
		if state == "foreign" {
			wantError(t, os.Remove(dir.lock.Path()), "<nil>")
		}
		removeDeadWorkDirs(parent)
		if _, err := os.Stat(dir.path); os.IsNotExist(err) != (state == "dead") {
			t.Errorf("%s: got %v", state, err)
		}
	}
}
