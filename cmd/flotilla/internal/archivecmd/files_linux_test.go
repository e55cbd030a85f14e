package archivecmd

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
)

func TestBackupCountsOnlyOnceItsFileIsDurable(t *testing.T) {
	for _, call := range []string{"sync b.partial", "sync ."} {
		folder := t.TempDir()
		node := startNode(t, map[string]string{
			"POST /backup?best-effort=&blobs=true&unconfirmed=": archiveOf(linking().encode(), admin.BackupReport{}),
		}, "")

		err := disktrace.Fail(t, folder, call, syscall.EIO, func() error {
			return node.execute(t, BackupCommand(), filepath.Join(folder, "b")).err
		})

		expectation{err: syscall.EIO.Error()}.check(t, outcome{err: err}, node)
		for _, descriptor := range must(filepath.Glob("/proc/self/fd/*")) {
			if path, _ := os.Readlink(descriptor); strings.HasPrefix(path, folder) {
				t.Errorf("%s is open after a failure of %q, want it closed", path, call)
			}
		}
	}
}

func TestRestoreRefusesATerminalAsItsInput(t *testing.T) {
	terminal, err := os.Open("/dev/ptmx")
	if err != nil {
		t.Skipf("no terminal can be made: %v", err)
	}
	defer terminal.Close()
	stdin := os.Stdin
	defer func() { os.Stdin = stdin }()
	os.Stdin = terminal
	node := startNode(t, nil, "")

	got := node.execute(t, RestoreCommand(), standardStream)

	expectation{err: "is a terminal"}.check(t, got, node)
}
