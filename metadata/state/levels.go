package state

import (
	"slices"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// FeatureLevel is the highest feature level that this version supports. Each member announces its
// level, and the log contains only operations of the lowest level among the members.
const FeatureLevel = 13

// LevelHealing added the self-healing operations and the indexes that they need (rules_index.go).
const LevelHealing = 2

// LevelSettings added settings and immutable tags.
const LevelSettings = 3

// LevelNamedBy added deadlines on commands (rules_deadline.go). Below this level every member
// ignores the deadline field, so it is always safe to propose.
const LevelNamedBy = 4

// LevelOptional added references to optional blobs, and members that never vote.
const LevelOptional = 5

// LevelHistory added the history and tag stamps (rules_history.go). They have no operation of their
// own; below this level they are not stored. It also added changing the number of copies, and the
// deadline fence.
const LevelHistory = 6

// LevelZones added the survival goal, the main zone and the members' failure domains
// (rules_policy.go), the conditional move of a tag, and the kinds of links (rules_link_kind.go).
const LevelZones = 7

// LevelLifecycle added the days of last pulls (rules_pulls.go), deletions that can be undone
// (rules_undelete.go), tags that keep their age when they are copied, and the audit trail (rules_audit.go).
const LevelLifecycle = 8

// LevelRecall added the earlier images of a tag.
const LevelRecall = 9

// LevelKeyless added signers that are identities. They are settings, and have no operation of their own.
const LevelKeyless = 10

// LevelBucket added the marks of blobs that are saved in a bucket (rules_bucket.go).
const LevelBucket = 11

// LevelBucketFaults added the faults of saved objects, and marks for the blobs that only a manifest references.
const LevelBucketFaults = 12

// LevelWaiting added settings that make images wait: for a minimum age, for an unmetered link, and for the budget of a
// month. They have no operation of their own, but an older member would ignore them. From this level on, the
// peer port also speaks HTTP/2.
const LevelWaiting = 13

// Needs returns the feature level that every member must have before cmd is proposed. A member stops
// when it meets an operation that it does not know.
func Needs(cmd *wire.Command) uint32 {
	switch op := cmd.Op.(type) {
	case *wire.Command_Standing:
		if op.Standing.Domain != nil { // an older member would store a different record
			return LevelZones
		}
		if op.Standing.NoVote != nil { // an older member would store a different record
			return LevelOptional
		}
		return LevelHealing
	case *wire.Command_Policy:
		if op.Policy.SurviveZone != nil || op.Policy.MainZone != nil { // an older member would turn off retention instead
			return LevelZones
		}
		if op.Policy.Replicas != nil { // an older member would turn off retention instead
			return LevelHistory
		}
		return LevelHealing
	case *wire.Command_Expire:
		if op.Expire.Settings != nil { // an older member would not compare them, and would keep attachment tags
			return LevelZones
		}
		if op.Expire.Fence != 0 { // an older member would accept commands that the others reject
			return LevelHistory
		}
		return LevelHealing
	case *wire.Command_Lost, *wire.Command_Recover:
		return LevelHealing
	case *wire.Command_Settings:
		if len(op.Settings.Policies) > 0 { // an older member would apply only the changes
			return LevelZones
		}
		return LevelSettings
	case *wire.Command_Pulls, *wire.Command_Undelete, *wire.Command_Forget, *wire.Command_AuditOnly:
		return LevelLifecycle
	case *wire.Command_Tags:
		usesStack := func(t *wire.TagTarget) bool { return t.MovesFrom != "" || len(t.Stack) > 0 }
		if slices.ContainsFunc(op.Tags.Targets, usesStack) { // an older member would just set the tag
			return LevelRecall
		}
		if slices.ContainsFunc(op.Tags.Targets, func(t *wire.TagTarget) bool { return t.Set != 0 }) { // an older member would set the tag
			return LevelLifecycle
		}
		return LevelZones
	case *wire.Command_Deletion, *wire.Command_Sites:
		return LevelZones
	case *wire.Command_Promote, *wire.Command_Cursor:
		return LevelZones
	case *wire.Command_BucketSave, *wire.Command_BucketLoss:
		return LevelBucket
	case *wire.Command_BucketFaults:
		return LevelBucketFaults
	case *wire.Command_Amend:
		return LevelOptional
	case *wire.Command_Manifest:
		if op.Manifest.MovesFrom != "" { // an older member would move the tag without comparing
			return LevelZones
		}
		if len(op.Manifest.ImmutableTags) > 0 { // an older member would move the tag
			return LevelSettings
		}
	case *wire.Command_Unmanifest:
		if op.Unmanifest.Tags != nil { // an older member would delete without comparing the tags
			return LevelSettings
		}
	}
	return 1
}
