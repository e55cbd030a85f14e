package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestEveryCommandHasJSON: scripts can read what any command answers. Only those that
// run a node, an agent or a job of the chart, or write something else than an answer, have no such flag.
func TestEveryCommandHasJSON(t *testing.T) {
	t.Parallel()
	others := []string{
		"flotilla serve", "flotilla dev", "flotilla mirror agent", "flotilla chart check-push", "flotilla chart create-secrets",
		"flotilla chart copy-program", "flotilla manual", "flotilla help",
		"flotilla credential-provider", // always answers in JSON
	}
	seen := 0
	var check func(c *cobra.Command)
	check = func(c *cobra.Command) {
		for _, sub := range c.Commands() {
			check(sub)
		}
		path := c.CommandPath()
		if !c.Runnable() || (c.HasSubCommands() && c.Flags().Lookup("server") == nil) ||
			slices.Contains(others, path) || strings.HasPrefix(path, "flotilla completion") {
			return
		}
		seen++
		if c.Flags().Lookup("json") == nil {
			t.Errorf("%s has no --json", path)
		}
	}
	check(commands.Root())
	if seen < 40 {
		t.Errorf("only %d commands", seen)
	}
}
