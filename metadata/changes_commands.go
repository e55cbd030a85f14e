package metadata

import (
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Action says what a LoggedChange does.
type Action string

// The values of Action.
const (
	ActionPush       Action = "push"
	ActionMove       Action = "move"
	ActionPromote    Action = "promotion"
	ActionUndelete   Action = "undelete"
	ActionDelete     Action = "deletion"
	ActionDeleteBlob Action = "blob deletion"
	// ActionConfigure changes settings or sites. It also stands for an operation of a newer version.
	ActionConfigure Action = "change"
)

// LoggedChange is what a command does to one tag, manifest or blob, or to the settings.
type LoggedChange struct {
	Action  Action
	Time    time.Time // when it was proposed
	Account string    // "" if it is anonymous or unknown

	// Repo and either Tag or Digest say what has changed, unless Action is ActionConfigure. A tag that is set has both.
	Repo, Tag, Digest string
	children          []string // of a pushed index

	// Audit is nil for a change that the audit trail omits.
	Audit *AuditEntry
	// Edits have no Before. Their values may contain secrets. They are the present ones if the log lacks the change.
	Edits []Edit

	index     uint64 // of its log entry
	isCurrent bool   // the state still has the tag or manifest that it has set
}

// listEffects returns what cmd does to images, settings and sites.
func listEffects(cmd *wire.Command) (effects []LoggedChange) {
	base := LoggedChange{Action: ActionConfigure, Time: time.Unix(0, cmd.Now).UTC(), Account: cmd.Actor}
	add := func(action Action, repo, tag, digest string) {
		effect := base
		effect.Action = action
		effect.Repo = repo
		effect.Tag = tag
		effect.Digest = digest
		effects = append(effects, effect)
	}

	switch op := cmd.Op.(type) {
	case *wire.Command_Manifest:
		base.children = op.Manifest.Children
		for _, tag := range op.Manifest.Tags {
			add(ActionPush, op.Manifest.Repo, tag, op.Manifest.Digest)
		}
		if len(effects) == 0 {
			add(ActionPush, op.Manifest.Repo, "", op.Manifest.Digest)
		}
	case *wire.Command_Tags:
		for _, target := range op.Tags.Targets {
			if len(target.Stack) == 0 {
				add(ActionMove, target.Repo, target.Tag, target.Digest)
			}
		}
	case *wire.Command_Promote:
		for _, m := range op.Promote.Manifests {
			for _, tag := range m.Tags {
				add(ActionPromote, op.Promote.To, tag.Name, m.Digest)
			}
		}
		if len(effects) == 0 {
			for _, m := range op.Promote.Manifests {
				add(ActionPromote, op.Promote.To, "", m.Digest)
			}
		}
	case *wire.Command_Undelete:
		for _, d := range slices.Concat(op.Undelete.Blobs, op.Undelete.Manifests) {
			add(ActionUndelete, op.Undelete.Repo, "", d)
		}
		for _, t := range op.Undelete.Tags {
			add(ActionUndelete, op.Undelete.Repo, t.Tag, t.Digest)
		}
	case *wire.Command_Untag:
		add(ActionDelete, op.Untag.Repo, op.Untag.Tag, "")
	case *wire.Command_Unmanifest:
		add(ActionDelete, op.Unmanifest.Repo, "", op.Unmanifest.Digest)
	case *wire.Command_Deletion:
		for _, deletion := range op.Deletion.Repos {
			for _, t := range deletion.Tags {
				add(ActionDelete, deletion.Repo, t.Tag, "")
			}
			for _, d := range deletion.Manifests {
				add(ActionDelete, deletion.Repo, "", d)
			}
		}
	case *wire.Command_Unlink:
		if !op.Unlink.UnlessPermanent { // otherwise it releases a cached copy
			add(ActionDeleteBlob, op.Unlink.Repo, "", op.Unlink.Digest)
		}

	// These change no image and no setting. An uploaded blob belongs to no image until its manifest follows.
	case *wire.Command_Link, *wire.Command_Member, *wire.Command_Standing, *wire.Command_Recover, *wire.Command_AuditOnly,
		*wire.Command_Expire, *wire.Command_Forget, *wire.Command_Lost, *wire.Command_Amend, *wire.Command_Cursor,
		*wire.Command_Pulls, *wire.Command_BucketSave, *wire.Command_BucketLoss, *wire.Command_BucketFaults:

	default:
		return []LoggedChange{addSettings(base, cmd)}
	}
	return effects
}

// addSettings returns change with the audit entry of cmd, and with what cmd writes to settings and sites.
func addSettings(change LoggedChange, cmd *wire.Command) LoggedChange {
	if e := cmd.Audit; e != nil {
		change.Account = e.Account
		change.Audit = &AuditEntry{Account: e.Account, Operation: e.Operation, Details: e.Details}
	}

	for _, c := range cmd.GetSettings().GetChanges() {
		change.Edits = append(change.Edits, Edit{Key: c.Key, After: c.Value})
	}
	for _, c := range cmd.GetSites().GetChanges() {
		change.Edits = append(change.Edits, Edit{Key: c.Key, After: c.Value})
	}
	if len(listPolicies(cmd)) > 0 {
		change.Edits = append(change.Edits, Edit{Key: clusterEditKey})
	}
	return change
}

// imageName has either a tag or a digest.
type imageName struct{ repo, tag, digest string }

// name returns the tag that c changes, or else its digest.
func (c LoggedChange) name() imageName {
	if c.Tag != "" {
		return imageName{repo: c.Repo, tag: c.Tag}
	}
	return imageName{repo: c.Repo, digest: c.Digest}
}

// keepNewestStates takes changes from the newest to the oldest. It keeps those of settings, and the newest of each tag and
// digest. It omits a manifest without a tag if a later change sets a tag on it, or on its index. Only a deletion replaces a
// deletion, because any other change may have been rejected.
func keepNewestStates(changes []LoggedChange) (kept []LoggedChange) {
	isSettled := map[imageName]bool{}
	isDeleted := map[imageName]bool{}
	nextChange := map[imageName]int{}   // by index in changes
	nextDeletion := map[imageName]int{} // likewise

	for i, c := range changes {
		if c.Action == ActionConfigure {
			kept = append(kept, c)
			continue
		}

		manifest := imageName{repo: c.Repo, digest: c.Digest}
		own := c.name()
		for _, child := range c.children {
			isSettled[imageName{repo: c.Repo, digest: child}] = true
		}

		// The tag has gone with its manifest, unless it had moved on. It may still name an earlier one on the other side.
		if at, hasGone := nextDeletion[manifest]; hasGone && c.Tag != "" && !c.isCurrent && nextChange[own] <= at {
			tag := c.Tag
			c = changes[at]
			c.Tag = tag
			c.Digest = ""
		}
		nextChange[own] = i

		isDeletion := c.Action == ActionDelete || c.Action == ActionDeleteBlob
		if c.Action == ActionDelete {
			nextDeletion[own] = i
		}
		if isDeleted[own] || (isSettled[own] && !isDeletion) {
			continue
		}

		isDeleted[own] = isDeletion
		isSettled[own] = true
		if c.Digest != "" {
			isSettled[manifest] = true
		}
		kept = append(kept, c)
	}
	return kept
}
