package metadata

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// maxChangeNames limits Changes.Names.
const maxChangeNames = 100

// Changes summarises the commands at the end of a Raft log that a user would miss. It leaves out the mesh's own
// bookkeeping, such as members that are marked as down. It includes commands that were never committed, because a
// stopped node cannot tell.
type Changes struct {
	Images   int `json:"images,omitempty"`   // pushes, moves and deletions
	Settings int `json:"settings,omitempty"` // changes of settings, accounts, blocks and sites
	// Names describes some of the changes, without repeats. Those of settings come first, because they may withdraw access.
	Names []string  `json:"names,omitempty"`
	Last  time.Time `json:"last,omitzero"` // when the newest was proposed
	// IsIncomplete says that part of the log is gone or damaged, so there may be more.
	IsIncomplete bool `json:"incomplete,omitempty"`
}

// Position identifies an entry of the Raft log.
type Position = state.Position

// IsEmpty reports whether there is certainly no change.
func (c Changes) IsEmpty() bool { return c.Images == 0 && c.Settings == 0 && !c.IsIncomplete }

// ListChanges returns the changes in this node's log that are newer than since.
func (c *Catalog) ListChanges(ctx context.Context, since Position) (Changes, error) {
	_, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return Changes{}, err
	}
	defer leave()

	snapshots, err := c.snaps.ListMeta()
	if err != nil {
		return Changes{}, wrapReadError("snapshots", err)
	}
	return changeLog{c.logs, snapshots, c.state.Last(), c.state.Level()}.readChanges(since), nil
}

// changeLog is a Raft log, with what is known of the entries that it lacks.
type changeLog struct {
	entries     raft.LogStore
	snapshots   []raftstore.SnapshotMeta
	lastCommand Position
	level       uint32 // the feature level of the state
}

// readChanges returns the changes that are newer than since. Entries are compared by term first, because another leader
// may have written its own entries at indexes below that of since.
func (l changeLog) readChanges(since Position) (found Changes) {
	first, firstErr := l.entries.FirstIndex()
	last, lastErr := l.entries.LastIndex()
	if firstErr != nil || lastErr != nil {
		return Changes{IsIncomplete: true}
	}

	// A state from a snapshot can have commands that this log never had.
	if first == 0 || last < l.lastCommand.Index {
		return Changes{IsIncomplete: since.Before(l.lastCommand)}
	}

	var images, settings []string
	for index := last; index >= first; index-- {
		var entry raft.Log
		if l.entries.GetLog(index, &entry) != nil {
			found.IsIncomplete = true
			break
		}
		if !since.Before(Position{Term: entry.Term, Index: index}) {
			break
		}

		if index == first && first > 1 && since.Before(l.boundPredecessor(entry)) {
			found.IsIncomplete = true
		}
		if entry.Type != raft.LogCommand {
			continue
		}

		cmd := new(wire.Command)
		if proto.Unmarshal(entry.Data, cmd) != nil {
			found.IsIncomplete = true
			continue
		}
		if name := nameSettingsChange(cmd, l.level); name != "" {
			settings = append(settings, name)
		} else if name := nameImageChange(cmd); name != "" {
			images = append(images, name)
		} else {
			continue
		}
		if found.Last.IsZero() {
			found.Last = time.Unix(0, cmd.Now).UTC()
		}
	}

	found.Images = len(images)
	found.Settings = len(settings)
	slices.Reverse(images)
	slices.Reverse(settings)
	for _, name := range slices.Concat(settings, images) {
		if len(found.Names) < maxChangeNames && !slices.Contains(found.Names, name) {
			found.Names = append(found.Names, name)
		}
	}
	return found
}

// boundPredecessor returns the latest position that the entry before first, which the log lacks, can have had.
func (l changeLog) boundPredecessor(first raft.Log) Position {
	for _, snapshot := range l.snapshots {
		if snapshot.Index == first.Index-1 {
			return Position{Term: snapshot.Term, Index: snapshot.Index}
		}
	}
	return Position{Term: first.Term, Index: first.Index - 1}
}

// nameSettingsChange returns "" unless cmd changes a setting, an account, a block or a site on someone's request.
func nameSettingsChange(cmd *wire.Command, level uint32) string {
	switch cmd.Op.(type) {
	case *wire.Command_Sites, *wire.Command_Policy:
	case *wire.Command_Settings:
		// Only the audit trail tells a request from bookkeeping, and earlier levels have none.
		if cmd.Audit == nil && level >= state.LevelLifecycle {
			return ""
		}
	default:
		return ""
	}

	switch {
	case cmd.Audit != nil:
		return cmd.Audit.Operation + " by " + cmd.Audit.Account
	case cmd.GetSites() != nil:
		return "change of a site"
	}
	return "change of a setting"
}

// nameImageChange returns "" for a command that changes no image. An operation that is not listed counts as a change.
func nameImageChange(cmd *wire.Command) string {
	switch op := cmd.Op.(type) {
	case *wire.Command_Manifest:
		if len(op.Manifest.Tags) == 0 {
			return "push of " + op.Manifest.Repo + "@" + op.Manifest.Digest
		}
		return "push of " + op.Manifest.Repo + ":" + strings.Join(op.Manifest.Tags, ",")
	case *wire.Command_Tags:
		var tags []string
		for _, target := range op.Tags.Targets[:min(len(op.Tags.Targets), maxChangeNames)] {
			tags = append(tags, target.Repo+":"+target.Tag)
		}
		return "move of " + strings.Join(tags, ",")
	case *wire.Command_Promote:
		return "promotion to " + op.Promote.To
	case *wire.Command_Untag:
		return "deletion of " + op.Untag.Repo + ":" + op.Untag.Tag
	case *wire.Command_Unmanifest:
		return "deletion of " + op.Unmanifest.Repo + "@" + op.Unmanifest.Digest
	case *wire.Command_Deletion:
		var repos []string
		for _, deletion := range op.Deletion.Repos[:min(len(op.Deletion.Repos), maxChangeNames)] {
			repos = append(repos, deletion.Repo)
		}
		return "deletion in " + strings.Join(repos, ",")
	case *wire.Command_Undelete:
		return "undelete in " + op.Undelete.Repo
	case *wire.Command_Unlink:
		if op.Unlink.UnlessPermanent {
			return ""
		}
		return "deletion of " + op.Unlink.Repo + "@" + op.Unlink.Digest

	// An uploaded blob belongs to no image until its manifest follows.
	case *wire.Command_Link:
		return ""
	case *wire.Command_Member, *wire.Command_Standing, *wire.Command_Recover, *wire.Command_Settings, *wire.Command_AuditOnly,
		*wire.Command_Expire, *wire.Command_Forget, *wire.Command_Lost, *wire.Command_Amend, *wire.Command_Cursor, *wire.Command_Pulls,
		*wire.Command_BucketSave, *wire.Command_BucketLoss, *wire.Command_BucketFaults:
		return ""
	}
	return "change of a newer version"
}
