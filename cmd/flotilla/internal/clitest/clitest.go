// Package clitest has the helpers that the tests of several packages of commands share.
package clitest

import (
	"bytes"
	"context"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
)

// Execute runs one command by itself.
func Execute(ctx context.Context, c *cobra.Command, args ...string) error {
	c.SetArgs(args)
	c.SetOut(new(bytes.Buffer))
	c.SilenceErrors = true
	c.SilenceUsage = true
	return c.ExecuteContext(ctx)
}

// ListenAsSystemd opens a notification socket. next returns the first further message that has part.
func ListenAsSystemd(t *testing.T) (socket string, next func(part string) string) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "n")
	conn, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return socket, func(part string) string {
		t.Helper()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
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

// WalkCommands calls visit with c and all commands below it, and their paths without "flotilla".
func WalkCommands(c *cobra.Command, visit func(path string, c *cobra.Command)) {
	visit(strings.TrimPrefix(c.CommandPath(), "flotilla "), c)
	for _, sub := range c.Commands() {
		WalkCommands(sub, visit)
	}
}

// SkipIfShort skips a test that builds the program, starts nodes or waits for a timeout.
func SkipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("too slow for -short")
	}
}
