//go:build unix

package node

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestAuditLogRotation: after the file was renamed, as log rotation does, a
// reload has the lines go into a new one, and none is lost before or after.
func TestAuditLogRotation(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "audit.log")
		c := newCluster(t, 1, func(cfg *Config) { cfg.AuditLog = path })
		img := newImage(100)
		c.push(0, "before", "v1", img)
		if err := os.Rename(path, path+".1"); err != nil {
			t.Fatal(err)
		}
		c.push(0, "between", "v1", img)
		c.nodes[0].Reload()
		c.push(0, "after", "v1", img)
		for _, row := range []struct{ file, has, lacks string }{
			{path + ".1", `"repository":"between"`, `"repository":"after"`},
			{path, `"repository":"after"`, `"repository":"between"`},
		} {
			text, err := os.ReadFile(row.file)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(string(text), row.has) || strings.Contains(string(text), row.lacks) {
				t.Errorf("%s: want %s and not %s in\n%s", row.file, row.has, row.lacks, text)
			}
		}
	})
}

// TestAuditLogNotReopened: the status says so until a reload works.
func TestAuditLogNotReopened(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := newCluster(t, 1, func(cfg *Config) { cfg.AuditLog = filepath.Join(dir, "audit.log") }).nodes[0]
		for _, move := range [][2]string{{dir, dir + ".away"}, {dir + ".away", dir}} {
			if err := os.Rename(move[0], move[1]); err != nil {
				t.Fatal(err)
			}
			n.Reload()
			notes := strings.Join(n.Status(t.Context()).Notes, "\n")
			if strings.Contains(notes, "old audit log") != (move[1] != dir) {
				t.Errorf("with the folder at %s: %q", move[1], notes)
			}
		}
	})
}

// TestEveryNodeNamesTheNodeWithAWarning breaks the audit log and the htpasswd file of n1.
func TestEveryNodeNamesTheNodeWithAWarning(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		htpasswd := filepath.Join(dir, "htpasswd")
		if err := os.WriteFile(htpasswd, []byte("ann:$2y$04$"+strings.Repeat("a", 53)+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		c := newCluster(t, 2, steady, func(cfg *Config) {
			if cfg.Name == "n1" {
				cfg.AuditLog, cfg.Htpasswd = filepath.Join(dir, "audit.log"), htpasswd
			}
		})
		for _, step := range []struct {
			from, to string
			want     []string
		}{{dir, dir + ".away", []string{"node-accounts at n1", "audit-log at n1"}}, {dir + ".away", dir, nil}} {
			if err := os.Rename(step.from, step.to); err != nil {
				t.Fatal(err)
			}
			c.nodes[1].Reload()
			for i, prefix := range []string{"n1: ", ""} {
				c.await("each warning once", func() error {
					s := c.nodes[i].statusForClient(t.Context(), false)
					var got []string
					for _, w := range s.Warnings {
						if strings.Contains(w.Message, dir) && slices.Contains(s.Notes, prefix+w.Message) {
							got = append(got, w.Code+" at "+w.Node)
						}
					}
					if !slices.Equal(got, step.want) || len(s.Notes) != len(s.Warnings) {
						return fmt.Errorf("n%d has the warnings %+v and the notes %q", i, s.Warnings, s.Notes)
					}
					return nil
				})
			}
		}
	})
}
