package node

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestIgnoredSettings: a node that joins warns of each setting that the mesh decides, where it
// was set to something else.
func TestIgnoredSettings(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var log logRecord
		c := newCluster(t, 1, func(cfg *Config) { cfg.Replicas = 2 })
		c.add(func(cfg *Config) {
			cfg.Replicas, cfg.AllowSparse, cfg.Log = 5, true, slog.New(slog.NewTextHandler(&log, nil))
		})
		c.await("both warnings", func() error {
			if len(log.with("level=WARN", "--replicas 5 has no effect", "2 copies")) != 1 || len(log.with("level=WARN", "--allow-sparse has no effect")) != 1 {
				return errors.New("there are others")
			}
			return nil
		})
		if lines := ignoredFlagWarnings(Defaults(), c.nodes[0].catalog.Cluster()); len(lines) != 0 {
			t.Errorf("the default is no setting: %q", lines)
		}
		outside := Defaults()
		outside.Zone = "outside"
		if lines := ignoredFlagWarnings(outside, c.nodes[0].catalog.Cluster()); len(lines) != 1 || !strings.Contains(lines[0], "--zone outside") {
			t.Errorf("a zone with the name of what comes from upstreams: %q", lines)
		}
	})
}

// TestPinOfNothing: a pin that no image matches is taken, with a warning.
func TestPinOfNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.push(0, "app/web", "v1", newImage(1000))
		for _, row := range []struct {
			pin   Pin
			warns bool
		}{
			{Pin{Zone: "default", Repo: "app/*"}, false},
			{Pin{Zone: "default", Repo: "app/*", Tag: "v*"}, false},
			{Pin{Zone: "default", Repo: "app/*", Tag: "w*"}, true},
			{Pin{Zone: "default", Repo: "zzz/**"}, true},
		} {
			if warnings := strings.Join(c.pin(0, row.pin), "\n"); strings.Contains(warnings, "no image matches") != row.warns {
				t.Errorf("%v: %q", row.pin, warnings)
			}
		}
	})
}

// TestChangeCopies: the number of copies changes for a mesh that runs, and the nodes make what
// is missing.
func TestChangeCopies(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas = 1 })
		img := newImage(10 << 10)
		c.push(0, "app", "v1", img)
		if n := len(c.holders(img.layer(), c.others())); n > 2 {
			t.Fatalf("%d copies, want that of the owner, and perhaps that of the node that got the push", n)
		}
		c.operate(1, http.StatusBadRequest, http.MethodPut, "settings/copies?value=16")
		c.operate(1, http.StatusAccepted, http.MethodPut, "settings/copies?value=3")
		c.await("three copies", func() error {
			if n := len(c.holders(img.layer(), c.others())); n != 3 {
				return fmt.Errorf("%d copies", n)
			}
			if n := c.nodes[2].Status(t.Context()).Cluster.Replicas; n != 3 {
				return fmt.Errorf("the status says %d", n)
			}
			return nil
		})
	})
}

func TestZoneSpellingWarnings(t *testing.T) {
	t.Parallel()
	lines := zoneSpellingWarnings([]metadata.Member{{Zone: "berlin"}, {Zone: "paris"}, {Zone: "Berlin"}, {Zone: "paris"}})
	if len(lines) != 1 || !strings.Contains(lines[0], "Berlin and berlin") {
		t.Errorf("warnings %q", lines)
	}
}
