package node

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestFeatureLevelHold: one held member holds the mesh and status says so. After its release, the
// hold is refused for a member and for a new node.
func TestFeatureLevelHold(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const held = metadata.FeatureLevel - 1
		c := newCluster(t, 1, atLevel(held))
		c.add(atLevel(held), func(cfg *Config) { cfg.FeatureLevel = 0 })
		c.await("the hold in the other node's status", func() error {
			if notes := c.nodes[1].Status(t.Context()).Notes; !slices.ContainsFunc(notes, func(note string) bool {
				return strings.Contains(note, "is held at") && strings.Contains(note, "by n0,")
			}) {
				return errors.New(strings.Join(notes, "; "))
			}
			return nil
		})
		if level := c.nodes[1].catalog.Level(); level != held {
			t.Errorf("the mesh has level %d, want %d", level, held)
		}

		c.nodes[0].Stop()
		c.cfgs[0].FeatureLevel = 0
		c.restart(0)
		c.await("the level to rise", func() error {
			if c.nodes[1].catalog.Level() != metadata.FeatureLevel {
				return errors.New("it is still held")
			}
			return nil
		})

		c.nodes[1].Stop()
		for _, cfg := range []Config{c.cfgs[1], c.config(2)} {
			atLevel(held)(&cfg)
			c.nodes = append(c.nodes, c.start(cfg))
			if err := c.ended(cfg.Name, c.ending(len(c.nodes)-1)); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "already uses a higher level") {
				t.Errorf("%s: %v", cfg.Name, err)
			}
		}
	})
}

func TestAnnouncedLevel(t *testing.T) {
	t.Parallel()
	for setting, want := range map[int]uint32{
		0:                         metadata.FeatureLevel,
		metadata.MinLevel:         metadata.MinLevel,
		metadata.FeatureLevel + 1: metadata.FeatureLevel,
		metadata.MinLevel - 1:     0,
		-1:                        0,
	} {
		cfg := Config{FeatureLevel: setting}
		if err := cfg.Check(); (err != nil) != (want == 0) || (err == nil && cfg.announcedLevel() != want) {
			t.Errorf("--feature-level %d: level %d, %v", setting, cfg.announcedLevel(), err)
		}
	}
}
