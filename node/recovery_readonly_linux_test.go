package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// A node boots on a disk that takes no writes. It serves its images with a warning, names the cause,
// and asks for a restart once the disk is writable.
func TestBootOnUnwritableDisk(t *testing.T) {
	t.Parallel()
	remount := func(flags uintptr, options string) func(string) error {
		return func(dir string) error { return unix.Mount("", dir, "", unix.MS_REMOUNT|flags, options) }
	}
	useAllInodes := func(dir string) error {
		var st unix.Statfs_t
		if err := unix.Statfs(dir, &st); err != nil {
			return err
		}
		return remount(0, fmt.Sprintf("nr_inodes=%d", st.Files-st.Ffree))(dir)
	}
	for _, row := range []struct {
		name, cause string
		damage      func(dir string) error
	}{
		{"read-only", "read-only", remount(unix.MS_RDONLY, "")},
		{"without inodes", "full", useAllInodes},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				card := t.TempDir()
				mount(t, card, 256<<20)
				c := newCluster(t, 1, func(cfg *Config) { cfg.Data = filepath.Join(card, "data") })
				img := newImage(1000)
				c.push(0, "app", "v1", img)
				c.await("the marker of a complete replica", func() error {
					_, err := os.Stat(filepath.Join(card, "data", datadir.CatalogDir, "whole"))
					return err
				})
				c.nodes[0].Stop()
				if err := row.damage(card); err != nil {
					t.Fatal(err)
				}
				c.cfgs[0].AuditLog = filepath.Join(card, "audit.log")
				c.restart(0)
				c.pull(0, "app", "v1", img)
				if c.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v1", nil).header.Get("Warning") == "" {
					t.Error("a tag has no warning")
				}
				for what, text := range map[string]string{
					"a push":       fmt.Sprint(c.tryPush(0, "app", "v2", newImage(1000))),
					"readyz?write": string(c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/readyz?write", nil).body),
					"status":       c.nodes[0].Status(t.Context()).Health,
				} {
					if !strings.Contains(text, row.cause) {
						t.Errorf("%s says %q", what, text)
					}
				}

				if err := remount(0, "nr_inodes=10000")(card); err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				if err := c.nodes[0].Wait(ctx); !errors.Is(err, errWritableAgain) {
					t.Fatalf("the node ends with %v", err)
				}
				c.restart(0)
				c.push(0, "app", "v2", newImage(1000))
			})
		})
	}
}
