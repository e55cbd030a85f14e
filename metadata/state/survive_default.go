package state

import (
	"bytes"
	"fmt"
)

// DefaultGoalKey is the key of the setting that exists until the operator states a survival goal. Meanwhile,
// the leader chooses Cluster.SurviveZone. The value is the leader's last choice, so that a goal that was stated
// through a version without this setting is recognised too.
const DefaultGoalKey = "!survive-default"

// EncodeDefaultGoal returns the value of DefaultGoalKey for the choice survivesZone.
func EncodeDefaultGoal(survivesZone bool) []byte {
	return fmt.Appendf(nil, `{"zone":%t}`, survivesZone)
}

// IsDefaultGoal reports whether the goal of c is the default. value is that of DefaultGoalKey, or nil.
func IsDefaultGoal(c Cluster, value []byte) bool {
	return bytes.Equal(value, EncodeDefaultGoal(c.SurviveZone))
}
