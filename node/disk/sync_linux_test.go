package disk

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// TestCommitOrder replaces the hooks, so it cannot see what they do in a real store. Linux refuses to sync anything in
// /proc, so that error proves that a call has reached the kernel.
func TestDefaultSyncsReachTheKernel(t *testing.T) {
	s, err := Open(Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	f, err := os.Open("/proc/self/stat")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := s.sys.syncFile(f); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("the sync of a file returned %v, and not the error of fsync", err)
	}
	if err := s.dirs.sync("/proc/self"); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("the sync of a folder returned %v, and not the error of fsync", err)
	}
}
