package durable

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
)

// Linux refuses to sync a pipe or a folder of /proc, so that error proves that the call has reached the kernel.
func TestSyncsReachTheKernel(t *testing.T) {
	if err := SyncFolder("/proc/self"); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("SyncFolder returned %v, and not the error of fsync", err)
	}
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	pipe, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := WriteAndRename(pipe, path+".new", func(io.Writer) error { return nil }); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("WriteAndRename returned %v, and not the error of fsync", err)
	}
}

// Callers take a failed sync for a failed disk, and stop the node.
func TestSyncWaitsForAFileDescriptor(t *testing.T) {
	dir := t.TempDir()
	var limit syscall.Rlimit
	must(t, errors.Join(SyncFolder(dir), syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit)))
	synctest.Test(t, func(t *testing.T) {
		must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}))
		result := make(chan error)
		go func() { result <- SyncFolder(dir) }()
		synctest.Wait()
		must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit))
		must(t, <-result)
	})
}

func TestSyncLeavesNoDirectoryOpen(t *testing.T) {
	dir := t.TempDir()
	must(t, SyncFolder(dir))

	descriptors, err := filepath.Glob("/proc/self/fd/*")
	must(t, err)
	for _, fd := range descriptors {
		if path, _ := os.Readlink(fd); path == dir {
			t.Errorf("%s is open after its sync, want it closed", path)
		}
	}
}
