//go:build !windows

package filelock

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// Every child process has the parent's files until its exec. This one keeps the lock's file for longer.
func TestUnlockWhileAChildHasTheFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	f, err := Lock(name)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Lock(name); !errors.Is(err, ErrLocked) {
		t.Fatalf("a second lock: %v", err)
	}
	child := exec.CommandContext(t.Context(), "sleep", "600")
	child.ExtraFiles = []*os.File{f}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = child.Wait() }) // the end of the test's context kills it
	if err := Unlock(f); err != nil {
		t.Fatal(err)
	}
	if f, err = Lock(name); err != nil {
		t.Fatalf("after Unlock: %v", err)
	}
	_ = f.Close()
}
