package metadata

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// SetReplicas sets the number of copies of each blob. Once nodes learn of it, they create missing
// copies and may evict surplus ones. It returns ErrUnsupported while a member below level 6 remains.
func (c *Catalog) SetReplicas(ctx context.Context, actor string, n int) error {
	if err := CheckReplicaCount(n); err != nil {
		return fmt.Errorf("set the number of copies: %w", err)
	}
	copies := int64(n)
	return wrapWrite("set the number of copies", c.writePolicy(ctx, actor, &wire.Policy{Replicas: &copies}))
}

// SetSurviveZone sets Cluster.SurviveZone. It returns ErrDenied if blobs cannot have copies in two
// zones, and ErrUnsupported while a member below level 7 remains.
func (c *Catalog) SetSurviveZone(ctx context.Context, actor string, on bool) error {
	return wrapWrite("set the survival goal", c.writePolicy(ctx, actor, &wire.Policy{SurviveZone: &on}))
}

// SetMainZone sets Cluster.MainZone, or clears it if zone is "". The votes move afterwards. It
// returns ErrDenied if no member of the zone can lead, and ErrUnsupported while a member below level
// 7 remains.
func (c *Catalog) SetMainZone(ctx context.Context, actor, zone string) error {
	return wrapWrite("set the main zone", c.writePolicy(ctx, actor, &wire.Policy{MainZone: &zone}))
}

// writePolicy commits op. It checks the feature level before forwarding op, because a leader of an older
// version would misread an op with an unknown field as a change of the retention period.
func (c *Catalog) writePolicy(ctx context.Context, actor string, op *wire.Policy) error {
	cmd := &wire.Command{Actor: actor, Op: &wire.Command_Policy{Policy: op}}
	if c.checkFeatureLevel(cmd) != nil {
		if err := c.Sync(ctx); err != nil { // the last member may just have been upgraded
			return err
		}
		if err := c.checkFeatureLevel(cmd); err != nil {
			return err
		}
	}
	_, err := c.write(ctx, cmd)
	return err
}

// maxNamedMembers limits the members that an error message names.
const maxNamedMembers = 10

// checkFeatureLevel returns ErrUnsupported if some members are below the level that cmd needs.
func (c *Catalog) checkFeatureLevel(cmd *wire.Command) error {
	need := state.Needs(cmd)
	if have := c.state.Level(); have == 0 || have >= need { // level 0 means no members yet
		return nil
	}
	var names []string
	for _, m := range c.state.Members() {
		if m.Level < need {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	if more := len(names) - maxNamedMembers; more > 0 {
		names = append(names[:maxNamedMembers], fmt.Sprintf("and %d more", more))
	}
	return oci.ErrUnsupported.Because("not every member of the mesh runs a version that knows this operation yet: it needs %s; upgrade %s, or restart without --feature-level", oci.DescribeLevel(need), strings.Join(names, ", "))
}

// checkWithoutProposing takes the place of the commit in a dry run. Of the checks of the state machine it runs only
// those for the mesh's settings, because the callers of other operations have made them already.
func (c *Catalog) checkWithoutProposing(ctx context.Context, cmd *wire.Command) error {
	if cmd.GetPolicy() == nil && cmd.GetSites() == nil && cmd.GetMember() == nil { // other callers would take their data for stored
		return oci.ErrUnsupported.Because("this change has no dry run")
	}
	if err := c.Sync(ctx); err != nil {
		return err
	}
	if err := c.checkFeatureLevel(cmd); err != nil || cmd.GetPolicy() == nil {
		return err
	}
	return c.state.CheckPolicies([]*wire.Policy{cmd.GetPolicy()})
}
