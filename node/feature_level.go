package node

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// The level of a mesh is the lowest that a member announces, and nothing of a higher level is
// stored. So a node that announces less than it supports keeps the metadata readable for the version
// of that level, and the operator can go back to it. The hold is a setting of the node rather than
// of the mesh, because the version that is being left could not store such a setting.

// minLevel returns the lowest feature level at which the node accepts changes.
func (c Config) minLevel() int { return cmp.Or(c.testMinLevel, metadata.MinLevel) }

// holdsLevel reports whether Config.FeatureLevel is below the level that this version supports.
func (c Config) holdsLevel() bool {
	return c.FeatureLevel > 0 && c.FeatureLevel < metadata.FeatureLevel
}

// announcedLevel returns the feature level that the node announces to the mesh.
func (c Config) announcedLevel() uint32 {
	if c.holdsLevel() {
		return uint32(c.FeatureLevel)
	}
	return metadata.FeatureLevel
}

// checkLevelHold returns an error if all members are above the level that --feature-level holds this node at.
// The level of a mesh never falls, so an outdated list of members causes no false refusal.
func (c Config) checkLevelHold(members []metadata.Member) error {
	if !c.holdsLevel() || len(members) == 0 || slices.ContainsFunc(members, func(m metadata.Member) bool { return m.Level <= c.announcedLevel() }) {
		return nil
	}
	return c.levelHoldError()
}

// explainLevelRefusal replaces the error by which the mesh rejects this node's feature level, if
// --feature-level is the cause; the original would wrongly advise an upgrade. That error has no code of its
// own, so it is recognized by its released text.
func (c Config) explainLevelRefusal(err error) error {
	if c.holdsLevel() && errors.Is(err, oci.ErrDenied) && strings.Contains(err.Error(), "every member runs a later version") {
		return c.levelHoldError()
	}
	return err
}

func (c Config) levelHoldError() error {
	return fmt.Errorf("%w: --feature-level %d: the mesh already uses a higher level, and may have stored what the version of that level cannot read; remove the setting", ErrConfig, c.FeatureLevel)
}

// levelHoldWarnings returns a warning that names the members whose --feature-level keeps the mesh at a lower
// level, and says how to lift that limit.
func levelHoldWarnings(s admin.Status) []string {
	var names []string
	level := uint32(0)
	for _, m := range s.Members {
		if m.LevelHeld {
			names = append(names, m.Name)
			if level == 0 || m.Level < level {
				level = m.Level
			}
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the feature level is held at %d by %s, so the upgrade can be undone and newer features are off; to release it, restart each of them without --feature-level (FLOTILLA_FEATURE_LEVEL)",
		level, health.AbbreviateNames(names))}
}
