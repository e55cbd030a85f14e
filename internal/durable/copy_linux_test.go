package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
)

// A forbidden file may be intact and newer than its copy, so the copy must not replace it.
func TestCopyDoesNotReplaceAForbiddenFile(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "f")
	must(t, WriteWithCopy(name, []byte("ok")))
	for path, mode := range map[string]fs.FileMode{filepath.Dir(dir): 0o755, dir: 0o755, name: 0, name + copySuffix: 0o644} {
		must(t, os.Chmod(path, mode))
	}

	// Root ignores permissions, so this thread accesses files as another user.
	const nobody = 65534
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = syscall.Setfsuid(nobody)
	defer func() { _ = syscall.Setfsuid(os.Geteuid()) }()
	if _, err := os.ReadFile(name); err == nil {
		t.Skip("permissions do not apply")
	}

	b, isFromCopy, err := ReadWithCopy(name, func([]byte) bool { return true })
	if !errors.Is(err, fs.ErrPermission) || isFromCopy {
		t.Errorf("reading a forbidden file: %q, from the copy: %t, %v; want %v", b, isFromCopy, err, fs.ErrPermission)
	}
}
