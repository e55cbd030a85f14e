package runtimeconfig

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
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

func TestContentIsDurableBeforeItReplacesAFile(t *testing.T) {
	root := machine(t, "a.toml", "mine = 1\n")
	change := Change{Path: filepath.Join(root, "a.toml"), content: []byte("new = 1\n")}
	before := snapshot(t, root)

	disktrace.ExpectFailure(t, root, "sync .flotilla-*", change.apply)

	if after := snapshot(t, root); !maps.Equal(after, before) {
		t.Errorf("a failed sync leaves %q; want %q", after, before)
	}
}

// The agent runs for months.
func TestTheAgentLeavesNoFileOpen(t *testing.T) {
	m := newManagedMachine(t)

	m.apply("docker.io")

	descriptors, err := filepath.Glob("/proc/self/fd/*")
	must(t, err)
	for _, fd := range descriptors {
		if path, _ := os.Readlink(fd); strings.HasPrefix(path, m.Root) {
			t.Errorf("%s is open; want it closed", path)
		}
	}
}

func TestAFileThatCannotBeRestoredIsNoChange(t *testing.T) {
	m := newManagedMachine(t, dockerHosts, otherMirrorHosts)
	m.apply("docker.io")

	var changes []Change
	disktrace.ExpectFailure(t, m.Root, "rename "+hostsDir+"*/* "+dockerHosts, func() (err error) {
		changes, err = m.Restore(false)
		return err
	})

	if len(changes) > 0 {
		t.Errorf("the restore reports %+v; want no change", changes)
	}
}
