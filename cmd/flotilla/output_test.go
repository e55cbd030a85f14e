package main

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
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
	check(rootCommand())
	if seen < 40 {
		t.Errorf("only %d commands", seen)
	}
}

// TestVersionAsJSON: the answer is one object.
func TestVersionAsJSON(t *testing.T) {
	t.Parallel()
	c := versionCommand()
	var out bytes.Buffer
	c.SetArgs([]string{"--json"})
	c.SetOut(&out)
	if err := c.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	var answer struct{ Version, Platform string }
	if err := json.Unmarshal(out.Bytes(), &answer); err != nil || answer.Version == "" || answer.Platform != platform {
		t.Errorf("%s: %v", out.Bytes(), err)
	}
}
