package e2e

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckPush(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	r.says(nil, "correct horse\n", "user", "add", "ann", "--admin", "--password-stdin")
	if err := os.WriteFile(filepath.Join(r.dir, "password"), []byte("correct horse\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.ok("chart check-push probe --user ann --password-file password", "pushed probe:latest", "pulled probe:latest")
	r.ok("chart check-push probe", "skipped the pull")
	r.no("chart check-push probe --user bob --password-file password", "401")
}
