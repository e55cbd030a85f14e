package durable

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
)

func TestWriteFile(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "file")
	for _, text := range []string{"a longer text", "short", ""} {
		if err := WriteFile(name, []byte(text)); err != nil {
			t.Fatal(err)
		}
		if b, err := os.ReadFile(name); err != nil || string(b) != text {
			t.Errorf("the file holds %q, %v, want %q", b, err, text)
		}
	}
	taken := filepath.Join(dir, "taken")
	if err := os.MkdirAll(filepath.Join(taken, "in use"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := WriteFile(taken, nil); err == nil {
		t.Error("a folder was replaced by a file")
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 2 {
		t.Errorf("the folder holds %v, %v: a failure leaves files", entries, err)
	}
}

func TestContentIsDurableBeforeItsName(t *testing.T) {
	dir := t.TempDir()
	write := func() error { return WriteFile(filepath.Join(dir, "file"), []byte("new")) }
	disktrace.ExpectOrder(t, dir, write, "sync file.*", "rename file.* file", "sync .")
	disktrace.ExpectFailure(t, dir, "sync .", write)
}

func TestFailedWriteKeepsTheOldContent(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "file")
	must(t, WriteFile(name, []byte("old")))
	disktrace.ExpectFailure(t, dir, "sync file.*", func() error { return WriteFile(name, []byte("new")) })
	temporary, err := os.CreateTemp(dir, "")
	must(t, err)
	err = WriteAndRename(temporary, name, func(io.Writer) error { return io.ErrShortWrite })
	if !errors.Is(err, io.ErrShortWrite) || temporary.Close() == nil {
		t.Errorf("a short write returns %v, or leaves its file open", err)
	}
	if b, err := ReadFile(name); string(b) != "old" {
		t.Errorf("the file holds %q, %v", b, err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
