package runtimeconfig

import (
	"maps"
	"path/filepath"
	"syscall"
	"testing"
)

// The limit applies to the whole process, so the test must not run in parallel.
func TestAWriteThatBreaksOffKeepsTheOldFile(t *testing.T) {
	const limit = 8 << 20
	root := machine(t, "a.toml", "mine = 1\n")
	before := snapshot(t, root)
	var usual syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &usual))

	must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: limit, Max: usual.Max}))
	err := Change{Path: filepath.Join(root, "a.toml"), content: make([]byte, limit+1)}.apply()
	must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &usual))

	if after := snapshot(t, root); err == nil || !maps.Equal(before, after) {
		t.Errorf("the write returns %v and leaves %.100q; want an error, and %q", err, after, before)
	}
}
