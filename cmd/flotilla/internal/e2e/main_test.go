package e2e

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// patience bounds every wait for a condition. Only a test that fails waits this long.
const patience = 5 * time.Minute

// program is where buildOnce puts the program, in a folder that lasts as long as the
// tests.
var program string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "flotilla-test-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	program = filepath.Join(dir, "flotilla")
	// Closing an httptest.Server closes the default transport's connections, which can fail a request of another test.
	http.DefaultClient.Transport = http.DefaultTransport.(*http.Transport).Clone()
	code := m.Run()
	_ = os.RemoveAll(dir)
	os.Exit(code)
}

var buildOnce = sync.OnceValue(func() error {
	// The tests cannot import package main. Reading its source makes a change to it invalidate their cached results.
	if _, err := os.ReadFile("../../main.go"); err != nil {
		return err
	}
	// Without cgo and with -trimpath, the build reuses the packages that "make test" and "make build" have compiled.
	compile := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", program, "../..")
	compile.Env = append(os.Environ(), "CGO_ENABLED=0") // as released, also when the race detector needs cgo for the tests
	if out, err := compile.CombinedOutput(); err != nil {
		return fmt.Errorf("go build: %w\n%s", err, out)
	}
	return nil
})

// build makes the program as users have it, without the race detector, which
// allows fewer goroutines than this file makes connections.
func build(t *testing.T) string {
	t.Helper()
	clitest.SkipIfShort(t)
	if err := buildOnce(); err != nil {
		t.Fatal(err)
	}
	return program
}

// process is a running `flotilla serve`.
type process struct {
	cmd     *exec.Cmd
	addr    string
	log     *bytes.Buffer // may be read once the process has exited
	exited  chan struct{} // closed when the process has exited
	exitErr error         // set before exited is closed
}

// wait blocks until the process has exited, and returns the result of exec.Cmd.Wait.
func (p *process) wait() error {
	<-p.exited
	return p.exitErr
}

// serve starts a node in a process of its own and waits until it is ready. A test that fails shows
// the node's log.
func serve(t *testing.T, bin string, args ...string) *process {
	t.Helper()
	return serveWithEnv(t, nil, bin, args...)
}

// serveWithEnv is like serve, with environ as the node's environment.
func serveWithEnv(t *testing.T, environ []string, bin string, args ...string) *process {
	t.Helper()
	p := &process{addr: reservePort(t), log: new(bytes.Buffer), exited: make(chan struct{})}
	p.cmd = exec.Command(bin, append([]string{"serve", "--listen", p.addr, "--peer-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0"}, args...)...)
	p.cmd.Env, p.cmd.Stderr = environ, p.log
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		p.exitErr = p.cmd.Wait()
		close(p.exited)
	}()
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill()
		_ = p.wait()
		if t.Failed() {
			t.Logf("log of the node at %s:\n%s", p.addr, p.log)
		}
	})
	await(t, "the node to be ready", func() error {
		select {
		case <-p.exited:
			t.Fatalf("the node exited before it was ready: %v", p.cmd.ProcessState)
		default:
		}
		resp, err := http.Get("http://" + p.addr + "/readyz")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return errors.New(resp.Status)
		}
		return nil
	})
	return p
}

func await(t *testing.T, what string, check func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for delay := 10 * time.Millisecond; ; delay = min(delay*3/2, 500*time.Millisecond) { // some checks start a process
		err := check()
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting for %s: %v", what, err)
		case <-time.After(delay):
		}
	}
}

func TestServeStatusStop(t *testing.T) {
	t.Parallel()
	bin := build(t)
	p := serve(t, bin, "--data", t.TempDir(), "--name", "alone")
	out, err := exec.Command(bin, "status", "--server", p.addr).CombinedOutput()
	if err != nil || !regexp.MustCompile(`(?m)^alone +default +leader +up `).Match(out) {
		t.Errorf("status: %v\n%s", err, out)
	}
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := p.wait(); err != nil {
		t.Errorf("SIGTERM: %v, want exit code 0", err)
	}
	out, err = exec.Command(bin, "status", "--server", p.addr).CombinedOutput()
	if code := exitCode(err); code != commands.ExitFailed || lines(out) != 1 {
		t.Errorf("status of nothing: exit code %d, want %d and one line: %s", code, commands.ExitFailed, out)
	}
}

