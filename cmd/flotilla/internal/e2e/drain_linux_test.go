package e2e

import (
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

func TestDrainSaysThatItIsPermanentAndAsks(t *testing.T) {
	t.Parallel()
	d := startDev(t, build(t), 3)
	secret := filepath.Join(d.data, "node1", "mesh.secret")

	// An empty answer stands for a script. Each row needs that no earlier one has begun its drain.
	for _, row := range []struct {
		line, answer string
		code         int
		says         []string
		asks         bool
	}{
		{"drain node2 --dry-run --yes", "", 0, []string{"permanently", "read-only if the voter fails", "dry run"}, false},
		{"drain node2", "n", commands.ExitFailed, []string{"would hand over", "1 voter, quorum 1"}, true},
		{"drain node2 --detach", "y", 0, []string{"node2 is draining"}, true},
		{"drain node3 --detach", "", 0, []string{"will hand over", "node3 is draining"}, false},
	} {
		var stdin io.Reader = strings.NewReader("")
		if row.answer != "" {
			person, program := terminal(t)
			if _, err := io.WriteString(person, row.answer+"\n"); err != nil {
				t.Fatal(err)
			}
			stdin = program
		}

		got := runInProcess(t, d.addrs[0], secret, stdin, row.line)

		if got.code != row.code || strings.Contains(got.stderr, "Proceed?") != row.asks {
			t.Fatalf("%s, answered with %q: %+v; want exit code %d, and a question: %t", row.line, row.answer, got, row.code, row.asks)
		}
		requireTexts(t, got.stdout+got.stderr, row.says...)
	}
}
