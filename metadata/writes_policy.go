package metadata

import (
	"context"
	"fmt"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// SetReplicas sets the number of copies of each blob. Once nodes learn of it, they create missing
// copies and may evict surplus ones.
func (c *Catalog) SetReplicas(ctx context.Context, actor string, n int) error {
	if err := CheckReplicaCount(n); err != nil {
		return fmt.Errorf("set the number of copies: %w", err)
	}
	return wrapWrite("set the number of copies", c.writePlacement(ctx, actor, ClusterChange{Replicas: &n}))
}

// SetSurviveZone sets Cluster.SurviveZone. It returns ErrDenied if blobs cannot have copies in two
// zones. The goal is no longer the default then, even if it has the same value.
func (c *Catalog) SetSurviveZone(ctx context.Context, actor string, on bool) error {
	return wrapWrite("set the survival goal", c.writePlacement(ctx, actor, ClusterChange{SurviveZone: &on}))
}

// SetMainZone sets Cluster.MainZone, or clears it if zone is "". The votes move afterwards. It
// returns ErrDenied if no member of the zone can lead.
func (c *Catalog) SetMainZone(ctx context.Context, actor, zone string) error {
	return wrapWrite("set the main zone", c.writePolicy(ctx, actor, &wire.Policy{MainZone: &zone}))
}

// writePlacement commits the one field of cc, together with its effect on a default goal.
func (c *Catalog) writePlacement(ctx context.Context, actor string, cc ClusterChange) error {
	if err := c.Sync(ctx); err != nil {
		return err
	}
	cc, marker, err := c.planGoalMarker(cc)
	if err != nil {
		return err
	}

	if len(marker) == 0 {
		return c.writePolicy(ctx, actor, cc.toPolicies()[0])
	}
	_, err = c.write(ctx, newClusterCommand(actor, cc, marker))
	return err
}

func (c *Catalog) writePolicy(ctx context.Context, actor string, op *wire.Policy) error {
	_, err := c.write(ctx, &wire.Command{Actor: actor, Op: &wire.Command_Policy{Policy: op}})
	return err
}

// checkWithoutProposing takes the place of the commit in a dry run. Of the checks of the state machine it runs only
// those for the mesh's settings, because the callers of other operations have made them already.
func (c *Catalog) checkWithoutProposing(ctx context.Context, cmd *wire.Command) error {
	policies := listPolicies(cmd)
	isOfMember := cmd.GetMember() != nil || cmd.GetStanding() != nil
	if len(policies) == 0 && cmd.GetSites() == nil && !isOfMember { // other callers would take their data for stored
		return oci.ErrUnsupported.Because("this change has no dry run")
	}
	if err := c.Sync(ctx); err != nil {
		return err
	}
	return c.state.CheckPolicies(policies)
}

// listPolicies returns the changes that cmd makes to the fields of Cluster.
func listPolicies(cmd *wire.Command) []*wire.Policy {
	if op := cmd.GetPolicy(); op != nil {
		return []*wire.Policy{op}
	}
	return cmd.GetSettings().GetPolicies()
}
