package datadir

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// ownMountsVariable is set in a process that has a mount namespace of its own.
const ownMountsVariable = "DATADIR_TEST_OWN_MOUNTS"

// rerunWithOwnMounts runs the calling test again, in a process whose mounts no other sees.
func rerunWithOwnMounts(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), ownMountsVariable+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}

	output, err := cmd.CombinedOutput()
	if _, hasRun := errors.AsType[*exec.ExitError](err); hasRun {
		t.Fatalf("%v:\n%s", err, output)
	}
	if err != nil || strings.Contains(string(output), "--- SKIP") {
		t.Skipf("this user can have no mounts of its own: %v\n%s", err, output)
	}
}

func TestStartWaitsForTheDisksOfTheSystem(t *testing.T) {
	if os.Getenv(ownMountsVariable) == "" {
		rerunWithOwnMounts(t)
		return
	}

	root, err := filepath.EvalSymlinks(t.TempDir())
	requireSuccess(t, err)
	t.Chdir(root)
	requireSuccess(t, errors.Join(os.Mkdir("etc", 0o700), os.Mkdir("disk", 0o700), os.Symlink("disk", "link")))
	fstab := fmt.Sprintf("UUID=1 %[1]s/disk ext4 nofail\nUUID=2 %[1]s/member/raft ext4 nofail\n", root)
	requireSuccess(t, os.WriteFile("etc/fstab", []byte(fstab), 0o600))
	if err := syscall.Mount("etc", "/etc", "", syscall.MS_BIND, ""); err != nil {
		t.Skip(err)
	}

	expectRefusal := func(what string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "nothing is mounted at "+root) {
			t.Errorf("%s: %v, want a refusal that names the mount point", what, err)
		}
	}
	for _, path := range []string{"disk", "disk/new", "link"} {
		_, err := Open(path)
		expectRefusal("a first start in "+path, err)
	}

	member := openDir(t, "member")
	member.state.Cluster = "a mesh"
	_, err = member.PrepareToStart(true, false, discard)
	expectRefusal("a start without the disk of the metadata", err)

	requireSuccess(t, syscall.Mount("tmpfs", "disk", "tmpfs", 0, ""))
	t.Cleanup(func() { _ = syscall.Unmount(filepath.Join(root, "disk"), syscall.MNT_DETACH) })
	openDir(t, "disk")

	// Without the table of mounts, no disk can be told to be missing.
	requireSuccess(t, syscall.Mount("tmpfs", "/proc", "tmpfs", 0, ""))
	t.Cleanup(func() { _ = syscall.Unmount("/proc", syscall.MNT_DETACH) })
	if point := missingMountFor("disk"); point != "" {
		t.Errorf("without /proc, the disk at %s counts as missing, want none", point)
	}
}
