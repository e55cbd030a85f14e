package node

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestHeadlineOfReadOnlyMember(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		card := t.TempDir()
		mount(t, card, 256<<20)
		c := newCluster(t, 2, steady)
		c.add(steady, func(cfg *Config) { cfg.Data = filepath.Join(card, "data") })
		c.awaitVoters(3)
		c.exchangeImages("app", 0, 1, 2)
		c.nodes[2].Stop()
		if err := unix.Mount("", card, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
			t.Fatal(err)
		}
		c.restart(2)
		c.await("n2 is behind", func() error {
			if !c.nodes[0].Status(t.Context()).Members[2].Behind {
				return errors.New("it is not")
			}
			return nil
		})
		s := c.awaitHeadline(0, "n2: ")
		if _, blamesLink := findWarning(s, "link-broken"); blamesLink || !strings.Contains(s.Health, "read-only") || s.Notes[0] != s.Health {
			t.Errorf("health %q, notes %q", s.Health, s.Notes)
		}
	})
}
