package metadata

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// MaxDeletedAtOnce is the most tags and manifests that DeleteAll takes.
const MaxDeletedAtOnce = state.MaxDeletedAtOnce

// SettingsMark identifies a state of all settings.
type SettingsMark = state.SettingsMark

// Relations are the ties of a manifest to the rest of its repository.
type Relations = state.Relations

// Deletion lists what DeleteAll deletes from one repository, and what that decision rests on.
type Deletion struct {
	Repo string
	// Tags must still have their digests and times.
	Tags []TagDetails
	// Manifests must have no tags but Tags, and no parents but each other.
	Manifests []digest.Digest
	// Kept are other tags, which must still have their digests.
	Kept []TagDetails
	// ImageTimes, if it has the image of one of Tags, is a time after which no tag of that image may
	// have been set.
	ImageTimes map[digest.Digest]time.Time
}

// MarkSettings catches up with the leader, and returns the mark of the settings. Whatever is read of
// the settings afterwards, also through a cache, is at least as new as the mark.
func (c *Catalog) MarkSettings(ctx context.Context) (mark SettingsMark, err error) {
	if err := c.Sync(ctx); err != nil {
		return mark, err
	}
	var index uint64
	if err := c.ViewTags(func(v *TagView) (err error) {
		index = v.Index
		mark, err = v.SettingsMark()
		return err
	}); err != nil {
		return mark, err
	}
	return mark, wrapReadError("settings", c.state.WaitApplied(ctx, index)) // SettingsVersion follows the database
}

// DeleteAll deletes tags and manifests, of distinct repositories, in one transaction. It changes nothing
// and returns ErrConflict if a condition of a Deletion does not hold, or if a setting has changed since
// mark. For everywhere, see UnlinkBlob.
func (c *Catalog) DeleteAll(ctx context.Context, mark SettingsMark, deletions ...Deletion) (everywhere bool, err error) {
	op := &wire.Deletion{Settings: toWireMark(mark)}
	for _, d := range deletions {
		op.Repos = append(op.Repos, d.toWire())
	}
	cmd := &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Deletion{Deletion: op}}
	return c.writeAndAwaitMembers(ctx, "delete tags and manifests", cmd)
}

func toWireMark(mark SettingsMark) *wire.SettingsMark {
	return &wire.SettingsMark{Count: mark.Count, Revision: mark.Revision}
}

func (d Deletion) toWire() *wire.RepoDeletion {
	op := &wire.RepoDeletion{Repo: d.Repo, Manifests: digestStrings(d.Manifests)}
	for _, t := range d.Tags {
		op.Tags = append(op.Tags, &wire.TagState{Tag: t.Name, Digest: t.Digest.String(), Set: toLogTime(t.Set), ImageSet: toLogTime(d.ImageTimes[t.Digest])})
	}
	for _, t := range d.Kept {
		op.Kept = append(op.Kept, &wire.TagState{Tag: t.Name, Digest: t.Digest.String()})
	}
	return op
}

func toLogTime(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

// DropUnneededIn is DropUnneeded for one repository. It does nothing, and isDone is false, where
// DropUnneeded is refused: in a sparse mesh, and until an upgrade from below level 5 is complete.
func (c *Catalog) DropUnneededIn(ctx context.Context, repo string) (isDone bool, err error) {
	if complete, err := c.state.IsComplete(); err != nil || !complete || c.Cluster().AllowSparse {
		return false, wrapReadError("links that no manifest needs", err)
	}
	before := c.LogTime().UnixNano() + 1
	var blobs []digest.Digest
	if err := c.ViewTags(func(v *TagView) (err error) {
		blobs, err = v.Links(repo)
		return err
	}); err != nil {
		return false, err
	}
	for batch := range slices.Chunk(blobs, expireBatchSize) {
		op := &wire.Expire{LinksBefore: before}
		for _, d := range batch {
			op.Links = append(op.Links, &wire.Name{Repo: repo, Digest: d.String()})
		}
		if _, err := c.write(ctx, &wire.Command{Op: &wire.Command_Expire{Expire: op}}); err != nil {
			return false, wrapWrite("drop links that no manifest needs", err)
		}
	}
	return true, nil
}