// TestSecondSignal: a node that waits for a client's request before it stops is
// ended by the next signal.
func TestSecondSignal(t *testing.T) {
	t.Parallel()
	p := serve(t, build(t), "--data", t.TempDir())
	conn, err := net.Dial("tcp", p.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := fmt.Fprintf(conn, "POST /v2/app/blobs/uploads/?digest=sha256:%064d HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n", 0); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(conn).ReadString('\n'); err != nil || !strings.Contains(line, "100 Continue") {
		t.Fatalf("the node answers %q, %v, want that it reads the body", line, err)
	}
	await(t, "the process to end", func() error {
		select {
		case <-p.exited:
			return nil
		default:
			_ = p.cmd.Process.Signal(syscall.SIGTERM)
			return errors.New("it still runs")
		}
	})
	if status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || status.Signal() != syscall.SIGTERM {
		t.Errorf("%s, want an end by the signal", p.cmd.ProcessState)
	}
}

// TestHangup: a node reloads where log rotation sends SIGHUP, and serves on.
func TestHangup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	audit := filepath.Join(dir, "audit.log")
	p := serve(t, build(t), "--data", filepath.Join(dir, "data"), "--audit-log", audit)
	if err := os.Rename(audit, audit+".1"); err != nil {
		t.Fatal(err)
	}
	if err := p.cmd.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	await(t, "a new audit log", func() error { _, err := os.Stat(audit); return err })
	push(t, p.addr, []byte("after the rotation"))
	if lines, err := os.ReadFile(audit); err != nil || len(lines) == 0 {
		t.Errorf("error %v, and %d bytes in the new audit log, want the push", err, len(lines))
	}
}

// TestCrashStatus: what a supervisor sees of a crash differs from what it sees of
// a wrong flag, which no restart mends.
func TestCrashStatus(t *testing.T) {
	t.Parallel()
	p := serve(t, build(t), "--data", t.TempDir())
	if err := p.cmd.Process.Signal(syscall.SIGQUIT); err != nil { // Go ends by it as by a panic
		t.Fatal(err)
	}
	_ = p.wait()
	if status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || status.Signal() != syscall.SIGABRT {
		t.Errorf("ended with %v, want SIGABRT", p.cmd.ProcessState)
	}
}

func exitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return 0
}

func lines(b []byte) int { return bytes.Count(b, []byte("\n")) }

