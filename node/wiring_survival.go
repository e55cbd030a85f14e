package node

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/survival"
)

// defaultGoalInterval limits how long a new leader takes to do what the previous one has left undone.
const defaultGoalInterval = 5 * time.Second

// survivalFeature keeps the default survival goal in step with the members.
func (n *Node) survivalFeature() feature {
	return feature{
		name: "survival",
		jobs: []job{{
			name:       "choose the default goal",
			interval:   defaultGoalInterval,
			trigger:    func() <-chan struct{} { return n.defaultGoalDue },
			leaderOnly: true,
			isUrgent:   true,
			run: func(ctx context.Context) {
				if err := survival.UpdateDefaultGoal(ctx, n.catalog); err != nil {
					n.log.Debug("cannot change the default survival goal yet", "error", err)
				}
			},
		}},
	}
}

// isGoalDefault returns ClusterStatus.IsSurviveDefault, which is also false if the settings cannot be read.
func (n *Node) isGoalDefault() bool {
	isDefault, err := n.catalog.IsGoalDefault()
	return isDefault && err == nil
}
