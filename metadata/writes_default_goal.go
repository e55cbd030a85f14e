package metadata

import (
	"context"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// DefaultGoalSetting returns the setting with which Found leaves the survival goal of a new mesh to
// SetDefaultGoal.
func DefaultGoalSetting() Change {
	return Change{Key: state.DefaultGoalKey, Value: state.EncodeDefaultGoal(false)}
}

// IsGoalDefault reports whether no operator has stated Cluster.SurviveZone, judging by the local replica. It is
// false for a mesh that was founded without DefaultGoalSetting.
func (c *Catalog) IsGoalDefault() (bool, error) {
	marker, err := c.readGoalMarker()
	return state.IsDefaultGoal(c.Cluster(), marker.Value), err
}

// SetDefaultGoal sets Cluster.SurviveZone, unless an operator has stated it. It returns ErrConflict if one does
// so meanwhile.
func (c *Catalog) SetDefaultGoal(ctx context.Context, survivesZone bool) error {
	marker, err := c.readGoalMarker()
	if err != nil || !state.IsDefaultGoal(c.Cluster(), marker.Value) {
		return err
	}

	// A refusal may last as long as an outage, and the caller's attempts must not fill the log meanwhile.
	cc := ClusterChange{SurviveZone: &survivesZone}
	if err := c.state.CheckPolicies(cc.toPolicies()); err != nil {
		return err
	}

	_, err = c.write(ctx, newClusterCommand("", cc, []Change{updateGoalMarker(marker, survivesZone)}))
	return wrapWrite("set the default survival goal", err)
}

// planGoalMarker returns what cc does to a default goal: stating the goal ends the default, and a single copy
// lowers it. marker is the change of state.DefaultGoalKey that must be committed with planned, if there is one.
func (c *Catalog) planGoalMarker(cc ClusterChange) (planned ClusterChange, marker []Change, err error) {
	stored, err := c.readGoalMarker()
	isSingleCopy := cc.Replicas != nil && *cc.Replicas < 2

	switch {
	case stored.Value == nil:
	case cc.SurviveZone != nil:
		marker = []Change{{Key: state.DefaultGoalKey}}
	case isSingleCopy && state.IsDefaultGoal(c.Cluster(), stored.Value):
		cc.SurviveZone = new(false)
		marker = []Change{updateGoalMarker(stored, false)}
	}
	return cc, marker, err
}

// readGoalMarker returns the setting state.DefaultGoalKey, or the zero value.
func (c *Catalog) readGoalMarker() (Setting, error) {
	found, err := c.Settings(state.DefaultGoalKey)
	if len(found) == 0 {
		return Setting{}, err
	}
	return found[0], err
}

// updateGoalMarker returns a change that fails if the goal was stated after stored was read.
func updateGoalMarker(stored Setting, survivesZone bool) Change {
	return Change{Key: state.DefaultGoalKey, Value: state.EncodeDefaultGoal(survivesZone), If: &stored.Revision}
}