// TestBadStarts: one clear line on stderr, an exit code, nothing half-started.
func TestBadStarts(t *testing.T) {
	t.Parallel()
	bin := build(t)
	data0 := t.TempDir()
	p := serve(t, bin, "--data", data0)
	other := filepath.Join(t.TempDir(), "other")
	if err := os.WriteFile(other, []byte(base64.StdEncoding.EncodeToString(make([]byte, 32))), 0o600); err != nil {
		t.Fatal(err)
	}
	short := filepath.Join(t.TempDir(), "short")
	if err := os.WriteFile(short, []byte(base64.StdEncoding.EncodeToString([]byte("short"))), 0o600); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		name string
		args []string
		code int
		want string
	}{
		{"an unknown command", []string{"sail"}, commands.ExitUsage, "sail"},
		{"an unknown flag", []string{"serve", "--sail"}, commands.ExitUsage, "--sail"},
		{"a flag of the wrong kind", []string{"serve", "--replicas", "many"}, commands.ExitUsage, "--replicas"},
		{"an argument", []string{"serve", "now"}, commands.ExitUsage, "now"},
		{"a bad name", []string{"serve", "--name", "a b"}, commands.ExitUsage, "--name"},
		{"half a certificate", []string{"serve", "--tls-cert", file}, commands.ExitUsage, "--tls-key"},
		{"an empty certificate", []string{"serve", "--tls-cert", file, "--tls-key", file}, commands.ExitUsage, "--tls-cert"},
		{"a port in use", []string{"serve", "--listen", p.addr}, commands.ExitFailed, "in use"},
		{"a data folder that is a file", []string{"serve", "--data", file}, commands.ExitFailed, "data folder"},
		{"a short secret", []string{"serve", "--secret-file", short}, commands.ExitFailed, "at least 32"},
		{"too many nodes", []string{"dev", "--nodes", "99"}, commands.ExitUsage, "--nodes"},
		{"a server that is no URL", []string{"status", "--server", "http://a b"}, commands.ExitUsage, "--server"},
		{"a drain of nobody", []string{"drain"}, commands.ExitUsage, "one argument: the node"},
		{"a removal of two", []string{"remove", "a", "b"}, commands.ExitUsage, "one argument: the node"},
		{"a backup to nowhere", []string{"backup"}, commands.ExitUsage, "one argument: the file"},
		{"a restore from nowhere", []string{"restore"}, commands.ExitUsage, "one argument: the file"},
		{"a restore from no file", []string{"restore", data0 + "/none"}, commands.ExitFailed, "none"},
		{"a restore from no archive", []string{"restore", short}, commands.ExitFailed, short},
		{"a recovery without voters", []string{"recover"}, commands.ExitUsage, "--voters"},
		{"a recovery of nothing", []string{"recover", "--voters", "a", "--data", data0 + "/none"}, commands.ExitFailed, "none"},
		{"a recovery of a node that runs", []string{"recover", "--voters", "a", "--data", data0}, commands.ExitFailed, "another flotilla process"},
		{"garbage kept for no time", []string{"gc", "--keep-untagged", "soon"}, commands.ExitUsage, "keep-untagged"},
		{"garbage kept and deleted", []string{"gc", "--keep-untagged", "720h", "--deleted"}, commands.ExitUsage, "--deleted"},
		{"another mesh's secret", []string{"gc", "--server", p.addr, "--secret-file", other}, commands.ExitFailed, "another secret"},
		{"no secret", []string{"gc", "--server", p.addr, "--secret-file", data0 + "/none"}, commands.ExitFailed, "--secret-file"},
	} {
		t.Run(row.name, func(t *testing.T) {
			data := t.TempDir()
			args := row.args
			if args[0] == "serve" {
				args = append([]string{"serve", "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0"}, args[1:]...)
				if !slices.Contains(args, "--data") {
					args = append(args, "--data", data)
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			cmd := exec.CommandContext(ctx, bin, args...)
			cmd.Env = append(os.Environ(), "FLOTILLA_SERVER="+p.addr) // not the default, where another node may be
			var stderr bytes.Buffer
			cmd.Stderr = &stderr
			if code := exitCode(cmd.Run()); code != row.code {
				t.Errorf("exit code %d, want %d", code, row.code)
			}
			var told []string
			for s := bufio.NewScanner(&stderr); s.Scan(); {
				if strings.HasPrefix(s.Text(), "flotilla: ") {
					told = append(told, s.Text())
				}
			}
			if len(told) != 1 || !strings.Contains(told[0], row.want) {
				t.Errorf("stderr tells %q, want one line that says %q", told, row.want)
			}
			if _, err := os.Stat(filepath.Join(data, "raft")); err == nil {
				t.Error("a catalogue was left behind")
			}
		})
	}
}

// figure reads one unlabelled metric of a running node.
func figure(t *testing.T, addr, name string) float64 {
	t.Helper()
	resp, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	for s := bufio.NewScanner(resp.Body); s.Scan(); {
		if value, ok := strings.CutPrefix(s.Text(), name+" "); ok {
			v, err := strconv.ParseFloat(value, 64)
			if err != nil {
				t.Fatal(err)
			}
			return v
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}

// TestSilentConnections opens ten thousand connections that say nothing, or as many
// as the port takes. A pull meanwhile is served, and all that they cost is given back.
func TestSilentConnections(t *testing.T) {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil || limit.Cur < 1000 {
		t.Skipf("needs 1000 descriptors, has %d", limit.Cur)
	}
	silent := min(10_000, int(limit.Cur)/4-100) // the public port takes a quarter of them
	p := serve(t, build(t), "--data", t.TempDir())
	blob := make([]byte, 1<<20)
	rand.Read(blob)
	url := push(t, p.addr, blob)
	files, routines := figure(t, p.addr, "process_open_fds"), figure(t, p.addr, "go_goroutines")

	conns := make([]net.Conn, 0, silent)
	defer func() {
		for _, c := range conns {
			c.Close()
		}
	}()
	await(t, "the server to hold them all", func() error {
		conns = slices.DeleteFunc(conns, closeIfEnded) // on a slow machine, the first time out before the last are open
		for len(conns) < silent {
			c, err := net.Dial("tcp", p.addr)
			if err != nil {
				t.Fatalf("connection %d: %v", len(conns), err)
			}
			conns = append(conns, c)
		}
		if got := figure(t, p.addr, "process_open_fds"); got < float64(silent) {
			return fmt.Errorf("%v descriptors", got)
		}
		return nil
	})
	resp, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err != nil || !bytes.Equal(got, blob) {
		t.Errorf("pull among silent connections: %d bytes, %v", len(got), err)
	}
	t.Parallel() // only now: beside other tests, the first connections could time out before the last are open
	await(t, "descriptors and goroutines to return to their level", func() error {
		f, r := figure(t, p.addr, "process_open_fds"), figure(t, p.addr, "go_goroutines")
		if f > files+20 || r > routines+20 {
			return fmt.Errorf("descriptors %v (before %v), goroutines %v (before %v)", f, files, r, routines)
		}
		return nil
	})
}

// closeIfEnded closes a silent connection that the server has ended, and reports whether it did. It does not block.
func closeIfEnded(c net.Conn) bool {
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err == nil {
		_ = raw.Control(func(fd uintptr) { _, err = syscall.Read(int(fd), make([]byte, 1)) })
	}
	if errors.Is(err, syscall.EAGAIN) {
		return false
	}
	_ = c.Close()
	return true
}

// push uploads one blob and returns its address.
func push(t *testing.T, addr string, blob []byte) string {
	t.Helper()
	d := fmt.Sprintf("sha256:%x", sha256.Sum256(blob))
	resp, err := http.Post("http://"+addr+"/v2/app/blobs/uploads/?digest="+d, "application/octet-stream", bytes.NewReader(blob))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusCreated {
		answer, _ := io.ReadAll(resp.Body)
		t.Fatalf("push: %s: %s", resp.Status, answer)
	}
	return "http://" + addr + "/v2/app/blobs/" + d
}

func TestUnknownCommands(t *testing.T) {
	t.Parallel()
	bin := build(t)
	for _, row := range []struct{ args, want string }{
		{"statu", `unknown command "statu"; did you mean "flotilla status"?`},
		{"user rotat", `unknown command "rotat"; did you mean "flotilla user rotate"?`},
		{"pin ad", `unknown command "ad"; did you mean "flotilla pin add"?`},
		{"config check", `unknown command "check"; flotilla config --help lists the commands`},
		{"completion bahs", `unknown command "bahs"; did you mean "flotilla completion bash"?`},
		{"ls", `unknown command "ls"; did you mean "flotilla images"?`},
		{"delete app:v1", `unknown command "delete"; did you mean "flotilla rm"?`},
		{"passwd", `unknown command "passwd"; did you mean "flotilla user passwd"?`},
		{"user password", `unknown command "password"; did you mean "flotilla user passwd"?`},
		{"robot passwd ci", `unknown command "passwd"; did you mean "flotilla robot rotate"?`},
		{"robot revoke ci", `unknown command "revoke"; did you mean "flotilla robot revoke-old"?`},
		{"push app:v1", `unknown command "push"; images are pushed`},
		{"sail", `unknown command "sail"; flotilla --help lists the commands`},
	} {
		out, err := output(t, bin, strings.Fields(row.args)...)
		if exitCode(err) != commands.ExitUsage || !strings.Contains(out, row.want) {
			t.Errorf("%s: exit code %d, %s", row.args, exitCode(err), out)
		}
	}
}

// output runs the program to its end, and returns all that it says.
func output(t *testing.T, bin string, args ...string) (string, error) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), bin, args...).CombinedOutput()
	return string(out), err
}
