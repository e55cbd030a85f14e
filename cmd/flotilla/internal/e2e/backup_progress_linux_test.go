package e2e

import (
	"bufio"
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestProgress: a person at a terminal sees how far a command is, and a program that
// reads the same output gets its lines alone.
func TestProgress(t *testing.T) {
	t.Parallel()
	d := startDev(t, build(t), 2)
	push(t, d.addrs[0], bytes.Repeat([]byte("blob"), 1<<20))
	file := filepath.Join(t.TempDir(), "all.tar")
	for _, row := range []struct {
		args []string
		want string // on the terminal
		fail bool
	}{
		{[]string{"backup", "--with-blobs", file}, "received ", false},
		{[]string{"restore", file}, "checked 4.0 MiB of 4.0 MiB", true},
		{[]string{"drain", "node2"}, "node2: ", false},
	} {
		person, program := terminal(t)
		seen := make(chan string, 1)
		go func() {
			text, _ := bufio.NewReader(person).ReadString('\a')
			seen <- text
		}()
		args := append(row.args, "--server", d.addrs[0], "--secret-file", filepath.Join(d.data, "node1", "mesh.secret"))
		cmd := exec.CommandContext(t.Context(), d.bin, args...)
		cmd.Env = append(cmd.Environ(), "TERM=xterm")
		cmd.Stderr = program
		out, err := cmd.Output()
		if (err != nil) != row.fail || bytes.ContainsAny(out, "\r\x1b") {
			t.Errorf("%s: %v, %q", row.args[0], err, out)
		}
		if _, err := program.WriteString("\a"); err != nil {
			t.Fatal(err)
		}
		text := <-seen
		if !strings.Contains(text, row.want) {
			t.Errorf("%s: the terminal shows %q, want %q", row.args[0], text, row.want)
		}
		// Only the command's messages remain there: the bar is erased.
		if last := text[strings.LastIndexByte(text, '\r')+1:]; !row.fail && last != "\x1b[K\a" {
			t.Errorf("%s: it leaves %q", row.args[0], last)
		}
	}
	if out, _ := d.run(0, "restore", file); strings.ContainsAny(out, "\r\x1b") {
		t.Errorf("without a terminal: %q", out)
	}
}

func TestArchivesAvoidTerminals(t *testing.T) {
	t.Parallel()
	_, tty := terminal(t)
	for _, command := range []string{"backup", "restore"} {
		var messages strings.Builder
		cmd := exec.CommandContext(t.Context(), build(t), command, "-", "--server", reservePort(t))
		cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, &messages
		if code := exitCode(cmd.Run()); code != commands.ExitUsage || !strings.Contains(messages.String(), "is a terminal") {
			t.Errorf("%s: exit code %d: %s", command, code, &messages)
		}
	}
}
