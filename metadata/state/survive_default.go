package state

import (
	"bytes"
	"fmt"
	"slices"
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

func isDefaultGoalKey(key []byte) bool { return bytes.Equal(key, settingKey(DefaultGoalKey)) }

// restoredGoal is what a backupRewriter knows of the survival goal. The goal stays the default only if it is so
// in both the mesh and the backup. A backup without DefaultGoalKey thus keeps its goal.
type restoredGoal struct {
	meshMarker []byte // the mesh's value of DefaultGoalKey, or nil

	// choose sets these fields. The record of the cluster precedes all settings.
	wasDefault   bool // in the mesh
	backup       Cluster
	survivesZone bool
}

// choose returns Cluster.SurviveZone of the restored mesh.
func (g *restoredGoal) choose(mesh, backup Cluster) bool {
	g.wasDefault = IsDefaultGoal(mesh, g.meshMarker)
	g.backup = backup
	g.survivesZone = (mesh.SurviveZone && !g.wasDefault) || (backup.SurviveZone && mesh.Replicas >= 2)
	return g.survivesZone
}

// takeDefaultGoal moves the mesh's DefaultGoalKey out of the records that are still to be written.
func (r *backupRewriter) takeDefaultGoal() error {
	i := slices.IndexFunc(r.meshRecords, func(record keyValue) bool { return isDefaultGoalKey(record.key) })
	if i < 0 {
		return nil
	}

	marker, err := decodeSetting(r.meshRecords[i].value)
	r.goal.meshMarker = marker.value
	r.meshRecords = slices.Delete(r.meshRecords, i, i+1)
	return err
}

// restoreDefaultGoal writes the backup's DefaultGoalKey, unless either side has stated a goal.
func (r *backupRewriter) restoreDefaultGoal(key, value []byte) error {
	marker, err := decodeSetting(value)
	if err != nil || !r.goal.wasDefault || !IsDefaultGoal(r.goal.backup, marker.value) {
		return err
	}

	marker.value = EncodeDefaultGoal(r.goal.survivesZone)
	return r.writeSetting(key, marker.encode())
}
