package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// pulls fetches what push returned from another server, and compares.
func pulls(t *testing.T, url, addr string, want []byte) {
	t.Helper()
	_, path, _ := strings.Cut(url, "/v2/")
	resp, err := http.Get("http://" + addr + "/v2/" + path)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK || !bytes.Equal(got, want) {
		t.Errorf("pull from %s: %s, %d bytes, %v", addr, resp.Status, len(got), err)
	}
}

// TestBackupRestore takes a mesh of two into another by a file.
func TestBackupRestore(t *testing.T) {
	t.Parallel()
	from := startDev(t, build(t), 2)
	blob := bytes.Repeat([]byte("blob"), 100_000)
	url := push(t, from.addrs[0], blob)
	names, all := filepath.Join(t.TempDir(), "names.tar"), filepath.Join(t.TempDir(), "all.tar")
	from.want(t, 0, "no blobs", 1, "backup", names)
	from.want(t, 0, "1 blob (391 KiB)", 1, "backup", all, "--with-blobs")
	from.want(t, 1, "exists", 1, "backup", all)
	from.want(t, 1, "holds repositories", 0, "restore", all, "--yes")

	to := startDev(t, from.bin, 2)
	to.want(t, 1, "1 blob (391 KiB). All of it would be restored into the mesh", 1, "restore", all)
	b, err := os.ReadFile(all)
	if err != nil {
		t.Fatal(err)
	}
	half := filepath.Join(t.TempDir(), "half.tar")
	if err := os.WriteFile(half, b[:len(b)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	to.want(t, 1, "half.tar", 1, "restore", half, "--yes")
	to.want(t, 0, "restored the metadata and 1 blob (391 KiB)", 1, "restore", all, "--yes")
	for _, addr := range to.addrs {
		pulls(t, url, addr, blob)
	}
	if left, _ := filepath.Glob(filepath.Join(filepath.Dir(all), "*.partial")); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// TestGarbage lists a copy that nothing has named or used for two days, and has
// it dropped.
func TestGarbage(t *testing.T) {
	t.Parallel()
	d := startDev(t, build(t), 1)
	blob := []byte("garbage")
	url := push(t, d.addrs[0], blob)
	d.want(t, 0, "nothing to delete now", 0, "gc", "--dry-run")
	d.want(t, 0, "up to 7 B of deleted images and unfinished pushes will be deleted after ", 0, "gc", "--dry-run")
	req, err := http.NewRequest(http.MethodDelete, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil || resp.StatusCode != http.StatusAccepted {
		t.Fatalf("delete: %v %v", resp, err)
	}
	resp.Body.Close()
	d.want(t, 0, "nothing to delete now", 0, "gc", "--dry-run") // the deletion can still be undone
	stray := []byte("strayed")
	hex := digest.FromBytes(stray).Encoded()
	files := []string{filepath.Join(d.data, "node1", "blobs", "sha256", hex[:2], hex)}
	if err := errors.Join(os.MkdirAll(filepath.Dir(files[0]), 0o700), os.WriteFile(files[0], stray, 0o600)); err != nil {
		t.Fatal(err)
	}
	old := time.Now().Add(-48 * time.Hour)
	if err := os.Chtimes(files[0], old, old); err != nil {
		t.Fatal(err)
	}
	listed := regexp.MustCompile(`(?m)^bytes +node1 +sha256:` + filepath.Base(files[0]) + ` +7 B +\S+ +no manifest names it`)
	if out, code := d.run(0, "gc", "--dry-run"); code != 0 || !listed.MatchString(out) {
		t.Errorf("exit code %d, want the copy in:\n%s", code, out)
	}
	if _, err := os.Stat(files[0]); err != nil {
		t.Errorf("a rehearsal dropped it: %v", err)
	}
	d.want(t, 0, "", 0, "gc")
	await(t, "the copy to go", func() error {
		if _, err := os.Stat(files[0]); err == nil {
			return os.ErrExist
		}
		return nil
	})
	d.want(t, 1, "no changes made; add --yes", 0, "gc", "--keep-untagged", "720h")
	d.want(t, 0, "", 0, "gc", "--keep-untagged", "720h", "--yes")
	d.want(t, 0, `"untaggedAfter":2592000000000000`, 0, "status", "--json")
	d.want(t, 1, "at least", 0, "gc", "--keep-untagged", "1h", "--yes")
	d.want(t, 0, "", 0, "gc", "--keep-untagged", "forever")
}

// TestRecover goes on with one node of three.
func TestRecover(t *testing.T) {
	t.Parallel()
	d := startDev(t, build(t), 3)
	blob := []byte("what is left")
	url := push(t, d.addrs[0], blob)
	await(t, "the mesh to be ok", func() error {
		if out, code := d.run(0, "status"); code != 0 || !strings.Contains(out, "ok") {
			return fmt.Errorf("exit code %d:\n%s", code, out)
		}
		return nil
	})
	if err := d.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := d.cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(d.data, "node1")
	for _, row := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"node1"}, commands.ExitFailed, "removed    node2, node3"},
		{[]string{"node1"}, commands.ExitFailed, "epoch 1\n"},
		{[]string{"node1"}, commands.ExitFailed, "no changes made; add --yes"},
		{[]string{"node2,node1"}, commands.ExitFailed, "metadata   to be set aside: this"},
		{[]string{"node1", "--yes"}, 0, "epoch 2-"},
	} {
		out, err := exec.Command(d.bin, append([]string{"recover", "--data", data, "--voters"}, row.args...)...).CombinedOutput()
		if code := exitCode(err); code != row.code || !strings.Contains(string(out), row.want) {
			t.Errorf("recover %v: exit code %d, want %d and %q:\n%s", row.args, code, row.code, row.want, out)
		}
	}
	p := serve(t, d.bin, "--data", data, "--name", "node1")
	pulls(t, url, p.addr, blob)
	push(t, p.addr, []byte("pushed after"))
}

// TestRestoreWarnsOfUpstreamPasswords: a new mesh cannot decrypt the passwords in a backup. The
// commands say so until the password is entered again. The upstreams are never contacted.
func TestRestoreWarnsOfUpstreamPasswords(t *testing.T) {
	t.Parallel()
	const (
		add     = "upstream add private.example --url https://127.0.0.1:1 --username ann --password-stdin"
		warning = "the password for private.example was encrypted with another secret, and must be entered again"
	)
	from, to := newRegistry(t), newRegistry(t)
	archive := filepath.Join(t.TempDir(), "backup.tar")
	from.streams(add)
	from.streams("upstream add public.example --url https://127.0.0.1:1")
	from.streams("backup " + archive)

	stdout, stderr := to.streams("restore --yes --json " + archive)
	if !json.Valid([]byte(stdout)) || !strings.Contains(stderr, warning) || strings.Contains(stderr, "public.example") {
		t.Errorf("restore: stdout %q, stderr %q", stdout, stderr)
	}
	to.no("upstream list", "no (password unreadable)")
	to.no("upstream list", warning)
	to.ok("status", "the password for private.example cannot be read")
	to.streams("upstream set private.example --password-stdin")
	if stdout, stderr := to.streams("upstream list"); strings.Contains(stdout+stderr, "password") {
		t.Errorf("after the password was entered: %s%s", stdout, stderr)
	}
	to.ok("upstream list --json", `"url":"https://127.0.0.1:1","username":"ann"`)

	// The restore removes the account that runs it, so the upstreams cannot be listed.
	from.streams("user add ann --admin --password-stdin")
	from.streams("backup " + archive + "2")
	other := newRegistry(t)
	other.streams("user add bob --admin --password-stdin")
	other.ok("login --user bob --password-stdin")
	other.ok("restore --yes "+archive+"2", "upstream passwords must be entered again")
}
