package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

func TestNotifiesSystemd(t *testing.T) {
	t.Parallel()
	socket, next := clitest.ListenAsSystemd(t)
	l := newLaptop(t, build(t), "NOTIFY_SOCKET="+socket)
	data := t.TempDir()
	p := serveWithEnv(t, l.environ, l.bin, "--data", data, "--stop-timeout", "10m")
	next("READY=1")

	if out, err := l.run("", "serve", "--data", data, "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0"); err == nil {
		t.Fatalf("a second node started: %s", out)
	}
	next("another flotilla process")

	_ = p.cmd.Process.Signal(syscall.SIGHUP)
	next("RELOADING=1")
	next("READY=1")
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	if message := next("STOPPING=1"); !strings.Contains(message, "EXTEND_TIMEOUT_USEC=620000000\n") {
		t.Errorf("%q does not ask for the time that the stop may take", message)
	}
}

// TestValidateAsService: the environment file of the installed unit is checked against its sandbox.
func TestValidateAsService(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	env := filepath.Join(dir, "flotilla.env")
	unit := "[Service]\nProtectSystem=strict\nProtectHome=yes\nLogsDirectory=flotilla-test\nEnvironmentFile=-" + env +
		"\nEnvironment=FLOTILLA_DATA=" + dir + "/data\nReadWritePaths=" + dir + "\n"
	if err := os.WriteFile(filepath.Join(dir, "flotilla.service"), []byte(unit), 0o600); err != nil {
		t.Fatal(err)
	}
	l := newLaptop(t, build(t), "SYSTEMD_UNIT_PATH="+dir)
	for line, want := range map[string]string{
		"FLOTILLA_AUDIT_LOG=/var/log/flotilla-test/audit.log": "settings are valid",
		"FLOTILLA_DATA=/srv/flotilla-test":                    "ReadWritePaths=",
		"FLOTILLA_HTPASSWD=/home/flotilla-test/htpasswd":      "ProtectHome=",
		"FLOTILLA_JOIN=127.0.0.1:5002":                        dir + "/data/mesh.secret does not exist",
	} {
		if err := os.WriteFile(env, []byte(line), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, _ := l.run("", "config", "validate", "--strict", env); !strings.Contains(out, want) {
			t.Errorf("%s: %s", line, out)
		}
	}
}
