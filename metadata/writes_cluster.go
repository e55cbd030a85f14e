package metadata

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// ClusterChange changes the fields of Cluster that have the same names. A nil field is unchanged.
type ClusterChange struct {
	Replicas      *int
	SurviveZone   *bool
	MainZone      *string
	UntaggedAfter *time.Duration
}

// toPolicies returns one operation for each field that is set. SurviveZone needs two copies, so it is
// disabled before the number of copies changes, and enabled afterwards.
func (cc ClusterChange) toPolicies() (ops []*wire.Policy) {
	if cc.SurviveZone != nil && !*cc.SurviveZone {
		ops = append(ops, &wire.Policy{SurviveZone: cc.SurviveZone})
	}
	if cc.Replicas != nil {
		ops = append(ops, &wire.Policy{Replicas: new(int64(*cc.Replicas))})
	}
	if cc.SurviveZone != nil && *cc.SurviveZone {
		ops = append(ops, &wire.Policy{SurviveZone: cc.SurviveZone})
	}
	if cc.MainZone != nil {
		ops = append(ops, &wire.Policy{MainZone: cc.MainZone})
	}
	if cc.UntaggedAfter != nil {
		ops = append(ops, &wire.Policy{UntaggedAfter: int64(*cc.UntaggedAfter)})
	}
	return ops
}

// CheckClusterChange returns the error with which ChangeWithCluster would refuse cc, judging by the
// local replica. The errors are those of SetReplicas, SetSurviveZone, SetMainZone and SetPolicy.
func (c *Catalog) CheckClusterChange(cc ClusterChange) error {
	if cc.Replicas != nil {
		if err := CheckReplicaCount(*cc.Replicas); err != nil {
			return err
		}
	}
	if cc.UntaggedAfter != nil {
		if err := c.checkRetention(*cc.UntaggedAfter); err != nil {
			return err
		}
	}

	cc, _, err := c.planGoalMarker(cc)
	if err != nil {
		return err
	}
	return c.state.CheckPolicies(cc.toPolicies())
}

// ChangeWithCluster is Change, and applies cc in the same transaction.
func (c *Catalog) ChangeWithCluster(ctx context.Context, actor string, cc ClusterChange, changes ...Change) (everywhere bool, err error) {
	if err = c.CheckClusterChange(cc); err == nil && len(changes) > 0 {
		err = state.CheckChanges(toWireSettings(changes))
	}
	if err != nil {
		return false, fmt.Errorf("change settings: %w", err)
	}

	cc, marker, err := c.planGoalMarker(cc)
	if err != nil {
		return false, fmt.Errorf("change settings: %w", err)
	}
	return c.writeAndAwaitMembers(ctx, "change settings", newClusterCommand(actor, cc, slices.Concat(changes, marker)))
}

func newClusterCommand(actor string, cc ClusterChange, changes []Change) *wire.Command {
	op := &wire.Settings{Changes: toWireSettings(changes), Policies: cc.toPolicies()}
	return &wire.Command{Actor: actor, Op: &wire.Command_Settings{Settings: op}}
}

// CheckReplicaCount returns an error unless a mesh can keep n copies of each blob.
func CheckReplicaCount(n int) error {
	if n < 1 || n > state.MaxReplicas {
		return oci.ErrUnsupported.Because("the number of copies must be from 1 to %d", state.MaxReplicas)
	}
	return nil
}

func (c *Catalog) checkRetention(d time.Duration) error {
	return CheckRetention(d, c.cfg.Timing.LinkAge)
}

// CheckRetention returns an error unless untagged manifests can be kept for d. linkAge is
// Timing.LinkAge, or 0 for its default.
func CheckRetention(d, linkAge time.Duration) error {
	if least := cmp.Or(linkAge, DefaultLinkAge); d != 0 && d < least {
		return oci.ErrUnsupported.Because("manifests without a tag are kept for %v at least", least)
	}
	return nil
}

// DefaultLinkAge is the default of Timing.LinkAge.
const DefaultLinkAge = state.LinkAge

// LinkAge returns Timing.LinkAge, the day of all periods of housekeeping.
func (c *Catalog) LinkAge() time.Duration { return c.cfg.Timing.LinkAge }
