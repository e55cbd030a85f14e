package nodecmd

import (
	"io"
	"strings"
	"testing"
)

func TestDevRefusesBadFlags(t *testing.T) {
	empty := t.TempDir()
	for want, args := range map[string][]string{
		"--sites -1: must be from 0 to 9": {"--sites", "-1"},
		"--sites 10: must be from 0 to 9": {"--sites", "10"},
		"the port is out of range":        {"--sites", "1", "--listen", "127.0.0.1:65450"},
		"needs the --sites and --data":    {"--sites", "1", "--without-centre"},
		"cannot be combined":              {"--sites", "1", "--without-centre", "--data", empty, "--samples"},
		"has no site shop-1":              {"--sites", "1", "--without-centre", "--data", empty},
	} {
		c := DevCommand()
		c.SetArgs(args)
		c.SetOut(io.Discard)
		c.SetErr(io.Discard)
		if err := c.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("dev %s: got %v, want %q", args, err, want)
		}
	}
}
