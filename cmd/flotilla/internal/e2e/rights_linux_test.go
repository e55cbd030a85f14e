package e2e

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

const nobody = 65534

// folderForOthers returns a folder that other users can get to, unlike that of t.TempDir, for a
// test that only root can do.
func folderForOthers(t *testing.T) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("only root can start a node as another user")
	}
	dir, err := os.MkdirTemp("", "flotilla-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// TestRights: a node that may not use a file or a port says so, and who it runs as.
func TestRights(t *testing.T) {
	t.Parallel()
	open, bin := folderForOthers(t), build(t)
	closed := filepath.Join(open, "closed")
	for _, err := range []error{os.Chmod(filepath.Dir(bin), 0o755), os.Mkdir(closed, 0o700), os.Chown(open, nobody, nobody)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, row := range []struct{ data, listen, want string }{
		{closed, "127.0.0.1:0", closed + "/lock: permission denied: the node runs as user "},
		{filepath.Join(open, "data"), "127.0.0.1:443", "--listen 127.0.0.1:443: only root may listen on this port; "},
	} {
		c := exec.CommandContext(t.Context(), bin, "serve", "--data", row.data, "--listen", row.listen, "--peer-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0")
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		out, err := c.CombinedOutput()
		if err == nil || !strings.Contains(string(out), row.want) {
			t.Errorf("%v: %s\nwant %q", err, out, row.want)
		}
	}
}

// TestRecoverAsRoot: a service can read its data folder after root has run recover there.
func TestRecoverAsRoot(t *testing.T) {
	t.Parallel()
	data, bin := folderForOthers(t), build(t)
	p := serve(t, bin, "--data", data, "--name", "a")
	if err := errors.Join(p.cmd.Process.Signal(syscall.SIGTERM), p.wait()); err != nil {
		t.Fatal(err)
	}
	each := func(do func(path string, uid uint32) error) {
		t.Helper()
		if err := filepath.Walk(data, func(path string, info fs.FileInfo, err error) error {
			if err != nil {
				return err
			}
			return do(path, info.Sys().(*syscall.Stat_t).Uid)
		}); err != nil {
			t.Fatal(err)
		}
	}
	each(func(path string, _ uint32) error { return os.Chown(path, nobody, nobody) })
	if out, err := newLaptop(t, bin, "FLOTILLA_DATA="+data).run("", "recover", "--voters", "a", "--yes"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	each(func(path string, uid uint32) error {
		if uid != nobody {
			t.Errorf("%s belongs to user %d", path, uid)
		}
		return nil
	})
}
