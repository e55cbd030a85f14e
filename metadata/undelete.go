package metadata

import (
	"cmp"
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// DeletedManifest and DeletedTag are the records that a deletion leaves behind, so that it can be undone.
type (
	DeletedManifest = state.DeletedManifest
	DeletedTag      = state.DeletedTag
)

// deletedTagDays is how long a deleted tag can be put back at least, in multiples of Timing.LinkAge. It
// equals the reach of the history, because such a record holds no blob.
const deletedTagDays = 30

type finalKey struct{}

// WithoutUndo returns a context in which DeleteManifest and DeleteTagged keep nothing of the manifest. It is
// for copies that can be fetched again, and whose space is needed.
func WithoutUndo(ctx context.Context) context.Context {
	return context.WithValue(ctx, finalKey{}, true)
}

func isFinal(ctx context.Context) bool { return ctx.Value(finalKey{}) != nil }

// Undeletion lists what Undelete brings back into one repository, at most MaxDeletedAtOnce names.
type Undeletion struct {
	Repo      string
	Manifests []digest.Digest
	Tags      []TagDetails    // by name and digest
	Blobs     []digest.Digest // deleted by DeleteBlob
}

// Undelete brings back deleted manifests and blobs, and sets deleted tags with their old times, in one transaction.
// It changes nothing and returns ErrManifestUnknown or ErrBlobUnknown if one has been forgotten,
// ErrManifestBlobUnknown if a blob is lost, and ErrConflict if a tag has been set since.
func (c *Catalog) Undelete(ctx context.Context, u Undeletion) error {
	op := u.toWire()
	return c.commit(ctx, "undelete", &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Undelete{Undelete: op}})
}

// RelinkDeleted is like Undelete, but only links the blobs, so that they can be checked like those of a push.
func (c *Catalog) RelinkDeleted(ctx context.Context, u Undeletion) error {
	op := u.toWire()
	op.OnlyLinks = true
	return c.commit(WithSingleZone(ctx), "link the blobs of deleted images", &wire.Command{Op: &wire.Command_Undelete{Undelete: op}})
}

func (u Undeletion) toWire() *wire.Undelete {
	op := &wire.Undelete{Repo: u.Repo, Manifests: digestStrings(u.Manifests), Blobs: digestStrings(u.Blobs)}
	for _, tag := range u.Tags {
		op.Tags = append(op.Tags, &wire.TagState{Tag: tag.Name, Digest: tag.Digest.String()})
	}
	return op
}

// KeepDeleted returns how long the deletion of a manifest or blob can be undone.
func (c *Catalog) KeepDeleted() (keep time.Duration, err error) {
	if c.cfg.KeepDeleted != nil {
		keep, err = c.cfg.KeepDeleted()
	}
	return cmp.Or(keep, c.cfg.Timing.LinkAge), err
}

// forgetOldDeletions forgets the deleted manifests, blobs and tags whose time is over at now.
func (c *Catalog) forgetOldDeletions(ctx context.Context, now time.Time) error {
	keep, err := c.KeepDeleted()
	if err != nil {
		return err
	}
	tagsBefore := now.Add(-max(keep, deletedTagDays*c.cfg.Timing.LinkAge))
	return c.forgetDeletions(ctx, now.Add(-keep).UnixNano(), tagsBefore.UnixNano())
}

// forgetDeletions forgets the content and the tags that were deleted before the given log times.
func (c *Catalog) forgetDeletions(ctx context.Context, contentBefore, tagsBefore int64) error {
	for from := []byte(nil); ; {
		ops, next, err := c.state.FindForgettable(from, contentBefore, tagsBefore, expireBatchSize)
		if err != nil {
			return wrapReadError("deleted names", err)
		}
		for _, op := range ops {
			if err := c.commit(ctx, "forget deleted names", &wire.Command{Op: &wire.Command_Forget{Forget: op}}); err != nil {
				return err
			}
		}
		from = next
		if from == nil {
			return nil
		}
	}
}

// AddDeleted returns l with the blobs that only deletions keep, and with the time at which the last of
// these deletions is forgotten if that is later.
func (c *Catalog) AddDeleted(l Leftover) (Leftover, error) {
	keep, err := c.KeepDeleted()
	if err != nil {
		return l, err
	}
	err = c.ViewTags(func(view *TagView) error {
		size, latest, err := view.SumDeleted()
		l.Bytes += size
		if !latest.IsZero() && l.Bytes > 0 && latest.Add(keep).After(l.Until) {
			l.Until = latest.Add(keep)
		}
		return err
	})
	return l, err
}
