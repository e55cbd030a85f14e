package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// listenAsSystemd opens a notification socket. next returns the first further message that has part.
func listenAsSystemd(t *testing.T) (socket string, next func(part string) string) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "n")
	conn, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return socket, func(part string) string {
		t.Helper()
		_ = conn.SetDeadline(time.Now().Add(patience))
		for buf := make([]byte, 4096); ; {
			n, _, err := conn.ReadFrom(buf)
			if err != nil {
				t.Fatalf("no message with %q: %v", part, err)
			}
			switch message := string(buf[:n]); {
			case strings.Contains(message, part):
				return message
			case strings.Contains(message, "READY=1"):
				t.Fatalf("%q, before a message with %q", message, part)
			}
		}
	}
}

func TestNotifiesSystemd(t *testing.T) {
	socket, next := listenAsSystemd(t)
	t.Setenv("NOTIFY_SOCKET", socket)
	data := t.TempDir()
	p := serve(t, build(t), "--data", data, "--stop-timeout", "10m")
	next("READY=1")

	if out, err := output(t, build(t), "serve", "--data", data, "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0"); err == nil {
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

// TestStartCompletesWithoutMesh: a node that waits for its mesh does not hold up the boot.
func TestStartCompletesWithoutMesh(t *testing.T) {
	socket, next := listenAsSystemd(t)
	r := &serviceReporter{socket: socket, log: slog.New(slog.DiscardHandler)}
	r.OnStart(func() error { return errors.New("waiting for b\nMAINPID=1") })
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); r.reportStatusUntilStopped(ctx, nil, time.Millisecond) }()
	next("READY=1\nSTATUS=not ready: waiting for b; MAINPID=1\n")
	cancel()
	<-done
}

// TestValidateAsService: the environment file of the installed unit is checked against its sandbox.
func TestValidateAsService(t *testing.T) {
	dir := t.TempDir()
	env := filepath.Join(dir, "flotilla.env")
	unit := "[Service]\nProtectSystem=strict\nProtectHome=yes\nLogsDirectory=flotilla-test\nEnvironmentFile=-" + env +
		"\nEnvironment=FLOTILLA_DATA=" + dir + "/data\nReadWritePaths=" + dir + "\n"
	if err := os.WriteFile(filepath.Join(dir, "flotilla.service"), []byte(unit), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("SYSTEMD_UNIT_PATH", dir)
	for line, want := range map[string]string{
		"FLOTILLA_AUDIT_LOG=/var/log/flotilla-test/audit.log": "settings are valid",
		"FLOTILLA_DATA=/srv/flotilla-test":                    "ReadWritePaths=",
		"FLOTILLA_HTPASSWD=/home/flotilla-test/htpasswd":      "ProtectHome=",
		"FLOTILLA_JOIN=127.0.0.1:5002":                        dir + "/data/mesh.secret does not exist",
	} {
		if err := os.WriteFile(env, []byte(line), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, _ := output(t, build(t), "config", "validate", "--strict", env); !strings.Contains(out, want) {
			t.Errorf("%s: %s", line, out)
		}
	}
}
