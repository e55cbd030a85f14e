package metadata

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// FeatureLevel is the highest feature level that this version supports.
const FeatureLevel = state.FeatureLevel

// LevelWaiting is the feature level of the settings that make images wait.
const LevelWaiting = state.LevelWaiting

// MinLevel is the feature level of the previous minor version. The data of a lower level opens and is served, but only
// the members may change until all have announced MinLevel. So no other package needs to know a lower level.
const MinLevel = 12

// maxNamedMembers limits the members that an error message names.
const maxNamedMembers = 10

// Level returns the lowest feature level among the members, or FeatureLevel while they are unknown.
func (c *Catalog) Level() uint32 { return cmp.Or(c.state.Level(), FeatureLevel) }

// CheckUpgraded returns ErrUnavailable while the local replica lists members below MinLevel.
func (c *Catalog) CheckUpgraded() error {
	minLevel := cmp.Or(c.cfg.MinLevel, MinLevel)
	if c.Level() >= minLevel {
		return nil
	}
	return oci.ErrUnavailable.Because("the mesh is read-only until its upgrade is finished: start %s with this version, "+
		"or run flotilla remove for a member that is gone", c.nameMembersBelow(minLevel))
}

// checkFeatureLevel returns an error if the levels of the members do not allow cmd.
func (c *Catalog) checkFeatureLevel(cmd *wire.Command) error {
	if !isAllowedDuringUpgrade(cmd) {
		if err := c.CheckUpgraded(); err != nil {
			return err
		}
	}

	return c.CheckLevel(state.Needs(cmd), "this operation")
}

// CheckLevel returns ErrUnsupported while the local replica lists members below the level that a feature needs.
func (c *Catalog) CheckLevel(level uint32, feature string) error {
	if c.Level() >= level {
		return nil
	}
	return oci.ErrUnsupported.Because("%s needs feature level %d on every member: upgrade %s, "+
		"or restart without --feature-level", feature, level, c.nameMembersBelow(level))
}

// confirmFeatureLevel is checkFeatureLevel for the node that sends cmd, because a leader of the previous version could
// misread an operation that it does not know.
func (c *Catalog) confirmFeatureLevel(ctx context.Context, cmd *wire.Command) error {
	if c.checkFeatureLevel(cmd) == nil {
		return nil
	}

	// The last member may just have been upgraded. Without a leader the refusal stands, and names whom to start.
	_ = c.Sync(ctx)
	return c.checkFeatureLevel(cmd)
}

// isAllowedDuringUpgrade reports whether cmd announces or removes a member, or only advances the log time.
func isAllowedDuringUpgrade(cmd *wire.Command) bool {
	return cmd.GetMember() != nil || proto.Equal(cmd.GetExpire(), &wire.Expire{})
}

func (c *Catalog) nameMembersBelow(level uint32) string {
	var names []string
	for _, m := range c.state.Members() {
		if m.Level < level {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)

	if more := len(names) - maxNamedMembers; more > 0 {
		names = append(names[:maxNamedMembers], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}
