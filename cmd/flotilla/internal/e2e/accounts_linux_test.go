package e2e

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// terminal opens a new one: what a person at it types and sees, and what a
// program has as its standard files.
func terminal(t *testing.T) (person, program *os.File) {
	t.Helper()
	person, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skip("no terminals here:", err)
	}
	t.Cleanup(func() { person.Close() })
	number, err := unix.IoctlGetInt(int(person.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(person.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	program, err = os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	return person, program
}

// TestCtrlCAtThePassword: the command ends, and the terminal shows again what
// is typed.
func TestCtrlCAtThePassword(t *testing.T) {
	t.Parallel()
	person, program := terminal(t)
	bin := build(t)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("%s %s without a password", r.Method, r.URL)
	}))
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, bin, "user", "add", "ann", "--server", server.URL)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = program, program, program
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	shows := func() bool {
		mode, err := unix.IoctlGetTermios(int(program.Fd()), unix.TCGETS)
		if err != nil {
			t.Fatal(err)
		}
		return mode.Lflag&unix.ECHO != 0
	}
	if said, err := bufio.NewReader(person).ReadString(' '); err != nil || !strings.HasPrefix(said, "Password:") {
		t.Fatalf("it says %q, %v", said, err)
	}
	await(t, "the terminal to hide what is typed", func() error {
		if shows() {
			return io.ErrNoProgress
		}
		return nil
	})
	if _, err := person.Write([]byte{3}); err != nil { // Ctrl-C
		t.Fatal(err)
	}
	if code := exitCode(cmd.Wait()); code != commands.ExitFailed {
		t.Errorf("exit code %d, want %d", code, commands.ExitFailed)
	}
	if !shows() {
		t.Error("the terminal still hides what is typed")
	}
}

// TestRemovalOfOtherKindAsks: on a terminal, user remove asks before it removes a robot, and only then.
func TestRemovalOfOtherKindAsks(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	for _, name := range []string{"first", "ci", "other"} {
		r.streams("robot add " + name)
	}
	for _, row := range []struct {
		line, answer string
		code         int
	}{
		{"user remove ci", "n\n", commands.ExitFailed},
		{"user remove ci", "y\n", 0},
		{"robot remove other", "", 0},
	} {
		person, program := terminal(t)
		if _, err := io.WriteString(person, row.answer); err != nil {
			t.Fatal(err)
		}
		got := runInProcess(t, r.addr, r.secret, program, row.line)
		if got.code != row.code || strings.Contains(got.stderr, "Proceed?") != (row.answer != "") {
			t.Errorf("%s, answered with %q: %+v", row.line, row.answer, got)
		}
	}
}
