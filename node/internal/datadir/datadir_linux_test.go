package datadir

import (
	"os"
	"syscall"
	"testing"
	"time"
)

func TestCurrentStateDoesNotWaitForAStalledSave(t *testing.T) {
	f, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	// A save first reads the old file. From a named pipe, it reads until the other end is closed.
	name := f.Path("node.json")
	if err := os.Remove(name); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mkfifo(name, 0o600); err != nil {
		t.Fatal(err)
	}
	saved := make(chan error, 1)
	go func() { saved <- f.SaveHeldBlobs() }()
	pipe, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}

	timeout := time.AfterFunc(10*time.Second, func() { pipe.Close() })
	defer timeout.Stop()
	if f.CurrentState().HasHeldBlobs {
		t.Error("CurrentState waited for the save, or shows a change that is not on the disk")
	}
	pipe.Close()
	if err := <-saved; err != nil {
		t.Fatal(err)
	}
	if !f.CurrentState().HasHeldBlobs {
		t.Error("CurrentState lacks the saved change")
	}
}

// Reading the start of a process's memory fails as a bad sector does.
func TestUnreadableListOfPeersIsDropped(t *testing.T) {
	f := openDir(t, t.TempDir())
	requireSuccess(t, os.Symlink("/proc/self/mem", f.Path(KnownPeersFile)))

	_, err := f.PrepareToStart(false, false, discard)
	if _, statErr := os.Lstat(f.Path(KnownPeersFile)); err != nil || statErr == nil {
		t.Errorf("the start gives %v, and the list %v; want it to succeed without the list", err, statErr)
	}
}
